//! Puts all work for a request under the limit of concurrent queries, from its parsing on.

use streamgauge_node::services::Broker;
use streamgauge_results::promql::{PromqlError, QueryPermit};

use super::{Failure, TIME_MAX};
use crate::monitoring::{Answer, ApiRequest, Problem, alerts};

/// Where a request is answered.
pub(super) enum Admitted<T> {
    Here(QueryPermit, T),
    /// By the broker that has the notifier, and so the alerts. It can read all results too.
    Elsewhere(Answer),
}

/// Waits for a permit, and parses on a blocking thread: regular expressions can take long to
/// compile, and much memory.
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
    // A request that waits for another broker must not hold up those that this one can answer.
    drop((permit, parsed));
    if let Some(answer) = alerts::elsewhere(broker, request, TIME_MAX).await? {
        return Ok(Admitted::Elsewhere(answer));
    }
    let permit = broker.results.query_permit().await;
    let parsed = blocking(&permit, parse).await??;
    Ok(Admitted::Here(permit, parsed))
}

/// The thread keeps the permit, because it runs on if the client disconnects.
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
