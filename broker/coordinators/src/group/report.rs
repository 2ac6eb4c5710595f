//! How a single group does.

use streamgauge_protocol::error::ErrorCode;

use super::coordinator::{GroupReport, Reply, Request};
use super::service::{GroupCoordinator, unexpected};

impl GroupCoordinator {
    /// `None` if there is no such group; NOT_COORDINATOR if another broker has it.
    pub async fn report(&self, group_id: &str) -> Result<Option<GroupReport>, ErrorCode> {
        let request = Request::Report(vec![group_id.to_owned()]);
        match self.ask_group(group_id, request).await {
            Ok(Reply::Report(mut reports)) => Ok(reports.pop()),
            other => Err(unexpected(other)),
        }
    }
}
