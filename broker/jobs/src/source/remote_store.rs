//! How a job waits for the remote store of a tiered topic.

use std::time::Duration;

use streamgauge_replica::shard::tiers::RemoteError;

pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The status reason for a job that waits for the remote store. It omits the store's own error,
/// which changes with each attempt and contains the store's address.
pub fn reason(topic: Option<&str>) -> String {
    let of_topic = topic.map_or_else(String::new, |topic| format!(" of topic '{topic}'"));
    let cause = format!("the job waits for older records{of_topic}, and resumes by itself");
    format!(
        "{}; the alert RemoteStoreFailing has the cause",
        RemoteError::Failed(cause)
    )
}
