//! Migrates a job from an earlier state format to the current one, if its state allows that.
//!
//! Nothing is recomputed, since the sources may no longer have the records behind the state. Either
//! both plans have the same state, or a new version takes over at a cut that no result spans.

use std::collections::BTreeSet;

use streamgauge_common::diagnostic::shortened;
use streamgauge_formats::decode::path_text;
use streamgauge_formats::format::Format;
use streamgauge_logical_plan::declaration::{ResultKey, Start, StateFormat, StoredJob};
use streamgauge_physical_plan::plan::{EventTime, Plan};
use streamgauge_physical_plan::tree::Scan;

use super::cut::has_spans;
use super::{Begin, Version, Versions};
use crate::binding::{appended_table, has_patterns};
use crate::check::{SourceTopic, compile_skipping_rules, parse};

pub const CORRECTED_KEY: &str = "release 0.1.7 has corrected the value of an expression in its keys, so \
                             a group from before that upgrade may have two results";
const MISREADS_FIELD: &str = "it takes a field that has the name of its table for that table, and \
                              so reads other values than the current planner";

const MISREAD: &str = "its query was misread, and its results may be wrong";

/// How a version migrates to the current planner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Migration {
    /// The version keeps its state, and is only marked with the current format.
    InPlace,
    /// A new version takes over at a cut. It reads the job's tables again, so the caller must check
    /// that these have lost no records.
    Cutover,
    /// Only a reset can migrate the job, for the given reason.
    Impossible(&'static str),
}

impl Migration {
    /// Lists the expressions that the declaration's planner misreads, if they prevent the
    /// migration.
    pub fn misread_expressions(self, declaration: &StoredJob) -> Vec<String> {
        let job = (self == Migration::Impossible(MISREAD)).then(|| parse(declaration).ok());
        let all = job.flatten().into_iter().flat_map(|job| job.misread);
        all.map(|it| format!("`{}` in line {}", shortened(&it.text), it.line))
            .collect()
    }

    /// Decides how a version can migrate. `None` if it already has the current planner, or cannot
    /// run. `find` looks up its sources.
    pub fn of(
        topic: &str,
        version: &Version,
        find: &impl Fn(&str) -> SourceTopic,
    ) -> Option<Migration> {
        let text = &version.declaration;
        let signature = |state_format: StateFormat| {
            Some(
                compile_skipping_rules(topic, &state_format.apply_to(text), find)
                    .ok()?
                    .signature(),
            )
        };
        if let own @ (StateFormat::LEVEL_32 | StateFormat::BOUND_NAMES) = text.state_format {
            let own = Some(signature(own)?);
            if own == signature(StateFormat::LEVEL_34) {
                return Some(Migration::InPlace);
            }
            // A job that only lacks exact times is not migrated. It warns if its records need them.
            return (own != signature(StateFormat::BOUND_NAMES))
                .then_some(Migration::Impossible(MISREAD));
        }
        if !text.state_format.is_legacy() {
            return None;
        }
        let compile = |job: &StoredJob| compile_skipping_rules(topic, job, find).ok();
        let old = compile(text)?;
        // Check this reason first, since it also warns that the results may be wrong.
        if old.has_corrected_keys() {
            return Some(Migration::Impossible(CORRECTED_KEY));
        }
        let unmarked = StateFormat::LEVEL_34.apply_to(text);
        let new = compile(&unmarked);
        let has_its_sources =
            |new: &Plan| new.rules.is_some() || appended_table(new, &unmarked, find).is_none();
        let Some(new) = new.filter(has_its_sources) else {
            return Some(Migration::Impossible("the query is now read otherwise"));
        };
        if signature(StateFormat::LEVEL_32) != signature(StateFormat::BOUND_NAMES) {
            return Some(Migration::Impossible(MISREAD));
        }
        if old.omitted_bounds != new.omitted_bounds {
            return Some(Migration::Impossible(
                "its results would lose the window bounds that the target does not declare",
            ));
        }
        if new.has_counters() {
            return Some(Migration::Impossible(
                "increase and rate now count the steps between windows, and need two readings",
            ));
        }
        if let Some(reason) = reads_otherwise(&new).filter(|_| !new.is_stateless()) {
            return Some(Migration::Impossible(reason));
        }
        if old.state_text() == new.state_text() {
            let is_alike = new.is_stateless() || fields(&new).is_subset(&fields(&old));
            return Some(match is_alike {
                true => Migration::InPlace,
                false => Migration::Impossible(MISREADS_FIELD),
            });
        }
        let obstacle = obstacle(version, &old).or_else(|| obstacle(version, &new));
        Some(obstacle.map_or(Migration::Cutover, Migration::Impossible))
    }
}

