//! Calls the broker's HTTP API over a Kafka connection. Only Streamgauge supports this.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_protocol::monitoring::{MonitoringRequest, MonitoringResponse};

use super::TopicPartition;
use super::cluster::{ANY_VERSION, Client, text};
use super::error::ClientError;

const UNAVAILABLE: i16 = 503;

/// A response of the HTTP API.
#[derive(Debug, Clone)]
pub struct MonitoringAnswer {
    /// The HTTP status code.
    pub status: u16,
    /// The response body, in JSON.
    pub body: Bytes,
}

impl MonitoringAnswer {
    fn of(response: MonitoringResponse) -> MonitoringAnswer {
        MonitoringAnswer {
            status: response.status.cast_unsigned(),
            body: response.body.unwrap_or_default(),
        }
    }

    pub fn is_ok(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

impl Client {
    /// Sends an HTTP API request for `target`, such as `/api/jobs`, to any broker. `body` is JSON.
    pub async fn ask_monitoring(
        &mut self,
        method: &str,
        target: &str,
        body: Option<Bytes>,
    ) -> Result<MonitoringAnswer, ClientError> {
        let request = MonitoringRequest {
            method: text(method),
            target: text(target),
            body,
        };
        let mut retry = self.retry();
        let response = loop {
            match self.call_any(&request, ANY_VERSION).await {
                Ok(response) => break response,
                Err(ClientError::Io { address, source }) if is_closed(&source) => {
                    let reason = "closed the connection on a request that is specific to \
                                  Streamgauge; help: check that the broker is Streamgauge, and not \
                                  older than this program";
                    return Err(ClientError::Protocol {
                        address,
                        reason: reason.to_owned(),
                    });
                }
                Err(error) => retry.after(error).await?,
            }
        };
        Ok(MonitoringAnswer::of(response))
    }

    /// Sends a GET for `target` to a partition's leader. Retries a few times, for a leader change.
    pub async fn ask_leader(
        &mut self,
        partition: &TopicPartition,
        target: &str,
    ) -> Result<MonitoringAnswer, ClientError> {
        let request = MonitoringRequest {
            method: text("GET"),
            target: text(target),
            body: None,
        };
        let mut backoffs_ms = [50, 250, 1000].into_iter();
        loop {
            let response = match self.leader_of(partition).await {
                Ok(leader) => self.call_broker(leader, &request, ANY_VERSION).await,
                Err(error) => Err(error),
            };
            let may_pass = (response.as_ref())
                .map_or_else(ClientError::is_retriable, |it| it.status == UNAVAILABLE);
            let Some(backoff_ms) = backoffs_ms.next().filter(|_| may_pass) else {
                return response.map(MonitoringAnswer::of);
            };
            self.forget(&partition.topic);
            tokio::time::sleep(Duration::from_millis(backoff_ms)).await;
        }
    }
}

/// Whether the broker closed the connection, as Kafka does after an unknown request.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}
