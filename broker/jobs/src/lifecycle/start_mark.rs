//! Decides where a job version starts reading, or checks that it can resume from its stored state.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use streamgauge_catalog::catalogue;
use streamgauge_catalog::change::{Change, check_change};
use streamgauge_catalog::in_place::is_changed;
use streamgauge_catalog::version::{Begin, Offsets, Position, flow_reach_ms};
use streamgauge_common::levels::Levels;
use streamgauge_logical_plan::declaration::Start;
use streamgauge_physical_plan::alert::Rules;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::{EventTime, Plan};

use super::whole_windows::replaced;
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::spec::{JobContext, JobSpec, begin_anew};
use crate::state::internal::{JoinedStart, StartMark};
use crate::state::scan::{Found, scan};

/// The maximum number of concurrent requests for the end offsets of source partitions.
const ENDS_IN_FLIGHT_MAX: usize = 32;

/// Returns the log's start mark, updated to the job's current declaration. If the job is starting
/// for the first time, writes the mark first.
pub async fn start_mark(
    spec: &JobSpec,
    job: &JobContext,
    log: &Arc<dyn JobLog>,
    found: &Found,
    sources: &BTreeMap<i32, Arc<dyn JobLog>>,
) -> Result<StartMark, JobError> {
    let (plan, clock) = (&*job.plan, &job.config.clock);
    if let Some(unreadable) = &found.unreadable {
        return Err(
            match unreadable.derived_topic_id == spec.derived.topic_id.to_string() {
                true => JobError::level(&spec.name, unreadable.error),
                false => JobError::Stale,
            },
        );
    }
    if let Some(mark) = found.start_mark() {
        return continued(spec, plan, mark);
    }
    if found.end_offset > 0 {
        return Err(JobError::Permanent(format!(
            "the internal topic does not say where the job began: records were deleted from it; {}",
            begin_anew(spec, plan)
        )));
    }
    let topic_ids = spec.input_ids();
    let start = |topic_id: &String| JoinedStart {
        topic_id: topic_id.clone(),
        start_offsets: Vec::new(),
    };
    let mut joined: Vec<JoinedStart> = topic_ids.iter().map(start).collect();
    let mut history_to = Offsets::default();
    for (source, log) in sources {
        let (input, partition) = split_source(*source);
        let of_cut = match &spec.version.begin {
            Begin::Cut(cut) if plan.inputs()[input].1.is_some() => {
                cut.offsets.of_inputs(&topic_ids, None).of(*source)
            }
            _ => None,
        };
        joined[input].start_offsets.push(match of_cut {
            Some(offset) => look_back(spec, plan, input, &**log, offset).await?,
            None => first_offset(spec, plan, *source, &**log).await?,
        });
        if of_cut.is_none() || plan.look_back_ms() > 0 {
            history_to.raise(
                &topic_ids[input],
                partition.unsigned_abs() as usize,
                of_cut.unwrap_or_else(|| log.stable_offset()),
            );
        }
    }
    let from = joined.remove(0);
    let mut mark = StartMark {
        replaced: None,
        derived_topic_id: spec.derived.topic_id.to_string(),
        source_topic_id: from.topic_id,
        declaration: spec.version.declaration.clone(),
        source_declaration: spec.source_declaration.clone(),
        upstream_declarations: spec.upstream_declarations.clone(),
        allowed_lateness_ms: spec.allowed_lateness_ms,
        keeps_extremes: spec.keeps_extremes,
        expects_result_after_ms: None,
        start_offsets: from.start_offsets,
        joined,
        history_to,
        stored_to: match plan.holds_history() {
            true => Some(ends(&topic_ids, sources).await),
            false => None,
        },
        levels: Levels::KNOWN,
    };
    if spec.version.is_replacing_results() && !spec.version.clears_topic() {
        mark.replaced = Some(replaced(spec, job, &mark, sources).await?);
    }
    log.append(mark.to_batch((clock)())?).await?;
    // Read the mark back, because another broker may have begun the job at the same time.
    log.catch_up().await?;
    let found = scan(log).await?;
    let mark = found
        .start_mark()
        .ok_or_else(|| JobError::Retry("the job's beginning is not in its log yet".to_owned()))?;
    continued(spec, plan, mark)
}

