//! Changelog modes: whether the records of a topic add up (append), or replace each other (upsert).
//!
//! Any window can be emitted again: by the clock on an idle stream, for late records, or with
//! `emit`. So the results of every aggregation are upserts, and so is the output of a filter over
//! them. A rollup or a filter that reads such a topic begins with the step
//! [`streamgauge_physical_plan::plan::Latest`]. Other jobs, and all readers of tables, get a
//! [binding](crate::binding) that makes their scans read upserts.

use std::sync::Arc;

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_logical_plan::declaration::{CHAIN_JOBS_MAX, Declaration, ResultKey, StoredJob};
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_physical_plan::plan::Plan;

use crate::binding::with_defaults;
use crate::catalogue::{self, Definition, SourceTopic, writer_of};

pub use streamgauge_physical_plan::upserts::{UpsertKey, Upserts};

/// Describes a topic of revisable job results: where its upserts come from, and how they are keyed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changelog {
    /// The output topic of the originating aggregation, followed by that of each filter job after
    /// it.
    pub chain: Vec<String>,
    /// True if the keys omit the window, so that compaction keeps only each group's last window.
    pub is_keyed_by_group: bool,
    /// True for the results of a window aggregation, and false for single rows.
    pub has_windows: bool,
    /// True if the window bounds in the results are local times of a zone, and not instants.
    has_local_bounds: bool,
    key: UpsertKey,
    /// The length of the longest window; `None` for sessions.
    window_ms: Option<i64>,
}

impl Changelog {
    /// Traces a topic back to the job that revises its results. `None` if the topic is append-only,
    /// or holds the rows of a table.
    pub fn of(topic: &str, find: &impl Fn(&str) -> SourceTopic) -> Option<Changelog> {
        let mut filters = Vec::<Arc<Plan>>::new();
        let mut topic = topic.to_owned();
        for _ in 0..CHAIN_JOBS_MAX {
            let writer = writer_of(&find(&topic))?;
            let plan = writer.plan()?;
            if makes_table(writer.job()?, plan) {
                return None;
            }
            // These results are append-only: no emission by the clock, by `emit` or for late
            // records.
            if !plan.reports_by_clock()
                && plan.emission == Emission::OnClose
                && plan.allowed_lateness_ms == 0
                && !plan.has_floor()
            {
                return None;
            }
            if !plan.writes_records() || plan.writes_upserts() {
                let origin = Changelog::of_aggregation(plan);
                return (filters.iter().rev()).try_fold(origin, |it, filter| it.after(filter));
            }
            topic.clone_from(&plan.source.topic);
            filters.push(Arc::clone(plan));
        }
        None
    }

    /// True if a result is identified by its key and its timestamp, which is the end of its window.
    pub fn has_fixed_windows(&self) -> bool {
        self.key == UpsertKey::KeyAndTimestamp
    }

    fn of_aggregation(plan: &Plan) -> Changelog {
        let has_sessions = matches!(plan.window, WindowAssigner::Session(_));
        let is_keyed_by_group = plan.key == ResultKey::Group && !plan.writes_upserts();
        Changelog {
            chain: vec![plan.topic.clone()],
            is_keyed_by_group,
            has_windows: !plan.writes_upserts(),
            has_local_bounds: plan.has_local_bounds(),
            key: match has_sessions && is_keyed_by_group {
                true => UpsertKey::Session,
                false => UpsertKey::KeyAndTimestamp,
            },
            window_ms: (!has_sessions && !plan.writes_upserts()).then(|| plan.window.reach_ms()),
        }
    }

    /// The changelog that the windowless job `filter` writes when it reads this one.
    fn after(mut self, filter: &Plan) -> Option<Changelog> {
        self.upserts_for(filter)?;
        let keeps_timestamps =
            matches!(filter.event_time, EventTime::Record) && self.key != UpsertKey::Key;
        self.key = match keeps_timestamps {
            true => UpsertKey::KeyAndTimestamp,
            false if self.is_keyed_by_group => return None,
            false => UpsertKey::Key,
        };
        self.chain.push(filter.topic.clone());
        Some(self)
    }

    /// How `plan` reads these upserts; `None` if it can only treat them as appends.
    pub fn upserts_for(&self, plan: &Plan) -> Option<Upserts> {
        plan.can_take_upserts().then_some(Upserts {
            key: self.key,
            lag_ms: self.lag_ms(plan),
        })
    }

    fn lag_ms(&self, plan: &Plan) -> Option<i64> {
        match &plan.event_time {
            _ if self.key == UpsertKey::Key => None,
            EventTime::Field { .. } if self.has_local_bounds => None,
            time if time.is_end_of_result() => Some(0),
            EventTime::Field { expression, .. } if expression.text() == "window_start" => {
                self.window_ms.filter(|_| self.chain.len() == 1)
            }
            _ => None,
        }
    }
}

/// If the job uses event time and reads each revision in `topic` as a new row, returns the known
/// maximum by which its event times precede the record timestamps.
pub fn lag_of_appended_revisions(
    plan: &Plan,
    topic: &str,
    find: &impl Fn(&str) -> SourceTopic,
) -> Option<i64> {
    let retracts = plan.latest.is_some() || plan.rules.is_some() || plan.reads_as_changelog(topic);
    let changelog = Changelog::of(topic, find).filter(|_| !retracts && plan.can_be_late())?;
    Some(changelog.lag_ms(plan).unwrap_or(0))
}

/// True if the job's scans use the timestamp to identify the windows of `source`, as its keys may
/// not.
pub fn names_windows_by_timestamp(job: &Declaration, source: &str) -> bool {
    job.bindings.windows.contains(source)
}

