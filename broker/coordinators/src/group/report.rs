//! The monitoring report of a single group.

use streamgauge_protocol::error::ErrorCode;

use super::coordinator::{GroupReport, Reply, Request};
use super::service::{GroupCoordinator, unexpected};

impl GroupCoordinator {
    /// Returns a group's state, size and offsets, or `None` if it does not exist. Fails with
    /// `NOT_COORDINATOR` if another broker coordinates it.
    pub async fn report(&self, group_id: &str) -> Result<Option<GroupReport>, ErrorCode> {
        let request = Request::Report(vec![group_id.to_owned()]);
        match self.ask_group(group_id, request).await {
            Ok(Reply::Report(mut reports)) => Ok(reports.pop()),
            other => Err(unexpected(other)),
        }
    }
}
