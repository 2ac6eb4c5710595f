//! Asks the brokers for the bounds by which a query skips stretches of its topics.

use std::ops::Range;

use streamgauge_client::{StartOffset, TopicPartition};
use streamgauge_engine::adhoc::skipping::{Need, Skipping};
use streamgauge_engine::adhoc::{PAST_PERIOD_RECORDS_MAX, PartitionScan, Watermarks};
use streamgauge_engine::flow::split_source;
use streamgauge_engine::plan::Plan;

use super::prepare::Prepared;
use super::session::{Session, break_if};
use super::{FETCH_WAIT, QueryOptions};
use crate::ask;
use crate::error::{OperationError, blocking};

const PROBE_BYTES: i32 = 16 << 10;

/// `None` if the query reads all its offsets from the oldest on.
pub(super) async fn skipping(
    session: &mut Session,
    prepared: &Prepared,
    (plan, scans): &(Plan, Vec<PartitionScan>),
    options: &QueryOptions,
) -> Result<Option<Skipping>, OperationError> {
    // Records that WHERE leaves out still move a watermark that is not held.
    let may_skip = options.watermarks == Watermarks::Held
        && options.newest.is_none()
        && (prepared.partitions.values()).all(|it| prepared.traits_of(it).has_bounds);
    let limits = (options.rows_max.saturating_add(1), options.bytes_max);
    let (statement, has_schemas) = (&prepared.statement, session.has_brokers_schemas);
    let new = || Skipping::new(statement, plan, &prepared.settings, limits, has_schemas);
    let Some(mut skipping) = may_skip.then(new).flatten() else {
        return Ok(None);
    };
    for scan in scans.iter().filter(|it| !it.offsets.is_empty()) {
        // A table needs its rows of any age.
        if matches!(
            plan.inputs().get(split_source(scan.source).0),
            Some((_, None))
        ) {
            continue;
        }
        let partition = prepared.partition_of(scan.source)?;
        // The run stops by itself soon after this time, so the later offsets need no survey.
        let has_append_times = prepared.traits_of(partition).has_append_times;
        let end_ms = match has_append_times {
            true => scan.period.end.min(scan.last_ms.saturating_add(1)),
            false => scan.period.end,
        };
        let end = match end_ms {
            i64::MAX => StartOffset::At(scan.offsets.end),
            _ => StartOffset::Time(end_ms),
        };
        let end = session.consumer.offset_of(partition, end).await?;
        let mut end = end.clamp(scan.offsets.start, scan.offsets.end);
        if !has_append_times && end < scan.offsets.end {
            end = end_of_period(session, partition, end_ms, end..scan.offsets.end).await?;
        }
        skipping.add_source(scan.source, scan.offsets.start..end);
    }
    Ok(Some(skipping))
}

/// About the offset from which the records have this timestamp or a later one. `offsets` begin
/// with the first such record, which may be from a wrong clock. Any result gives correct rows.
async fn end_of_period(
    session: &mut Session,
    partition: &TopicPartition,
    end_ms: i64,
    offsets: Range<i64>,
) -> Result<i64, OperationError> {
    let mut past = offsets.end;
    let mut within = (past - 1).min(offsets.start.saturating_add(PAST_PERIOD_RECORDS_MAX as i64));
    if is_past(session, partition, within, end_ms).await? {
        return Ok(offsets.start);
    }
    while within + 1 < past {
        let probe = within.midpoint(past);
        match is_past(session, partition, probe, end_ms).await? {
            true => past = probe,
            false => within = probe,
        }
    }
    Ok(past)
}

/// False if the batches from an offset on, as far as one fetch goes, have a record before this time.
async fn is_past(
    session: &mut Session,
    partition: &TopicPartition,
    offset: i64,
    time_ms: i64,
) -> Result<bool, OperationError> {
    let consumer = &mut session.consumer;
    consumer.unassign_all();
    consumer.set_partition_bytes_max(PROBE_BYTES);
    consumer
        .assign(partition.clone(), StartOffset::At(offset))
        .await?;
    let fetched = consumer.poll_batches(FETCH_WAIT).await?;
    blocking(move || {
        Ok(!fetched.into_iter().any(|mut batches| {
            batches.offset = 0;
            let found = batches.visit(|_, record| Ok(break_if(record.timestamp < time_ms)));
            // The run reports an unreadable batch if it needs it.
            found.is_ok_and(|it| it.is_break())
        }))
    })
    .await
}

/// Why [`survey`] has returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Surveyed {
    Enough,
    Late,
    Unsupported,
}

/// Calls [`Skipping`] on a blocking thread, since it evaluates the query's expressions for each
/// stretch, and sorts the stretches. A panic leaves `None`.
pub(super) async fn with_skipping<T: Send + 'static>(
    skipping: &mut Option<Skipping>,
    work: impl FnOnce(&mut Skipping) -> T + Send + 'static,
) -> Result<T, OperationError> {
    let lost = || OperationError::Refused("an internal error occurred".to_owned());
    let mut taken = skipping.take().ok_or_else(lost)?;
    let (outcome, taken) = blocking(move || Ok((work(&mut taken), taken))).await?;
    *skipping = Some(taken);
    Ok(outcome)
}

/// Gets what the next pass needs.
pub(super) async fn survey(
    session: &mut Session,
    prepared: &Prepared,
    skipping: &mut Option<Skipping>,
    is_late: impl Fn() -> bool,
) -> Result<Surveyed, OperationError> {
    while let needs @ [_, ..] = &with_skipping(skipping, Skipping::needs).await?[..] {
        for &(source, ref need) in needs {
            if is_late() {
                return Ok(Surveyed::Late);
            }
            let partition = prepared.partition_of(source)?;
            let target = match need {
                Need::Offset { time_ms } => {
                    let first = StartOffset::Time(*time_ms);
                    let offset = session.consumer.offset_of(partition, first).await?;
                    if let Some(skipping) = skipping {
                        skipping.add_offset(source, *time_ms, offset);
                    }
                    continue;
                }
                Need::Page {
                    offsets,
                    bytes,
                    field,
                } => format!(
                    "/api/topics/{}/bounds?partition={}&start={}&end={}&bytes={}&field={}",
                    ask::encoded(&partition.topic),
                    partition.partition,
                    offsets.start,
                    offsets.end,
                    i64::try_from(*bytes).unwrap_or(i64::MAX),
                    ask::encoded(&serde_json::json!(field).to_string()),
                ),
            };
            let answer = session.client().ask_leader(partition, &target).await?;
            let body = match answer.status {
                200 => answer.body,
                // An earlier release lacks the route, and wants all rights for an unknown one.
                403 | 404 => return Ok(Surveyed::Unsupported),
                status => return Err(ask::refusal(status, &answer.body)),
            };
            let add =
                move |it: &mut Skipping| ask::parse(&body).map(|page| it.add_page(source, page));
            if !with_skipping(skipping, add).await?? {
                let reason = format!("the bounds of {partition} have a gap");
                return Err(OperationError::Refused(reason));
            }
        }
    }
    Ok(Surveyed::Enough)
}
