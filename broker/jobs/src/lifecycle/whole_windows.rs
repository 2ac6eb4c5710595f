//! Finds the first window that a reset can recompute completely.
//!
//! A partition's deleted or skipped records are no later than its first remaining record plus the
//! out-of-orderness that the job has measured. Windows up to that time keep their results, as do
//! all windows up to the last result from a former source.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_catalog::catalogue;
use streamgauge_catalog::version::{Begin, Position, Version};
use streamgauge_physical_plan::events::split_source;
use streamgauge_replica::topics::aggregation_topic;
use streamgauge_stream::combine::time_scan::{ScanSplit, TimeScan};

use super::clear::{result_log, visit_records};
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::source::scan_splits::read_split;
use crate::source::schemas;
use crate::spec::{JobContext, JobSpec};
use crate::state::internal::{Replaced, StartMark};
use crate::state::scan::{Found, scan};

const READ_BYTES_MAX: usize = 256 << 10;
/// The maximum number of chunks to search for a record with an event time.
const CHUNKS_MAX: usize = 64;

/// Computes the event times that bound the results which a reset replaces. `mark` has the version's
/// start offsets.
pub async fn replaced(
    spec: &JobSpec,
    job: &JobContext,
    mark: &StartMark,
    sources: &BTreeMap<i32, Arc<dyn JobLog>>,
) -> Result<Replaced, JobError> {
    let plan = &*job.plan;
    let (mut first_ms, mut truncated) = (i64::MAX, Vec::new());
    let is_from_time = matches!(spec.version.begin, Begin::Reset(Position::Time(_)));
    for (source, log) in sources {
        if plan.inputs()[split_source(*source).0].1.is_none() {
            continue;
        }
        let offset = mark.start_offset(*source);
        let times = first_times(job, *source, &**log, offset).await?;
        first_ms = first_ms.min(times.map_or(i64::MAX, |(least_ms, _)| least_ms));
        if offset > 0 && (!is_from_time || offset <= log.start_offset()) {
            truncated.push((*source, offset, times));
        }
    }
    let versions = job.cluster.derived_topic(&spec.name).map(|it| it.versions);
    let earlier = versions.as_ref().map_or(&spec.version, |it| it.front());
    let found = match truncated.is_empty() {
        true => None,
        false => state_of(spec, job, earlier).await,
    };
    // Replace all windows if the earlier version computed them all from the same records.
    let has_same_records = found
        .as_ref()
        .and_then(Found::start_mark)
        .is_some_and(|it| {
            it.replaced.is_some_and(|it| it.first_ms == i64::MIN)
                && (&it.source_topic_id, &it.start_offsets)
                    == (&mark.source_topic_id, &mark.start_offsets)
                && it.joined == mark.joined
        });
    if spec.version.replaces_all_windows || has_same_records {
        first_ms = i64::MIN;
    }
    if truncated.is_empty()
        || first_ms == i64::MIN
        || spec.version.replaces_by_parts()
        || !has_results_near(spec, job, first_ms).await?
    {
        truncated.clear();
    }
    let missing_to = truncated.into_iter().filter_map(|(source, offset, times)| {
        let input = split_source(source).0;
        let topic_id = spec.inputs.get(input)?.topic.topic_id;
        let begun = found
            .as_ref()
            .and_then(Found::start_mark)
            .filter(|it| it.is_of_source(input, topic_id));
        if earlier.begin == Begin::Declared
            && begun.is_some_and(|it| it.start_offset(source) >= offset)
        {
            // The job began after the missing records, so no result included them.
            return None;
        }
        // Ignore the disorder that a rollup measured: its revisions only replace earlier rows.
        let chain = begun
            .and(found.as_ref())
            .and_then(|it| it.chain.as_ref())
            .filter(|_| plan.latest.is_none());
        let read = chain.and_then(|it| it.latest().meta.ledger.read_of(source));
        let measured_ms = read.map_or(0, |(_, source_counts)| source_counts.disorder.behind_ms);
        let by_disorder = times.map(|(least_ms, disorder_ms)| {
            let now_ms = (job.config.clock)().max(least_ms);
            least_ms
                .saturating_add(disorder_ms.max(measured_ms))
                .min(now_ms)
        });
        let covering = read.filter(|(to_offset, _)| *to_offset >= offset || times.is_none());
        let newest_ms = covering.and_then(|(_, source_counts)| source_counts.newest_ms);
        // Keep an earlier reset's bound on the missing records, since it measured only the rest.
        let reset = begun
            .filter(|it| it.start_offset(source) <= offset)
            .and_then(|it| it.replaced);
        by_disorder
            .into_iter()
            .chain(newest_ms)
            .min()
            .max(reset.and_then(|it| it.missing_to_ms))
    });
    let old = catalogue::plan(&earlier.declaration);
    let missing_to_ms = missing_to
        .max()
        .max(newest_of_former_source(spec, job).await?);
    let whole_from_ms = missing_to_ms.and_then(|time_ms| {
        Version::first_whole_window(old.as_deref().unwrap_or(plan), plan, time_ms)
    });
    Ok(Replaced {
        first_ms,
        whole_from_ms,
        missing_to_ms,
    })
}

