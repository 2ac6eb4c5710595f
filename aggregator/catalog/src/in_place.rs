//! In-place changes. A job whose results depend on all earlier records cannot hand over to a new
//! version, but its state can be converted for different TTLs, or different columns of a running
//! total.
//!
//! The job keeps its version, which gets the binding `changed`. Merge converts its state at the
//! next fence in its log, and compiles the earlier declarations for the batches before that fence.

use streamgauge_logical_plan::declaration::bindings::Bindings;
use streamgauge_logical_plan::declaration::window::duration_text;
use streamgauge_logical_plan::declaration::{StateFormat, StoredJob};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Kind, Node, Tree};

use crate::binding::with_retention;
use crate::catalogue::{self, Definition};
use crate::check::{check_handover, compile};
use crate::parallelism::laid_out;

/// The job to store if version `old` can continue in place with the text `new`. `partitions` is the
/// topic's partition count.
pub fn accepted_job(topic: &str, old: &StoredJob, new: &str, partitions: i32) -> Option<StoredJob> {
    accepted_change(topic, old, new, partitions)?.ok()
}

/// Like [`accepted_job`], but allows added aggregates, which the logs of earlier releases contain.
pub fn changed_job(topic: &str, old: &StoredJob, new: &str, partitions: i32) -> Option<StoredJob> {
    change(topic, old, new, partitions)?.ok()
}

/// Why the state cannot be kept, if only TTLs or the columns of a running total differ.
pub fn obstacle(topic: &str, old: &StoredJob, new: &str, partitions: i32) -> Option<&'static str> {
    accepted_change(topic, old, new, partitions)?.err()
}

fn accepted_change(
    topic: &str,
    old: &StoredJob,
    new: &str,
    partitions: i32,
) -> Option<Result<StoredJob, &'static str>> {
    let job = match change(topic, old, new, partitions)? {
        Ok(job) => job,
        refused => return Some(refused),
    };
    let (before, after) = (catalogue::plan(old)?, catalogue::plan(&job)?);
    let (old, new) = (before.tree.as_deref()?, after.tree.as_deref()?);
    Some(
        match new.running_total().is_some() && new.predecessors(old).contains(&None) {
            true => Err("an added aggregate would lack the earlier records"),
            false => Ok(job),
        },
    )
}

/// The job after an in-place change, or the reason why its state cannot be converted. `None` if
/// this is not a change of TTLs or of a running total's columns.
fn change(
    topic: &str,
    old: &StoredJob,
    new: &str,
    partitions: i32,
) -> Option<Result<StoredJob, &'static str>> {
    let bindings = Bindings {
        changed: true,
        ..old.bindings.clone()
    };
    let job = with_retention(old.with_text(new).with_bindings(bindings));
    let (was, is) = (Definition::of(old), Definition::of(&job));
    let (old_job, new_job) = (was.job()?, is.job()?);
    let (before, after) = (was.own_plan()?, is.own_plan()?);
    let (old_tree, new_tree) = (before.tree.as_ref()?, after.tree.as_ref()?);
    let is_possible = check_handover(topic, old, &job).is_err()
        && new_job.partitions <= Some(partitions)
        && old_job.topic_patterns() == new_job.topic_patterns()
        && before.fixed_text(old_job, &after)? == after.fixed_text(new_job, &before)?;
    if !is_possible {
        return None;
    }
    if let Err(reason) = new_tree.continue_from(old_tree) {
        return Some(Err(reason));
    }
    let Ok(after) = laid_out(after, &job) else {
        return Some(Err("the new query needs other stages"));
    };
    Some(
        match keeps_exchanges(&laid_out(before, old).ok()?, &after) {
            true => Ok(job),
            false => Err("the rows between its stages would have other fields"),
        },
    )
}

/// True if the rows exchanged between stages keep their columns, as they must since no fence covers
/// them. The partials of a running total name their aggregates, and so may change.
fn keeps_exchanges(old: &Plan, new: &Plan) -> bool {
    let Some((old, new)) = old.stages.as_ref().zip(new.stages.as_ref()) else {
        return true;
    };
    let (before, after) = (&old.tree.nodes, &new.tree.nodes);
    let is_alike =
        |(one, other): (&Node, &Node)| (&one.names, &one.slots) == (&other.names, &other.slots);
    old.layout.stages.len() == 1
        || before.len() == after.len()
            && before.iter().zip(after).all(is_alike)
            && old.orders.reordered().eq(new.orders.reordered())
        || old.exchanges_only_totals() && new.exchanges_only_totals()
}

