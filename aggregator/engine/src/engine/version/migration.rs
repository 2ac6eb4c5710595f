//! Moves a job from an earlier state format to the current one, where its state allows that.
//!
//! The sources may have lost the records behind the state, so nothing is computed again. Either
//! both plans have the same state, or a new version takes over at a cut that no result spans.

use std::collections::BTreeSet;

use super::cut::has_spans;
use super::{Begin, Version, Versions};
use crate::compiled::plan::{EventTime, Plan};
use crate::compiled::tree::Scan;
use crate::formats::decode::path_text;
use crate::formats::format::Format;
use crate::query::declaration::StateFormat;
use crate::query::declaration::{ResultKey, Start, StoredJob};
use crate::types::diagnostic::shortened;
use crate::validation::binding::{appended_table, has_patterns};
use crate::validation::check::{SourceTopic, compile_skipping_rules, parse};

const CORRECTED_KEY: &str = "release 0.1.7 has corrected the value of an expression in its keys, so \
                             a group from before that upgrade may have two results";
const MISREADS_FIELD: &str = "it takes a field that has the name of its table for that table, and \
                              so reads other values than the current planner";

const MISREAD: &str = "its query was misread, and its results may be wrong";

/// How a version gets to the current planner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Migration {
    /// The version goes on with its state, and only gets the current format.
    InPlace,
    /// A new version takes over at a cut. It reads the job's tables again, so the caller must check
    /// that these have lost no records.
    Cutover,
    /// Only a reset moves the job, for this reason.
    Impossible(&'static str),
}

impl Migration {
    /// Names the expressions of a declaration that its planner misreads, if that is the obstacle.
    pub fn misread_expressions(self, declaration: &StoredJob) -> Vec<String> {
        let job = (self == Migration::Impossible(MISREAD)).then(|| parse(declaration).ok());
        let all = job.flatten().into_iter().flat_map(|job| job.misread);
        all.map(|it| format!("`{}` in line {}", shortened(&it.text), it.line))
            .collect()
    }

    /// `None` if there is nothing to move: the version has the current planner, or cannot run.
    /// `find` looks up its sources.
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
            // A job that only lacks exact times stays as it is, and warns if its records need them.
            return (own != signature(StateFormat::BOUND_NAMES))
                .then_some(Migration::Impossible(MISREAD));
        }
        if !text.state_format.is_legacy() {
            return None;
        }
        let compile = |job: &StoredJob| compile_skipping_rules(topic, job, find).ok();
        let old = compile(text)?;
        // This reason comes first, since it is a warning about the results.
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
fn fields(plan: &Plan) -> BTreeSet<String> {
    let paths = (0..).map(|slot| plan.decoder.projection().path(slot));
    paths
        .take_while(|path| !path.is_empty())
        .map(path_text)
        .collect()
}

