//! Monitoring, version 0: Streamgauge's own API, see `streamgauge_protocol::monitoring`. Any broker
//! serves it for the whole cluster.

use streamgauge_protocol::monitoring::{MonitoringRequest, MonitoringResponse};
use streamgauge_web::monitoring::{self, ApiRequest};

use super::Context;

pub async fn handle(context: Context, request: MonitoringRequest) -> MonitoringResponse {
    let body = request.body.unwrap_or_default();
    let answer = match ApiRequest::new(&request.method, &request.target, body) {
        Ok(api_request) => {
            monitoring::answer(&context.broker, &context.peer.caller, &api_request).await
        }
        Err(problem) => problem.into(),
    };
    MonitoringResponse {
        status: answer.status.as_u16().cast_signed(),
        body: Some(answer.body),
    }
}