/// The sources' last stable offsets, after the local replicas have caught up with their leaders.
async fn ends(topic_ids: &[String], sources: &BTreeMap<i32, Arc<dyn JobLog>>) -> Offsets {
    let logs = Vec::from_iter(sources.values().cloned());
    for logs in logs.chunks(ENDS_IN_FLIGHT_MAX) {
        let asking = Vec::from_iter(logs.iter().map(|log| log.catch_up()));
        // Ignore errors: a job must start even if a partition, such as a new one, has no leader.
        drop(join_all(asking).await);
    }
    let mut ends = Offsets::default();
    for (source, log) in sources {
        let (input, partition) = split_source(*source);
        let partition = partition.unsigned_abs() as usize;
        ends.raise(&topic_ids[input], partition, log.stable_offset());
    }
    ends
}

/// The start offset for a partition that an earlier version hands over at `offset`. It is lower
/// than `offset` if counters need their previous readings; see [`Plan::look_back_ms`].
async fn look_back(
    spec: &JobSpec,
    plan: &Plan,
    input: usize,
    log: &dyn JobLog,
    offset: i64,
) -> Result<i64, JobError> {
    let from_ms = spec.version.times().start;
    // Do not look back with processing time: earlier records would count again in this window.
    let has_own_times = !matches!(plan.inputs()[input].1, Some(EventTime::Processing));
    if from_ms == i64::MIN || plan.look_back_ms() == 0 || !has_own_times {
        return Ok(offset);
    }
    log.catch_up().await?;
    let from_ms = from_ms.saturating_sub(plan.look_back_ms()).max(0);
    let earlier = log.offset_at(from_ms).await?.max(log.start_offset());
    Ok(earlier.min(offset))
}

/// The offset at which to begin a partition that no earlier version hands over.
async fn first_offset(
    spec: &JobSpec,
    plan: &Plan,
    source: i32,
    log: &dyn JobLog,
) -> Result<i64, JobError> {
    let (input, partition) = split_source(source);
    let (declared, time) = plan.inputs()[input];
    let position = match (&spec.version.begin, declared.start) {
        // A later version reads a table (an input without event time) from the start, since it
        // needs all rows that its predecessor had.
        (begin, _) if time.is_none() && *begin != Begin::Declared => &Position::Earliest,
        (Begin::Reset(position), _) => position,
        (_, Start::Earliest) => &Position::Earliest,
        (_, Start::Latest) => &Position::Latest,
    };
    if *position != Position::Earliest || matches!(spec.version.begin, Begin::Reset(_)) {
        // Catch up first, since the local replica may end before the position.
        log.catch_up().await?;
    }
    let offset = match position {
        Position::Latest => {
            // Topics and partitions that were created after the declaration begin at 0.
            let declared = spec.version.latest.as_ref();
            let ends = declared.map(|ends| ends.of_inputs(&spec.input_ids(), Some(&Vec::new())));
            let end = ends.and_then(|ends| ends.of(source)).unwrap_or(i64::MAX);
            if end > log.stable_offset() && end < i64::MAX && log.source_end().await.is_some() {
                // Do not clamp the offset: the mirror has yet to copy the records before it.
                return Ok(end);
            }
            end
        }
        Position::Offset(offset) if input == 0 => *offset,
        Position::Offsets(offsets) if input == 0 => offsets
            .iter()
            .find(|(named, _)| *named == partition)
            .map_or(0, |(_, offset)| *offset),
        Position::Earliest | Position::Offset(_) | Position::Offsets(_) => 0,
        Position::Time(time_ms) => {
            let from_ms = match (spec.version.times().start, time) {
                (i64::MIN, _) => *time_ms,
                (from_ms, Some(EventTime::Processing)) => from_ms,
                // Start earlier: the log's index has record timestamps, which may precede event
                // times.
                (from_ms, Some(EventTime::Field { .. })) => {
                    from_ms.saturating_sub(plan.max_ahead_ms.saturating_add(plan.look_back_ms()))
                }
                (from_ms, _) => from_ms.saturating_sub(plan.look_back_ms()),
            };
            log.offset_at(from_ms.saturating_sub(flow_reach_ms(plan)).max(0))
                .await?
        }
    };
    Ok(offset.min(log.stable_offset()).max(log.start_offset()))
}

