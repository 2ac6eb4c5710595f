//! Finds the sources whose revised results the job reads as new rows, so that the combiner can mark
//! them.

use streamgauge_catalog::changelog::lag_of_appended_revisions;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_physical_plan::events::split_source;
use streamgauge_stream::combine::Combiner;

use super::CombineTask;

/// Enables revision marking for those source partitions. `newest` has each merge task's latest
/// event time for each source partition.
pub(super) fn mark(task: &CombineTask, combiner: &mut Combiner, newest: &[(i32, i64)]) {
    let find = |topic: &str| {
        let derived = task.job.cluster.derived_topic(topic);
        SourceTopic::of(derived.as_ref().map(|it| &it.declaration))
    };
    let topics = task.plan.source_topics().into_iter();
    let lags = Vec::from_iter(topics.map(|it| lag_of_appended_revisions(&task.plan, it, &find)));
    for &partition in task.sources.keys().filter(|it| !task.plan.is_table(**it)) {
        if let Some(Some(lag_ms)) = lags.get(split_source(partition).0) {
            let own = newest.iter().filter(|(source, _)| *source == partition);
            combiner.mark_revisions(partition, *lag_ms, own.map(|it| it.1).max());
        }
    }
}
