//! Asks the brokers for the bounds by which a query skips stretches of its topics.

use streamgauge_aggregator::adhoc::skipping::{Need, Skipping};
use streamgauge_aggregator::adhoc::{PartitionScan, Watermarks};
use streamgauge_aggregator::flow::split_source;
use streamgauge_aggregator::plan::Plan;
use streamgauge_client::StartOffset;

use super::QueryOptions;
use super::prepare::Prepared;
use super::session::Session;
use crate::ask;
use crate::error::OperationError;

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
        let end_ms = match prepared.traits_of(partition).has_append_times {
            true => scan.period.end.min(scan.last_ms.saturating_add(1)),
            false => scan.period.end,
        };
        let end = match end_ms {
            i64::MAX => StartOffset::At(scan.offsets.end),
            _ => StartOffset::Time(end_ms),
        };
        let end = session.consumer.offset_of(partition, end).await?;
        skipping.add_source(scan.source, scan.offsets.start..end.min(scan.offsets.end));
    }
    Ok(Some(skipping))
}

/// Why [`survey`] has returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Surveyed {
    Enough,
    Late,
    Unsupported,
}

/// Gets what the next pass needs.
pub(super) async fn survey(
    session: &mut Session,
    prepared: &Prepared,
    skipping: &mut Skipping,
    is_late: impl Fn() -> bool,
) -> Result<Surveyed, OperationError> {
    while let needs @ [_, ..] = &skipping.needs()[..] {
        for (source, need) in needs {
            if is_late() {
                return Ok(Surveyed::Late);
            }
            let partition = prepared.partition_of(*source)?;
            let target = match need {
                Need::Offset { time_ms } => {
                    let first = StartOffset::Time(*time_ms);
                    let offset = session.consumer.offset_of(partition, first).await?;
                    skipping.add_offset(*source, *time_ms, offset);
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
            let page = match answer.status {
                200 => ask::parse(&answer.body)?,
                // An earlier release lacks the route, and wants all rights for an unknown one.
                403 | 404 => return Ok(Surveyed::Unsupported),
                status => return Err(ask::refusal(status, &answer.body)),
            };
            if !skipping.add_page(*source, page) {
                let reason = format!("the bounds of {partition} have a gap");
                return Err(OperationError::Refused(reason));
            }
        }
    }
    Ok(Surveyed::Enough)
}