/// Checks that the job can resume from the state to which `mark` belongs. Returns the mark to store
/// in the next checkpoints.
fn continued(spec: &JobSpec, plan: &Plan, mark: &StartMark) -> Result<StartMark, JobError> {
    if !mark.is_of_derived(spec.derived.topic_id) {
        return Err(JobError::Stale);
    }
    check_kind_of_source(spec, plan, mark)?;
    // After an in-place change, keep the mark's declaration, which applies to the batches before
    // the first fence.
    let declaration = match is_changed(&spec.version.declaration) {
        true => mark.declaration.clone(),
        false => {
            check_declaration(spec, plan, mark)?;
            spec.version.declaration.clone()
        }
    };
    if mark.joined.len() >= spec.inputs.len() {
        let reason = "the metadata here lacks a source topic that the job has discovered";
        return Err(JobError::Retry(reason.to_owned()));
    }
    // Topics that a pattern has discovered since are read from their start.
    let mut mark = mark.clone();
    let discovered = spec.input_ids().into_iter().skip(1 + mark.joined.len());
    mark.joined.extend(discovered.map(|topic_id| JoinedStart {
        topic_id,
        start_offsets: Vec::new(),
    }));
    for (number, (name, input)) in plan.source_topics().iter().zip(&spec.inputs).enumerate() {
        if !mark.is_of_source(number, input.topic.topic_id) {
            return Err(JobError::Permanent(format!(
                "source topic '{name}' was deleted and created again; {}",
                begin_anew(spec, plan)
            )));
        }
    }
    Ok(StartMark {
        declaration,
        source_declaration: spec.source_declaration.clone(),
        upstream_declarations: spec.upstream_declarations.clone(),
        allowed_lateness_ms: spec.allowed_lateness_ms,
        keeps_extremes: spec.keeps_extremes,
        levels: Levels::KNOWN,
        ..mark
    })
}

/// Fails if the source of alert rules has changed in a way that invalidates their state: between
/// events and a time series, windows and a table, or one and several rows per key and time.
fn check_kind_of_source(spec: &JobSpec, plan: &Plan, mark: &StartMark) -> Result<(), JobError> {
    let (Some(rules), Some(source)) = (&plan.rules, &mark.source_declaration) else {
        return Ok(());
    };
    let topic = &plan.source.topic;
    let earlier = mark.plan(&spec.name, None).ok().and_then(|it| it.rules);
    let has_several = |rules: &Rules| rules.source().has_simultaneous_rows();
    let has_events = |rules: &Rules| rules.follow_clock() && !rules.are_over_table();
    if (earlier.as_ref()).is_some_and(|earlier| has_events(earlier) != has_events(rules)) {
        return Err(JobError::Permanent(format!(
            "source topic '{topic}' has changed between single events and a time series; {}",
            begin_anew(spec, plan)
        )));
    }
    if earlier.is_some_and(|earlier| has_several(&earlier) != has_several(rules)) {
        return Err(JobError::Permanent(format!(
            "source topic '{topic}' has changed between one row and several rows for each key and \
             time; {}",
            begin_anew(spec, plan)
        )));
    }
    match catalogue::plan(source) {
        Some(earlier) if earlier.writes_table() != rules.are_over_table() => {
            Err(JobError::Permanent(format!(
                "source topic '{topic}' has changed between windows and a table; {}",
                begin_anew(spec, plan)
            )))
        }
        _ => Ok(()),
    }
}

/// Checks that state from an earlier declaration is compatible with the current one. Both are
/// compiled by this release, so it does not matter which release wrote the state.
fn check_declaration(spec: &JobSpec, plan: &Plan, mark: &StartMark) -> Result<(), JobError> {
    if mark.declaration == spec.version.declaration {
        return Ok(());
    }
    let begin_anew = begin_anew(spec, plan);
    if mark.is_legacy() {
        // A legacy mark has no declaration, but every job of that release keys results by group.
        return match plan.keeps_latest_only() {
            true => Ok(()),
            false => Err(JobError::Permanent(format!(
                "the state is of the first release, but the declaration was stored by a later \
                 one, which reads it differently; {begin_anew}"
            ))),
        };
    }
    let earlier = mark.plan(&spec.name, spec.source_declaration.as_ref());
    let earlier = earlier.map_err(|errors| {
        JobError::Permanent(format!(
            "the state was made under a declaration that this version does not understand; \
             {begin_anew}: {errors}"
        ))
    })?;
    match check_change(&earlier, plan) {
        Change::None | Change::Compatible => Ok(()),
        Change::NeedsFreshState(parts) => Err(JobError::Permanent(format!(
            "the state was made under another declaration, which differs in {}; {begin_anew}",
            parts.join(", ")
        ))),
        Change::Refused(reason) => Err(JobError::Permanent(format!("{reason}; {begin_anew}"))),
    }
}
