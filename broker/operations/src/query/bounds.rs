//! Fetches from the brokers the value bounds that let a query skip zones of its topics.

use streamgauge_batch::adhoc::skipping::{Need, Skipping};
use streamgauge_batch::adhoc::{PartitionScan, Watermarks};
use streamgauge_client::StartOffset;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;

use super::QueryOptions;
use super::prepare::Prepared;
use super::session::Session;
use crate::ask;
use crate::error::{OperationError, blocking};

/// Sets up zone skipping for a query. `None` if it must read all its offsets from the oldest on.
pub(super) async fn skipping(
    session: &mut Session,
    prepared: &Prepared,
    (plan, scans): &(Plan, Vec<PartitionScan>),
    options: &QueryOptions,
) -> Result<Option<Skipping>, OperationError> {
    // Skipping requires held watermarks: otherwise records that WHERE rejects still advance them.
    let may_skip = options.watermarks == Watermarks::Held
        && options.newest.is_none()
        && (prepared.partitions.values()).all(|it| prepared.traits_of(it).has_bounds);
    let limits = (options.rows_max.saturating_add(1), options.bytes_max);
    let (statement, has_schemas) = (&prepared.statement, session.has_brokers_schemas);
    let mut partitions = prepared.partitions.values();
    let is_ordered = partitions.all(|it| prepared.traits_of(it).has_append_times);
    let (end_ms, settings) = (options.to_ms.filter(|_| !is_ordered), &prepared.settings);
    let new = || Skipping::until(end_ms, statement, plan, settings, limits, has_schemas);
    let Some(mut skipping) = may_skip.then(new).flatten() else {
        return Ok(None);
    };
    for scan in scans.iter().filter(|it| !it.offsets.is_empty()) {
        // Skip nothing in a table, which needs all its rows regardless of age.
        if matches!(
            plan.inputs().get(split_source(scan.source).0),
            Some((_, None))
        ) {
            continue;
        }
        let partition = prepared.partition_of(scan.source)?;
        // Append times are monotonic, so the offsets after this time can be excluded without an
        // index.
        let end_ms = scan.period.end.min(scan.last_ms.saturating_add(1));
        let end = match prepared.traits_of(partition).has_append_times && end_ms < i64::MAX {
            true => StartOffset::Time(end_ms),
            false => StartOffset::At(scan.offsets.end),
        };
        let end = session.consumer.offset_of(partition, end).await?;
        let end = end.clamp(scan.offsets.start, scan.offsets.end);
        skipping.add_source(scan.source, scan.offsets.start..end);
    }
    Ok(Some(skipping))
}

/// Why [`load_zones`] has returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ZonesLoaded {
    Enough,
    Late,
}

/// Runs `work` on the [`Skipping`] on a blocking thread, since it evaluates the query's expressions
/// for each zone and sorts the zones. A panic leaves `skipping` as `None`.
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

/// Fetches the zone bounds and offsets that the next pass needs, until `is_late` returns true.
pub(super) async fn load_zones(
    session: &mut Session,
    prepared: &Prepared,
    skipping: &mut Option<Skipping>,
    is_late: impl Fn() -> bool,
) -> Result<ZonesLoaded, OperationError> {
    while let needs @ [_, ..] = &with_skipping(skipping, Skipping::needs).await?[..] {
        for &(source, ref need) in needs {
            if is_late() {
                return Ok(ZonesLoaded::Late);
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
    Ok(ZonesLoaded::Enough)
}
