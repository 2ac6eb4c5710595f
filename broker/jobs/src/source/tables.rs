//! Reads a job's tables for its broadcast joins, and counts their memory in the broker's budget.

use std::sync::Arc;

use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_stream::combine::broadcast::{Fallback, TableLoader, Tables};

use super::schemas::{self, SchemaRegistry};
use crate::partitions::cluster::{JobCluster, TopicInfo};
use crate::partitions::log::LogError;
use crate::safeguards::budget::Share;

const READ_BYTES_MAX: usize = 1 << 20;
/// One job's tables may take at most 1/`BUDGET_PARTS` of the broker's memory budget for jobs.
const BUDGET_PARTS: usize = 4;

/// Accounts for the memory of one job's tables in the broker's budget.
pub(crate) struct TableMemory {
    cluster: Arc<dyn JobCluster>,
    job: String,
    share: Option<Share>,
}

impl TableMemory {
    pub fn new(cluster: &Arc<dyn JobCluster>, job: &str) -> TableMemory {
        TableMemory {
            cluster: Arc::clone(cluster),
            job: job.to_owned(),
            share: None,
        }
    }

    /// Charges the tables to the budget, and drops them if they do not fit. Merge has the tables
    /// too, so they never make a job wait.
    pub fn count(&mut self, tables: &Tables) {
        let (bytes, budget_bytes) = (tables.bytes(), self.cluster.memory_bytes_max());
        if bytes == 0 {
            self.share = None;
            return;
        }
        let join = || self.cluster.state_budget().join(&self.job);
        let share = self.share.get_or_insert_with(join);
        share.set(bytes);
        if bytes
            > share
                .bytes_max(budget_bytes)
                .min(budget_bytes / BUDGET_PARTS)
        {
            tables.give_up(Fallback::NoMemory);
            self.share = None;
        }
    }
}

/// Reads all table records that the loader still lacks. It is safe to cancel.
pub(crate) async fn load(
    loader: &mut TableLoader,
    (plan, inputs): (&Plan, &[TopicInfo]),
    registry: &dyn SchemaRegistry,
    memory: &mut TableMemory,
) -> Result<(), LogError> {
    while let Some((source, offset)) = loader.unread() {
        let (input, partition) = split_source(source);
        let topic = inputs.get(input).ok_or(LogError::NotLeader)?;
        let reader = memory.cluster.reader(topic.topic_id, partition);
        let chunk = match reader.read(offset, READ_BYTES_MAX).await {
            Err(LogError::OutOfRange { start_offset, .. }) if start_offset > offset => {
                loader.skip_to(source, start_offset);
                continue;
            }
            read => read?,
        };
        if chunk.read_to(offset) <= offset {
            let reason = format!("partition {partition} of a table ends before offset {offset}");
            return Err(LogError::Failed(reason));
        }
        let batches = chunk.slices.iter().cloned().flat_map(BatchIter::new);
        for batch in batches {
            let (_, batch) = batch.map_err(|error| LogError::Failed(error.to_string()))?;
            while let Err(id) = loader.add_batch(source, &batch) {
                if schemas::fetch(registry, id, &plan.schemas).await.is_err() {
                    loader.give_up(source, Fallback::Unreadable);
                    break;
                }
            }
        }
        loader.skip_to(source, chunk.read_to(offset));
        memory.count(loader.tables());
        tokio::task::yield_now().await;
    }
    Ok(())
}