/// True if a job writes the topic as a table: each record permanently replaces its key's row.
pub(crate) fn is_table(topic: &str, find: &impl Fn(&str) -> SourceTopic) -> bool {
    let writer = writer_of(&find(topic));
    writer.is_some_and(|it| {
        it.job()
            .zip(it.plan())
            .is_some_and(|(job, plan)| makes_table(job, plan))
    })
}

/// True if the job writes a table. That includes a declared key without a window column, under
/// which the rows of one window may replace those of another.
fn makes_table(job: &Declaration, plan: &Plan) -> bool {
    let key = job.tree.as_ref().map_or(&[][..], |tree| &tree.key);
    let has_window = key
        .iter()
        .any(|name| WINDOW_COLUMNS.contains(&name.as_str()));
    plan.maintains_table() || plan.writes_rows() && !key.is_empty() && !has_window
}

/// How a job reads the upserts of its source; `None` if it treats the records as appends.
pub fn upserts_of(plan: &Plan, find: &impl Fn(&str) -> SourceTopic) -> Option<Upserts> {
    Changelog::of(&plan.source.topic, find)?.upserts_for(plan)
}

/// Warnings about sources whose records replace each other, but which the job reads as appends.
pub fn source_warnings(
    declaration: &Declaration,
    find: impl Fn(&str) -> SourceTopic,
    is_compacted: impl Fn(&str) -> bool,
) -> Vec<String> {
    let defaults = with_defaults(declaration.stored(), &find);
    let plan = declaration
        .ad_hoc
        .is_none()
        .then(|| catalogue::plan(defaults));
    let Some(plan) = plan
        .flatten()
        .or_else(|| catalogue::plan_of(declaration).ok())
    else {
        return Vec::new();
    };
    let streams = plan.inputs().into_iter().filter(|(_, time)| time.is_some());
    let mut warnings = Vec::from_iter(plan.lookup_warning());
    for (source, _) in streams {
        let topic = &source.topic;
        let warning = match Changelog::of(topic, &find) {
            _ if plan.reads_as_changelog(topic) => continue,
            // No warning: the job declares that it reads this table as a stream; see
            // `binding::appended_table`.
            None if is_table(topic, &find) => continue,
            Some(_) if !plan.can_take_upserts() => revisions_are_appended(declaration, topic),
            Some(changelog) if changelog.is_keyed_by_group && is_compacted(topic) => format!(
                "topic '{topic}' is compacted and has key: group, so it keeps only the last window \
                 of each group: a backlog or a reset of this job misses the others; help: declare \
                 it with key: window"
            ),
            Some(_) if plan.event_time.follows_clock() && !plan.writes_records() => format!(
                "the results in topic '{topic}' can be revised, and by a clock a revision may \
                 count in a later window than the result that it replaces; help: write time: record"
            ),
            Some(_) if counts_at_window_end(&plan) => format!(
                "by window_end, the last result of topic '{topic}' in each window counts in the \
                 next window; help: write time: {{ field: window_time }}"
            ),
            None if is_compacted(topic) && !plan.writes_records() => format!(
                "topic '{topic}' is compacted, but this job aggregates it as a stream: each \
                 version of a key counts, a tombstone retracts nothing, and a reset may give other \
                 results; help: to aggregate the last row of each key, write changelog: upsert, \
                 and to look up its rows, join it as a table"
            ),
            _ => continue,
        };
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    warnings
}

/// Rejects a new version that would read each revision of a source's results as a new record,
/// unless it declares `changelog: append`.
pub(crate) fn check_revisions(
    stored: &StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<(), String> {
    let definition = Definition::of(stored);
    let (Some(job), Some(plan)) = (definition.job(), definition.plan()) else {
        return Ok(());
    };
    topic_of_appended_revisions(plan, find).map_or(Ok(()), |topic| {
        let reason = revisions_are_appended(job, topic);
        Err(format!(
            "{reason}, or write changelog: append if that is meant"
        ))
    })
}

/// Finds a source whose revisions the plan reads as new records, with no changelog mode declared.
pub fn topic_of_appended_revisions<'p>(
    plan: &'p Plan,
    find: &impl Fn(&str) -> SourceTopic,
) -> Option<&'p str> {
    let logical = plan.tree.iter().flat_map(|tree| &tree.logical);
    let scans = logical.flat_map(|it| it.root.scans());
    let undeclared = scans.filter(|it| !it.is_changelog_declared && !plan.can_take_upserts());
    let mut topics = undeclared.flat_map(|it| &it.sources).map(|it| &*it.topic);
    topics.find(|topic| !plan.reads_as_changelog(topic) && Changelog::of(topic, find).is_some())
}

fn counts_at_window_end(plan: &Plan) -> bool {
    let EventTime::Field { expression, .. } = &plan.event_time else {
        return false;
    };
    !plan.writes_records() && expression.text() == "window_end"
}

fn revisions_are_appended(declaration: &Declaration, topic: &str) -> String {
    let (step, remedy) = if declaration.tree.is_some() || declaration.is_table() {
        ("this query", "apply it to the source records")
    } else if !declaration.join.is_empty() {
        (
            "a join",
            "join the source records before they are aggregated",
        )
    } else if declaration.pattern.is_some() {
        ("a pattern", "match the source records, or use alert rules")
    } else if !declaration.key_columns.is_empty() {
        ("a job with its own key", "leave out key")
    } else {
        ("unnest without a window", "aggregate in the same job")
    };
    format!(
        "the results in topic '{topic}' can be revised, and {step} takes each revision as a new \
         record, so a result may count several times; help: {remedy}"
    )
}
