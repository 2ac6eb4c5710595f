//! Finds out whether a job can leave the legacy planner now; see [`Migration`].

use streamgauge_catalog::version::Migration;
use streamgauge_physical_plan::plan::Plan;

use super::replan::READ_TIME_MAX;
use crate::partitions::cluster::JobCluster;
use crate::status::reset_advice;

/// Checks a planned migration against the tables' logs. Returns `None` if they do not respond.
pub(super) async fn checked(
    cluster: &dyn JobCluster,
    plan: &Plan,
    migration: Migration,
) -> Option<Migration> {
    if migration != Migration::Cutover {
        return Some(migration);
    }
    let whole = tokio::time::timeout(READ_TIME_MAX, has_whole_tables(cluster, plan)).await;
    Some(match whole.ok()?? {
        true => migration,
        false => Migration::Impossible("a table's topic may lack rows that the job's state has"),
    })
}

async fn has_whole_tables(cluster: &dyn JobCluster, plan: &Plan) -> Option<bool> {
    for (table, time) in plan.inputs() {
        if time.is_some() {
            continue;
        }
        // Compaction removes versions that a stream may still need.
        if cluster.is_compacted(&table.topic) {
            return Some(false);
        }
        let topic = cluster.topic(&table.topic)?;
        for partition in 0..topic.partitions {
            let log = cluster.log(topic.topic_id, partition)?;
            log.catch_up().await.ok()?;
            if log.start_offset() > 0 {
                return Some(false);
            }
        }
    }
    Some(true)
}

/// The advice for a job that stays on an earlier planner.
pub(super) fn advice(plan: &Plan, reason: &str, misread: &[String]) -> String {
    let places = if misread.is_empty() {
        String::new()
    } else {
        format!(" (see {})", misread.join(", "))
    };
    format!(
        "The job keeps the planner of an earlier release, and so lacks later corrections, because \
         {reason}{places}; {}",
        reset_advice(&plan.topic, plan)
    )
}
