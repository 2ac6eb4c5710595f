//! Pre-aggregates source partitions that this broker leads. Requests are stateless.
//!
//! ```text
//! answer   more records wait u8 │ the pre-aggregate
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_stream::combine::pre_aggregate::{PreAggregateStart, PreAggregator};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Host;
use crate::partitions::cluster::TopicInfo;
use crate::partitions::log::Chunk;
use crate::source::losses::Exposure;
use crate::source::schemas;
use crate::source::shared_reads::{self, JobColumns};

/// Pre-aggregation of a backlog stops after this many log bytes, or after `WORK_TIME_MAX`.
const BYTES_MAX: usize = 32 << 20;
const WORK_TIME_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize, Deserialize)]
pub struct FoldRequest {
    pub topic: String,
    pub declaration: StoredJob,
    pub inputs: Vec<TopicInfo>,
    /// The internal topic, which identifies the job version.
    #[serde(default)]
    pub internal: Option<TopicInfo>,
    pub start: PreAggregateStart,
    /// The job leader's current time.
    pub now_ms: i64,
    pub hold: Hold,
}

/// How long to wait for further records, so that many of them share a partial.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Hold {
    pub time: Duration,
    /// The wait ends once all partitions reach this watermark, at which a window may close.
    pub to_watermark: Option<i64>,
}

pub(super) async fn answer(host: &Host, mut request: FoldRequest) -> Result<Vec<u8>, String> {
    let FoldRequest { hold, now_ms, .. } = request;
    let plan = host.plan(&request.topic, &request.declaration)?;
    plan.schemas.forget_unknown();
    let _tables = super::tables::provide(host, &plan, &mut request).await?;
    let mut pre_aggregator = PreAggregator::new(Arc::clone(&plan), request.start);
    let logs = pre_aggregator.positions().into_iter().map(|(source, _)| {
        let (input, partition) = split_source(source);
        let reader = host
            .cluster
            .reader(request.inputs.get(input)?.topic_id, partition);
        Some((source, reader.led_here()?))
    });
    let logs: BTreeMap<_, _> = logs
        .collect::<Option<_>>()
        .ok_or("another broker leads a partition")?;
    let (began, committed) = (Instant::now(), Arc::new(Notify::new()));
    let topics = request.inputs.iter().map(|input| input.topic_id);
    let mut readers = host.config.reads.join_all(topics, &plan);
    let exposures = plan.source_topics().into_iter().zip(&request.inputs);
    let exposures = exposures.map(|(name, it)| Exposure::of(&*host.cluster, name, it.topic_id));
    let exposures = Vec::from_iter(exposures);
    let (mut bytes, mut read_at_ms) = (0, i64::MIN);
    let has_more = loop {
        logs.values().for_each(|log| log.wake(&committed));
        let unread = pre_aggregator
            .positions()
            .into_iter()
            .find_map(|(source, offset)| {
                let end = pre_aggregator.end_offset(source);
                let log = logs
                    .get(&source)
                    .filter(|log| offset < log.stable_offset().min(end))?;
                Some((source, offset, log))
            });
        let ends_window = hold
            .to_watermark
            .is_some_and(|end| pre_aggregator.watermark() >= end);
        let Some((source, offset, log)) = unread else {
            let revises = (plan.allowed_lateness_ms > 0 || plan.revises_closed_windows())
                && pre_aggregator.has_leftovers();
            let more = shared_reads::more_records(&committed, read_at_ms, (host.config.clock)());
            let waiting = tokio::time::timeout_at(began + hold.time, more);
            if ends_window || revises || began.elapsed() >= hold.time || waiting.await.is_err() {
                break false;
            }
            continue;
        };
        if ends_window || bytes >= BYTES_MAX || began.elapsed() >= hold.time + WORK_TIME_MAX {
            break true;
        }
        let now_ms = now_ms.saturating_add(began.elapsed().as_millis() as i64);
        read_at_ms = (host.config.clock)();
        let read = readers.read(&**log, source, offset, read_at_ms).await;
        let read = read.map_err(|error| error.to_string())?;
        let (input, partition) = split_source(source);
        if let Some(exposure) = exposures.get(input) {
            let lost = exposure.lost(&*host.cluster, partition, &read.0, offset);
            if !lost.await.is_empty() {
                // Fail, since only the job leader can decide whether the job needed these records.
                return Err("records were removed from the partition".to_owned());
            }
        }
        match fold(
            host,
            &plan,
            &mut pre_aggregator,
            (source, offset),
            read,
            now_ms,
        )
        .await?
        {
            Some(read) => bytes += read,
            None => break true,
        }
        tokio::task::yield_now().await;
    };
    readers.linger();
    let mut answer = vec![u8::from(has_more)];
    pre_aggregator.finish().encode(&mut answer);
    Ok(answer)
}

/// Pre-aggregates a chunk. Returns its size, or `None` if the pre-aggregate is full.
async fn fold(
    host: &Host,
    plan: &Plan,
    pre_aggregator: &mut PreAggregator,
    (source, offset): (i32, i64),
    (chunk, decoded): (Chunk, Option<JobColumns>),
    now_ms: i64,
) -> Result<Option<usize>, String> {
    let batches = decoded
        .as_ref()
        .map_or(&chunk.slices[..], |decoded| decoded.columns.rest())
        .iter()
        .flat_map(|slice| BatchIter::new(slice.clone()));
    let batches: Vec<_> = batches
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())?;
    let activity = host.cluster.crash_detector().activity(&plan.topic, 0);
    activity.begin("combine", source, offset);
    let stopped = pre_aggregator.read(source, |combiner| {
        if let Some(JobColumns { columns, places }) = &decoded
            && !combiner
                .add_columns(source, columns, places, now_ms)?
                .complete
        {
            return Ok(Some(combiner.missing_schema()));
        }
        for (_, batch) in &batches {
            if !combiner.add_batch(source, batch, now_ms)?.complete {
                return Ok(Some(combiner.missing_schema()));
            }
        }
        combiner
            .skip_to(source, chunk.read_to(offset))
            .map(|()| None)
    });
    activity.end();
    match stopped.map_err(|error| error.to_string())? {
        Some(None) => return Ok(None),
        Some(Some(id)) => schemas::fetch(&*host.config.registry, id, &plan.schemas).await?,
        None => {}
    }
    Ok(Some(chunk.slices.iter().map(|slice| slice.len()).sum()))
}
