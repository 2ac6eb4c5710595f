//! The differences between spellings that are meant.
//!
//! Three more are part of the comparison in `mod.rs`: a job adds the columns of its key to its
//! outermost aggregation, ad hoc queries name unnamed columns, and declared types spell times.

use streamgauge_physical_plan::tree::Kind;

use super::Aspect::{Keys, Refusal, Rows, Unreadable, Warnings};
use super::Difference;
use super::Spelling::{AdHoc, Backlog, BehindWith, DeclaredTables, LegacyPlanner, Sql, Subquery};
use super::runs::writes_table_late;

/// Stands for the error of a run that has panicked. Nothing excuses it.
pub const PANIC: &str = "it panics";

type Rule = (&'static str, fn(&Difference<'_>) -> bool);

const MEANT: &[Rule] = &[
    (
        "the legacy planner keeps its reading of change events, since a replay must not differ",
        |it| it.spelling == LegacyPlanner && it.case.name.contains("queries/change_events.txt"),
    ),
    (
        "the legacy planner takes a field with the name of its table for that table",
        |it| it.spelling == LegacyPlanner && it.case.name.contains("queries/qualifiers.txt"),
    ),
    (
        "the order of reading decides which live records are late, and which stored ones if the \
         job declares a bound; ad hoc, none is",
        |it| {
            let has_out_of_order_events = it
                .outcomes
                .iter()
                .any(|outcome| outcome.has_out_of_order_events);
            // A record that misses its only window is counted as late.
            let is_counted =
                it.outcomes[0].late != it.outcomes[1].late || !it.has_only_tumbling_windows();
            let may_differ = has_out_of_order_events
                && (it.case.has_out_of_order_events || !it.case.is_random)
                && (it.aspect != Rows || is_counted);
            let has_late =
                it.spelling == Backlog || it.spelling == AdHoc && !it.plan.holds_history();
            has_late && it.aspect != Refusal && may_differ
        },
    ),
    (
        "with the legacy planner, stored records can be late although the job declares no bound",
        |it| {
            let [current, legacy] = it.outcomes.map(|outcome| outcome.has_out_of_order_events);
            it.spelling == LegacyPlanner && it.plan.holds_history() && legacy && !current
        },
    ),
    (
        "a join's condition that fails on a pair counts the record that is read second",
        |it| {
            let is_regular = it.text.contains("a.x < b.x") && it.plan.has_unbounded_state();
            matches!(it.spelling, Backlog | AdHoc) && it.aspect == Unreadable && is_regular
        },
    ),
    (
        "a live record cannot meet a table's row that is written after it",
        |it| it.spelling == Backlog && writes_table_late(it.plan, it.case),
    ),
    (
        "a condition may hold for a row that is revised later, if the batches are small",
        |it| {
            let is_in_merge = ["ByHaving", "in merge", "NothingJoined"]
                .iter()
                .any(|part| it.has_only(part));
            matches!(it.spelling, Backlog | AdHoc | LegacyPlanner)
                && it.plan.writes_upserts()
                && is_in_merge
        },
    ),
    (
        "a plain window join adds its window to the selected columns, and a nested one does not",
        |it| {
            let [one, other] = it.only.each_ref().map(|rows| {
                let mut rows = Vec::from_iter(rows.iter().map(|row| {
                    let cells = row.trim_matches(['{', '}']).split(", ");
                    Vec::from_iter(cells.filter(|cell| !cell.starts_with("window_")))
                }));
                rows.sort();
                rows
            });
            let is_window_join = it.text.contains(".window_start = ");
            matches!(it.spelling, BehindWith | DeclaredTables) && is_window_join && one == other
        },
    ),
    (
        "an outer interval join in SQL keeps a row whose time is NULL; YAML's join requires a time",
        |it| {
            let is_outer = ["LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]
                .iter()
                .any(|kind| it.text.contains(kind));
            let values = it.case.records.iter().filter_map(|it| it.value.as_deref());
            let nulls = values.filter(|it| String::from_utf8_lossy(it).contains(r#""t":null"#));
            let kept = (it.outcomes[0].unreadable).saturating_sub(it.outcomes[1].unreadable);
            let has_only_those = it.aspect == Unreadable
                || it.aspect == Rows && it.only[0].is_empty() && it.only[1].len() <= kept as usize;
            it.spelling == Sql
                && is_outer
                && (1..=nulls.count()).contains(&(kept as usize))
                && has_only_those
        },
    ),
    (
        "in SQL, a window's bound hides the field of its name",
        |it| it.spelling == Sql && it.text.contains("c.window_start AS `own`"),
    ),
    (
        "the legacy planner writes the bounds that the target of INSERT INTO does not declare",
        |it| {
            it.spelling == LegacyPlanner && it.aspect == Rows && !it.plan.omitted_bounds.is_empty()
        },
    ),
    ("only a trial warns that a join has no results", |it| {
        it.spelling == AdHoc && it.has_only("NothingJoined")
    }),
    (
        "with the legacy planner, a total over no rows has no row, since a replay must not differ",
        |it| {
            let is_negated = it.text.contains("NOT IN") || it.text.contains("NOT EXISTS");
            let lacks_rows = it.aspect == Rows && (it.only[1].is_empty() || is_negated);
            it.spelling == LegacyPlanner && it.has_total() && (lacks_rows || it.aspect == Warnings)
        },
    ),
    (
        "with the legacy planner, the table of a nested join goes by the timestamps of its records",
        |it| {
            let has_table = it.text.contains("SYSTEM_TIME") || it.text.contains("table:");
            it.spelling == LegacyPlanner && has_table && it.plan.is_nested()
        },
    ),
    (
        "with the legacy planner, a time that was read stays a text in a union and in a join's key",
        |it| {
            let mixes = [" IN (", "UNION", "INTERSECT", "EXCEPT", "= b.u"];
            let mixes = mixes.iter().any(|part| it.text.contains(part));
            it.spelling == LegacyPlanner && it.aspect != Refusal && it.case.is_random && mixes
        },
    ),
    (
        "the legacy planner keeps the keys, the types between operators and the names that these \
         cases are about",
        |it| {
            let files = [
                "queries/times.txt",
                "queries/failures.txt",
                "queries/epochs.txt",
                "queries/names.txt",
            ];
            it.spelling == LegacyPlanner && files.iter().any(|file| it.case.name.contains(file))
        },
    ),
    (
        "with the legacy planner, a record can be late for a nested session that is still open",
        |it| {
            let has_more_late = it.outcomes[1].late.len() > it.outcomes[0].late.len();
            let has_sessions = it.text.contains("SESSION(") && it.plan.is_nested();
            it.spelling == LegacyPlanner && has_sessions && has_more_late
        },
    ),
    (
        "the legacy planner counts neither rows that are left out after a join, nor failed results",
        |it| {
            it.spelling == LegacyPlanner
                && it.aspect == Warnings
                && it.only[0].concat().contains("in merge")
        },
    ),
    (
        "a declared BIGINT is in milliseconds, and a TIMESTAMP(3) has no further digits",
        |it| it.spelling == DeclaredTables && it.case.name.contains("queries/epochs.txt"),
    ),
    (
        "whoever declares a STRING has chosen its order, and gets no warning",
        |it| {
            it.spelling == DeclaredTables
                && it.only[1].is_empty()
                && it.has_only("compared numbers as texts")
        },
    ),
    (
        "the legacy planner orders a time field without its time.format, and warns of that",
        |it| {
            it.spelling == LegacyPlanner
                && it.text.contains("format: dd.MM.yyyy")
                && it.has_only("compared times as texts")
        },
    ),
    (
        "with the legacy planner, counters miss the steps between windows, and the job warns",
        |it| it.spelling == LegacyPlanner && it.plan.has_counters(),
    ),
    (
        "with the legacy planner, the key of a result also has the row of its subquery",
        |it| {
            let has_subquery = it
                .text
                .rsplit_once("(SELECT")
                .is_some_and(|(before, _)| before.contains("WHERE"));
            let has_pairs = it.only[1].iter().all(|row| row.contains(r#""right":"#));
            it.spelling == LegacyPlanner && it.aspect == Keys && has_subquery && has_pairs
        },
    ),
    (
        "a derived table lacks a field that no record has, so its subquery reads the outer column",
        |it| {
            it.spelling == DeclaredTables
                && it.text.contains("IN (SELECT")
                && it.has_only("MissingField")
        },
    ),
    ("the legacy planner refuses what its release did", |it| {
        it.spelling == LegacyPlanner && it.aspect == Refusal && !it.case.is_random
    }),
    (
        "an ad hoc query fails if it needs times and finds none; a job counts records",
        |it| it.spelling == AdHoc && it.aspect == Refusal && it.outcomes[0].unreadable > 0,
    ),
    (
        "ORDER BY in a job needs a time in each record; a query that ends sorts any values",
        |it| it.spelling == AdHoc && it.misses_times(),
    ),
    (
        "a TTL ends the wait for the successor of LEAD, and this query has none",
        |it| {
            it.spelling == AdHoc
                && it.text.contains("LEAD(")
                && it.case.declaration.contains("forget_after")
        },
    ),
    ("a job fills gaps only in its last step", |it| {
        it.spelling == Subquery && it.has_only("gap filling before further steps")
    }),
    (
        "a job fills gaps from a group's first row up to its TTL, and a query all of its period",
        |it| it.spelling == AdHoc && it.text.contains("time_bucket_gapfill") && it.has_only_gaps(),
    ),
    (
        "an ad hoc query fails if a subquery's records lack an unqualified name, and a job warns",
        |it| it.spelling == AdHoc && it.aspect == Refusal && it.has_only("an unqualified name"),
    ),
    (
        "the fields empty and key: group are for an outermost aggregation",
        |it| it.spelling == Subquery && (it.has_only(": empty: ") || it.has_only(": key: ")),
    ),
    (
        "declared tables have an interval join only on their WATERMARK, and these have none",
        |it| {
            let is_by_record =
                it.text.contains("._timestamp BETWEEN") || it.text.contains(".`$rowtime");
            it.spelling == DeclaredTables && !it.case.is_random && is_by_record
        },
    ),
    (
        "the SQL and the tables that this test derives from a case need not be valid",
        |it| {
            matches!(it.spelling, Sql | DeclaredTables)
                && it.aspect == Refusal
                && !it.case.is_random
        },
    ),
    ("the key of a nested query names selected columns", |it| {
        let is_unknown = it.has_only("no column 'n'");
        it.aspect == Refusal && !it.case.is_random && is_unknown
    }),
    (
        "a view has no unreadable metadata, and no time that an expression over it computes",
        |it| {
            let is_hidden = it.has_only("is the metadata") || it.has_only("the query computes it");
            it.spelling == BehindWith && it.aspect == Refusal && !it.case.is_random && is_hidden
        },
    ),
    ("the watermark of a row depends on when it is read", |it| {
        it.aspect != Refusal && it.text.contains("CURRENT_WATERMARK")
    }),
    (
        "a value of the outermost aggregation has a lower bound on its size than a row",
        |it| it.spelling == Subquery && it.aspect != Refusal && it.text.contains("90000 * n"),
    ),
    ("an ad hoc query has one result", |it| {
        it.spelling == AdHoc && it.has_only("the script writes several")
    }),
];

pub(super) fn reason_for(difference: &Difference<'_>) -> Option<&'static str> {
    let (reason, _) = MEANT.iter().find(|(_, applies)| applies(difference))?;
    (difference.only[1] != [PANIC]).then_some(*reason)
}

impl Difference<'_> {
    /// True if all lines that differ contain this.
    fn has_only(&self, part: &str) -> bool {
        self.only.iter().flatten().all(|line| line.contains(part))
    }

    /// True if the job has more unreadable records than the query, and orders its rows by time.
    fn misses_times(&self) -> bool {
        let mut scans = self.plan.tree.iter().flat_map(|tree| &tree.scans);
        self.outcomes[0].unreadable > self.outcomes[1].unreadable
            && scans.any(|scan| scan.order_error.is_some())
    }

    fn has_only_tumbling_windows(&self) -> bool {
        let is_plain = self
            .plan
            .tree
            .as_ref()
            .is_some_and(|tree| tree.is_plain_window());
        is_plain && self.text.to_lowercase().contains("tumbl")
    }

    /// True if rows differ, and none of them has a number other than 0.
    fn has_only_gaps(&self) -> bool {
        let mut cells = self
            .only
            .iter()
            .flatten()
            .flat_map(|row| row.trim_matches(['{', '}']).split(", "));
        self.aspect == Rows
            && cells.all(|cell| {
                cell.rsplit([' ', '='])
                    .next()
                    .and_then(|it| it.parse::<f64>().ok())
                    .is_none_or(|it| it == 0.0)
            })
    }

    fn has_total(&self) -> bool {
        let mut nodes = self.plan.tree.iter().flat_map(|tree| &tree.nodes);
        nodes.any(|node| match &node.kind {
            Kind::Aggregate(it) => it.windows.is_none() && it.aggregation.group_by.is_empty(),
            _ => false,
        })
    }
}