/// Why the current planner can make other rows of the same records.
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
        // Only the newest version learns of new topics.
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
    /// Moves the only version, and returns the job's new declaration. A cutover takes a block of
    /// producer ids from `producer_id` on.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::stored;
    use crate::validation::check::parts_for_new_version;

    const WINDOW: &str = "window: { tumbling: 1m }\naggregate: { n: count(*) }\n";
    const INTERVAL: &str = "join: [{ topic: o, on: s.k = o.k, within: 1m }]\n";
    const LOOKUP: &str = "join: [{ table: o, on: s.k = o.key }]\n";

    fn declared(fields: &str) -> String {
        format!("topic: t\nfrom: {{ topic: s }}\ntime: record\n{fields}")
    }

    fn migration(text: &str) -> Option<Migration> {
        let source = declared(WINDOW).replace("topic: s", "topic: r");
        let source = source.replace("topic: t\n", "topic: results\n");
        let find = |topic: &str| SourceTopic::of((topic == "results").then_some(&source));
        let version = Version::new(stored::job(text), 1, None, Begin::Declared);
        Migration::of("t", &version, &find)
    }

    #[test]
    fn a_job_of_level_32_moves_in_place_unless_it_was_misread() {
        let text = |key| {
            stored::with_format(
                &format!("topic: t\nsql: SELECT y AS x FROM r ORDER BY {key} LIMIT 1"),
                StateFormat::LEVEL_32,
            )
        };
        assert_eq!(migration(&text("r.y")), Some(Migration::InPlace));
        for sql in [
            "SELECT 1 AS k, sum(x) AS n FROM r GROUP BY 1",
            "SELECT (x + 1) AS k, count(*) AS n FROM r GROUP BY (x + 1) ORDER BY n LIMIT 2",
        ] {
            let text = stored::with_format(&format!("topic: t\nsql: {sql}"), StateFormat::LEVEL_32);
            assert_eq!(migration(&text), Some(Migration::InPlace), "{sql}");
        }
        for text in [text("r.x"), stored::marked(&text("r.x"))] {
            assert_eq!(
                migration(&text)
                    .unwrap()
                    .misread_expressions(&stored::job(&text)),
                ["`r.x` in line 2"]
            );
        }
    }

    #[test]
    fn a_job_moves_only_where_no_result_changes() {
        let rules = "topic: t\nfrom: { topic: results }\nrules: [{ alert: Low, expr: n < 5 }]";
        let sessions = WINDOW.replace("tumbling", "session");
        let window_join = INTERVAL.replace("1m", "same window");
        let pattern = "pattern: { sequence: [a: x, b: y], within: 1m }\nselect: [a.x]";
        let (in_place, cutover) = (Some(Migration::InPlace), Some(Migration::Cutover));
        let grouped = |key: &str| {
            format!(
                "topic: t\nsql: CREATE TABLE s (f DOUBLE, a ARRAY<INT>, n INT, t TIMESTAMP(3)); \
                 SELECT {key} AS k, COUNT(*) AS c FROM s \
                 GROUP BY {key}, TUMBLE(_timestamp, INTERVAL '1' MINUTE)"
            )
        };
        let inserted = "topic: t\nsql: CREATE TABLE t (c BIGINT) \
                        WITH ('connector' = 'kafka', 'format' = 'json'); INSERT INTO t \
                        SELECT COUNT(*) FROM s GROUP BY TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
        for (text, expected) in [
            (inserted.to_owned(), None),
            (grouped("n / 2"), in_place),
            (grouped("t"), in_place),
            (declared(WINDOW), in_place),
            (declared(&sessions), in_place),
            (
                declared("group_by: [k]\naggregate: { n: count(*) }"),
                in_place,
            ),
            (rules.to_owned(), in_place),
            (declared("where: x > 1"), in_place),
            (declared(&format!("{INTERVAL}select: [s.k]")), cutover),
            (declared(&format!("{window_join}{WINDOW}")), cutover),
            (declared(&format!("{LOOKUP}{WINDOW}")), cutover),
            (declared(&format!("{LOOKUP}select: [s.k]")), None),
            (declared(&format!("{LOOKUP}{sessions}")), None),
            (declared(&format!("{LOOKUP}{WINDOW}empty: zero")), None),
            (
                declared(&format!("{LOOKUP}{WINDOW}").replace("o.key", "o.k")),
                None,
            ),
            (
                declared(&format!(
                    "{}{WINDOW}",
                    LOOKUP.replace("o, ", "o, changelog: debezium, ")
                )),
                None,
            ),
            (declared(pattern), None),
            (declared(&WINDOW.replace("count(*)", "rate(x)")), None),
            (declared("aggregate: { n: increase(x) }"), None),
            (declared("distinct: { by: [k] }\nselect: [k]"), None),
        ] {
            let marked = stored::marked(&text);
            match (migration(&marked), expected) {
                (Some(Migration::Impossible(_)), None) => {}
                (found, Some(_)) => assert_eq!(found, expected, "{text}"),
                (found, None) => panic!("{found:?} for {text}"),
            }
            // Nothing else may take the state of one planner for the other's.
            let parts = parts_for_new_version("t", &stored::job(&marked), &stored::job(&text), 1);
            assert_eq!(parts.is_empty(), expected == in_place, "{text}");
            assert_eq!(migration(&text), None);
        }
        let of_connect = declared(WINDOW).replace("topic: s", "topic: s, format: connect_json");
        let stays = migration(&stored::marked(&of_connect));
        assert!(matches!(stays, Some(Migration::Impossible(_))), "{stays:?}");
        let first = crate::migrate::of_first_release(&declared(WINDOW));
        assert_eq!(migration(&stored::marked(&first.text)), in_place);
    }

    #[test]
    fn a_job_with_corrected_values_moves_in_place() {
        let rule = |expr: &str| {
            format!("topic: t\nfrom: {{ topic: results }}\nrules:\n- alert: A\n  expr: {expr}")
        };
        let filter = |condition: &str| declared(&format!("where: {condition}"));
        for text in [
            filter("hour(created) = 3"),
            filter("created > '2026-01-01'"),
            filter("x > 1").replace("topic: s", "topic: s, format: connect_json"),
            declared(&format!("{WINDOW}having: year(max(created)) > 2000")),
            declared(&WINDOW.replace("count(*)", "max(hour(created))")),
            rule("timestampdiff(MINUTE, n, window_end) > 5"),
            typed("id FROM o WHERE CAST(amt > 50 AS STRING) = 'true'"),
            typed("CAST(d AS STRING) AS x FROM o"),
            typed("COALESCE(seen, t + INTERVAL '1' HOUR) AS x FROM o"),
            typed(&format!(
                "COUNT(*) AS n {BY_MINUTE} HAVING CAST(MAX(d) AS STRING) = '2'"
            )),
            typed(&format!("MAX(t) AS x {BY_MINUTE}")),
        ] {
            let moved = migration(&stored::marked(&text));
            assert_eq!(moved, Some(Migration::InPlace), "{text}");
        }
    }

    const BY_MINUTE: &str = "FROM o GROUP BY TUMBLE(_timestamp, INTERVAL '1' MINUTE)";

    fn typed(query: &str) -> String {
        format!(
            "topic: t\nsql: CREATE TABLE o (id INT, amt DECIMAL(10,2), d DOUBLE, s STRING, \
             a ARRAY<INT>, seen TIMESTAMP(3), t TIMESTAMP(3)); SELECT {query}"
        )
    }

    #[test]
    fn a_job_warns_if_a_value_in_its_keys_has_been_corrected() {
        let of = |text: &str| migration(&stored::marked(text));
        let warns = Some(Migration::Impossible(CORRECTED_KEY));
        for key in [
            "CAST(d AS STRING)",
            "COALESCE(seen, t + INTERVAL '1' HOUR)",
            "ARRAY_MAX(a) / 2",
            r"REGEXP_REPLACE(s, '(a)b', '\1')",
        ] {
            for query in [
                format!("{key} AS k, COUNT(*) AS n {BY_MINUTE}, {key}"),
                format!("COUNT(DISTINCT {key}) AS n {BY_MINUTE}"),
                format!("k, COUNT(*) AS n FROM (SELECT {key} AS k FROM o) GROUP BY k"),
                format!("x.id FROM (SELECT id, {key} AS k FROM o) x JOIN p ON x.k = p.k"),
            ] {
                assert_eq!(of(&typed(&query)), warns, "{query}");
            }
            let of_results = typed(&format!("{key} AS k FROM (SELECT * FROM o)"));
            assert_ne!(of(&of_results), warns, "{key}");
        }
        let by_hour = format!("group_by: {{ h: hour(created) }}\n{WINDOW}");
        assert_eq!(of(&declared(&by_hour)), warns);
        let joined = INTERVAL.replace("s.k", "hour(s.created)") + "select: [s.k]";
        assert_eq!(of(&declared(&joined)), warns);
    }

    #[test]
    fn a_key_that_the_planners_encode_differently_moves_at_a_cut() {
        let text = typed(&format!("COUNT(DISTINCT a) AS n {BY_MINUTE}"));
        assert_eq!(migration(&stored::marked(&text)), Some(Migration::Cutover));
    }

    #[test]
    fn state_of_a_field_that_was_taken_for_its_table_is_not_kept() {
        let of = |sql: &str| migration(&stored::marked(&format!("topic: t\nsql: {sql}")));
        assert_eq!(of("SELECT *, s.s.x AS h FROM s"), Some(Migration::Cutover));
        assert_eq!(of("SELECT s.s.x AS h FROM s"), Some(Migration::InPlace));
    }
}
