//! Producer ids for clients and coordinators, from blocks that the controller logs.

use std::sync::{Arc, Mutex, PoisonError};

use streamgauge_protocol::error::ErrorCode;

use super::node::Node;
use crate::controller::command::Command;
use crate::controller::decide::Refusal;
use crate::controller::job_producers::BLOCK_SIZE;

/// Gives out producer ids from blocks.
#[derive(Default)]
pub struct ProducerIds {
    /// The next id and the end of its block.
    block: Mutex<(i64, i64)>,
}

impl ProducerIds {
    pub async fn next(&self, node: &Arc<Node>) -> Result<i64, Refusal> {
        if let Some(id) = self.take() {
            return Ok(id);
        }
        let command = Command::AllocateProducerIds { count: BLOCK_SIZE };
        let Some(first) = node.command(command).await? else {
            return Err(Refusal::new(
                ErrorCode::UnknownServerError,
                "the controller gave no producer ids",
            ));
        };
        let mut block = self.block.lock().unwrap_or_else(PoisonError::into_inner);
        // If another task has fetched a block meanwhile, the rest of that block goes unused.
        *block = (first + 1, first + BLOCK_SIZE);
        Ok(first)
    }

    fn take(&self) -> Option<i64> {
        let mut block = self.block.lock().unwrap_or_else(PoisonError::into_inner);
        let (next, end) = *block;
        if next >= end {
            return None;
        }
        block.0 += 1;
        Some(next)
    }
}