/// The greatest timestamp among the results that were computed from a former source topic.
async fn newest_of_former_source(
    spec: &JobSpec,
    job: &JobContext,
) -> Result<Option<i64>, JobError> {
    let gaps = job.cluster.job_gaps(spec.derived.topic_id);
    let producers = 0..gaps.former_source.as_ref().map_or(0, |it| it.producers_to);
    let mut newest_ms = None;
    for partition in (0..spec.derived.partitions).filter(|_| !producers.is_empty()) {
        let log = result_log(job, spec, partition)?;
        log.catch_up().await?;
        visit_records(&*log, 0..log.stable_offset(), |producer_id, record| {
            if producers.contains(&producer_id) && record.value.is_some() {
                newest_ms = newest_ms.max(Some(record.timestamp));
            }
        })
        .await?;
    }
    Ok(newest_ms)
}

/// Returns [`ScanSplit::least_time`] of the first records at or after `offset`.
async fn first_times(
    job: &JobContext,
    source: i32,
    log: &dyn JobLog,
    mut offset: i64,
) -> Result<Option<(i64, i64)>, JobError> {
    let (plan, now_ms) = (&job.plan, (job.config.clock)());
    for _ in 0..CHUNKS_MAX {
        if offset >= log.stable_offset() {
            break;
        }
        let chunk = log.read(offset, READ_BYTES_MAX).await?;
        let split = TimeScan::new(plan, i64::MIN).split(
            plan,
            source,
            offset..chunk.read_to(offset),
            now_ms,
        );
        let split: ScanSplit =
            read_split(Arc::clone(plan), source, split.decoding_all(), chunk.slices).await?;
        if let Some(times) = split.least_time() {
            return Ok(Some(times));
        }
        if let Some(id) = split.missing_schema() {
            schemas::fetch(&*job.config.registry, id, &plan.schemas)
                .await
                .map_err(JobError::Retry)?;
        }
        offset = split.end_offset();
    }
    Ok(None)
}

/// False if the job's results end well before the first record, so that none can be replaced.
async fn has_results_near(
    spec: &JobSpec,
    job: &JobContext,
    first_ms: i64,
) -> Result<bool, JobError> {
    let from_ms = match first_ms {
        i64::MAX => 0,
        _ => first_ms
            .saturating_sub(job.plan.window.reach_ms().saturating_mul(2))
            .max(0),
    };
    for partition in 0..spec.derived.partitions {
        let log = job.cluster.reader(spec.derived.topic_id, partition);
        if log.offset_at(from_ms).await? < log.offset_at(i64::MAX).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Scans a version's first internal partition. Returns `None` if it is unreadable, since a reset is
/// also the remedy for corrupt state.
async fn state_of(spec: &JobSpec, job: &JobContext, version: &Version) -> Option<Found> {
    let internal = job
        .cluster
        .topic(&aggregation_topic(&spec.name, version.number))?;
    let log = job.cluster.log(internal.topic_id, 0)?;
    log.catch_up().await.ok()?;
    scan(&log).await.ok()
}
