//! Applies the limit on concurrent queries to all work for a request, including its parsing.

use streamgauge_node::services::Broker;
use streamgauge_results::promql::{PromqlError, QueryPermit};

use super::{Failure, TIME_MAX};
use crate::monitoring::{Answer, ApiRequest, Problem, alerts};

/// The result of admission: a permit and the parsed request, or another broker's response.
pub(super) enum Admitted<T> {
    Here(QueryPermit, T),
    /// The response of the broker that runs the notifier, which has both alerts and results.
    Elsewhere(Answer),
}

/// Waits for a permit, and parses on a blocking thread, since compiling regular expressions can
/// take much time and memory. A request that reads alerts is forwarded to the notifier's broker.
pub(super) async fn admit<T: Send + 'static>(
    broker: &Broker,
    request: &ApiRequest,
    parse: impl FnOnce() -> Result<T, PromqlError> + Clone + Send + 'static,
    names_alerts: impl FnOnce(&T) -> bool,
) -> Result<Admitted<T>, Failure> {
    let permit = broker.results.query_permit().await;
    let parsed = blocking(&permit, parse.clone()).await??;
    if !names_alerts(&parsed) {
        return Ok(Admitted::Here(permit, parsed));
    }
    // Release the permit while forwarding, so that local requests are not blocked.
    drop((permit, parsed));
    if let Some(answer) = alerts::elsewhere(broker, request, TIME_MAX).await? {
        return Ok(Admitted::Elsewhere(answer));
    }
    let permit = broker.results.query_permit().await;
    let parsed = blocking(&permit, parse).await??;
    Ok(Admitted::Here(permit, parsed))
}

/// Runs `work` on a blocking thread. The thread holds the permit, because it keeps running if the
/// client disconnects.
pub(super) async fn blocking<T: Send + 'static>(
    permit: &QueryPermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    let permit = permit.clone();
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    let interrupted = |error| Problem::unavailable(format!("the query was interrupted: {error}"));
    done.await.map_err(interrupted)
}