/// Copies to the rebound job `new` the bindings and state format that it must keep to continue
/// `old`.
pub fn continuing(old: &StoredJob, mut new: StoredJob) -> StoredJob {
    new.bindings.changed = old.bindings.changed;
    new.bindings.retention = old.bindings.retention;
    if !old.state_format.has_level_35_defaults() {
        new.state_format = new.state_format.min(StateFormat::LEVEL_34);
    }
    new
}

/// True for a version that has been changed in place.
pub fn is_changed(job: &StoredJob) -> bool {
    job.bindings.changed
}

/// Compiles an earlier declaration of the version whose declaration is `current`. The plan also
/// reads the topics that patterns have discovered since.
pub fn earlier_plan(topic: &str, earlier: &StoredJob, current: &StoredJob) -> Result<Plan, String> {
    let job = continuing(earlier, earlier.with_bindings(current.bindings.clone()));
    laid_out(compile(topic, &job)?, &job)
}

/// True if keys expire under `new` that `old` would keep.
pub fn shortens_ttl(old: &Plan, new: &Plan) -> bool {
    let Some((old, new)) = old.tree.as_ref().zip(new.tree.as_ref()) else {
        return false;
    };
    ttl_changes(old, new).any(|(_, [before, after])| {
        after.is_some_and(|after| before.is_none_or(|before| after < before))
    })
}

/// The operators whose TTL has changed, each with its old and its new TTL.
fn ttl_changes<'t>(
    old: &'t Tree,
    new: &'t Tree,
) -> impl Iterator<Item = (&'t Kind, [Option<i64>; 2])> {
    let pairs = old.successors(new).into_iter();
    pairs.filter_map(|(before, after)| {
        let kinds = [&old.nodes[before].kind, &new.nodes[after].kind];
        let ttls = kinds.map(Kind::time_to_live_ms);
        (ttls[0] != ttls[1]).then_some((kinds[1], ttls))
    })
}

/// What an in-place change does to the state and the results.
#[derive(Debug)]
pub struct Effect {
    /// The description for users.
    pub text: String,
    /// True if the results equal those of a new job. A change of TTL does not guarantee that.
    pub equals_new_job: bool,
}

/// Describes the effect of an in-place change. `None` unless the change is
/// [accepted](accepted_job).
pub fn effect(topic: &str, old: &StoredJob, new: &str, partitions: i32) -> Option<Effect> {
    let job = accepted_job(topic, old, new, partitions)?;
    let (before, after) = (catalogue::plan(old)?, catalogue::plan(&job)?);
    let (old, new) = (before.tree.as_deref()?, after.tree.as_deref()?);
    let mut notes = vec!["the job continues with its state".to_owned()];
    if let Some((before, after)) = old.running_total().zip(new.running_total())
        && before.aggregation.result_lines() != after.aggregation.result_lines()
    {
        notes.push("every row is written again with the new columns".to_owned());
    }
    for (kind, ttls) in ttl_changes(old, new) {
        let note = match (ttls, kind) {
            ([None, Some(ms)], Kind::FirstSeen(_)) => format!(
                "keys now expire after {}, counted from this change for those already seen",
                duration_text(ms)
            ),
            ([before, Some(ms)], _) if before.is_none_or(|before| ms < before) => format!(
                "keys now expire after {}, so older ones are dropped at once",
                duration_text(ms)
            ),
            ([_, Some(ms)], _) => format!(
                "keys now expire after {}, and those that have expired do not come back",
                duration_text(ms)
            ),
            ([_, None], _) => "keys no longer expire, and expired ones do not come back".to_owned(),
        };
        if !notes.contains(&note) {
            notes.push(note);
        }
    }
    if after.result_retention_ms().is_some() {
        notes.push("retention deletes expired rows, unless the topic's configs differ".to_owned());
    }
    Some(Effect {
        text: notes.join("; "),
        equals_new_job: ttl_changes(old, new).next().is_none(),
    })
}