/// The paths that a plain window or table reads in its records.
pub fn fields(plan: &Plan) -> BTreeSet<String> {
    let paths = (0..).map(|slot| plan.decoder.projection().path(slot));
    paths
        .take_while(|path| !path.is_empty())
        .map(path_text)
        .collect()
}

/// Why the current planner may produce different rows from the same records, if it may.
fn reads_otherwise(plan: &Plan) -> Option<&'static str> {
    let mut scans = plan.tree.iter().flat_map(|tree| &tree.scans);
    if scans.any(Scan::decodes_keys) {
        return Some("the current planner identifies the rows of a table by their decoded keys");
    }
    let mut sources = plan.inputs().into_iter().map(|(source, _)| source);
    let is_connect = |format: &Format| *format == Format::ConnectJson;
    sources
        .any(|it| is_connect(&it.format) || it.key_format.iter().any(is_connect))
        .then_some("the current planner keeps the microseconds and infinities of Connect's times")
}

/// Why a cut would lose, repeat or change a result of this plan.
fn obstacle(version: &Version, plan: &Plan) -> Option<&'static str> {
    let (text, inputs) = (&version.declaration, plan.inputs());
    let mut streams = inputs.iter().filter(|(_, time)| time.is_some());
    let mut tables = inputs.iter().filter(|(_, time)| time.is_none());
    let takes_revisions = version.revisions.is_some()
        || streams.any(|(source, _)| plan.reads_as_changelog(&source.topic));
    let has_matches = parse(text).is_ok_and(|job| job.pattern.is_some())
        || (plan.tree.as_ref()).is_some_and(|tree| !tree.pattern_lines().is_empty());
    let has_tables = inputs.iter().any(|(_, time)| time.is_none());
    let is_revised = plan.allowed_lateness_ms > 0;
    Some(match () {
        () if plan.has_unbounded_state() => "its results depend on records of any age",
        () if plan.rules.is_some() => "its alerts depend on earlier results",
        () if takes_revisions => "its source may revise the rows in its state",
        // An old version would miss new topics, since only the newest version discovers them.
        () if has_patterns(text) => "a topic that is created during a cutover would be missed",
        () if plan.is_stateless() => return None,
        () if has_matches => "a match would affect the matches after a cutover",
        () if !has_spans(plan) && plan.writes_records() && has_tables => {
            "a lookup without windows has no point at which a new version could take over"
        }
        () if !has_spans(plan) => "open sessions or waiting records would end early at a cutover",
        () if matches!(plan.event_time, EventTime::Processing) => "it goes by processing time",
        () if plan.forget_after_ms.is_some() => "it remembers the groups that get zeros",
        () if is_revised && (plan.key == ResultKey::Group || plan.has_nested_windows()) => {
            "a revision could follow the results after a cutover"
        }
        () if tables.any(|(source, _)| source.start == Start::Latest) => {
            "it has read only the end of a table"
        }
        () => return None,
    })
}

impl Versions {
    /// Migrates the job's only version, and returns the new declaration. A cutover uses a block of
    /// producer ids that starts at `producer_id`.
    pub fn migrate(&mut self, migration: Migration, producer_id: i64) -> Option<StoredJob> {
        let [only] = &self.list[..] else {
            return None;
        };
        let (text, partitions) = (
            StateFormat::LEVEL_34.apply_to(&only.declaration),
            only.partitions,
        );
        match migration {
            Migration::InPlace => self.amend(text.clone()),
            Migration::Cutover => {
                let new = Version::new(text.clone(), partitions, Some(producer_id), Begin::Pending);
                self.add(new, None).ok()?;
            }
            Migration::Impossible(_) => return None,
        }
        Some(text)
    }
}
