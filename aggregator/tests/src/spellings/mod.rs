//! A query means the same however it is spelled and run.
//!
//! Each job of `testdata`, and each random one, runs in all [`Spelling`]s that it has, on live
//! records and on a backlog. Any difference in an [`Aspect`] fails, unless `differences.rs` lists
//! it.
//!
//! By default, a job's state goes to disk in only some of its runs, and the tests of sharding have
//! fewer runs; see [`is_full_run`].

mod any_order;
mod differences;
mod random;
mod runs;
mod sharded;
mod sharded_changelogs;
mod sharded_keys;
mod sharded_versions;
mod sharded_views;
mod texts;

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use streamgauge_batch::adhoc::{AdHoc, Settings};
use streamgauge_catalog::check::state_warnings;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_diagnostics::{Warning, WarningKind};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;

use crate::cases::{self, Query};
use crate::stored;
use crate::trees::Sent;
pub use random::Random;
use runs::{Arrival, Checks, Outcome, Row};
use texts::Statement;

#[test]
fn the_jobs_of_the_cases_agree_in_all_spellings() {
    let (queries, are_all) = queries(12);
    let mut report = Report::default();
    let queries = queries.into_iter();
    for query in queries.filter(|it| !it.declaration.contains("# streamgauge:")) {
        let job = stored::parse_all(&query.declaration, "t.yaml").unwrap();
        report.check(&Case {
            tables: Vec::from_iter(texts::tables_of(&job[0], &query.records)),
            name: query.name,
            declaration: query.declaration,
            sql: None,
            records: query.records,
            partitions: 1,
            has_out_of_order_events: false,
            is_random: false,
        });
    }
    let shares = [80, 90, 25, 75, 75, 30, 65];
    report.conclude(are_all.then_some(shares));
}

#[test]
fn random_jobs_agree_in_all_spellings() {
    let (seeds, mut report) = (seeds(8, 99), Report::default());
    seeds.clone().for_each(|it| report.check(&random::case(it)));
    let shares = [65, 90, 25, 70, 70, 40, 65];
    report.conclude((seeds.count() >= 99).then_some(shares));
}

#[test]
fn a_job_without_a_bound_agrees_with_its_query_on_stored_records_in_any_order() {
    let (seeds, mut report) = (seeds(16, 240), Report::default());
    (seeds.clone()).for_each(|it| report.check_stored(&random::unordered_case(it)));
    report.conclude((seeds.count() >= 99).then_some([0, 90, 0, 0, 0, 0, 65]));
}

/// A random job of either grammar. Most statements declare their tables.
pub fn generated_declaration(seed: u64) -> String {
    let case = match seed % 2 {
        0 => random::case(seed / 2),
        _ => sharded::case_with_stages(seed / 2).1,
    };
    let tables = case.tables.get(Random(!seed).below(2) as usize);
    let tables = tables.map_or(String::new(), |it| it.replace('\n', " "));
    (case.declaration).replace("sql: \"", &format!("sql: \"{tables}"))
}

fn seeds(quick: u64, full: u64) -> Range<u64> {
    test_scale::seeds("SPELLINGS", quick, full)
}

/// The jobs of the files that `CASES` selects, or else a sample. The flag says that these are all.
fn queries(quick: usize) -> (Vec<Query>, bool) {
    match env::var("CASES") {
        Ok(filter) => (cases::queries(&filter), false),
        Err(_) => (
            test_scale::sample(quick, cases::queries("")),
            test_scale::is_full(),
        ),
    }
}

/// True under `tests/long.sh --all`, and if the seeds are chosen.
fn is_full_run() -> bool {
    let names = ["SPELLINGS_SEED", "SPELLINGS_SEEDS"];
    test_scale::is_full() || names.iter().any(|name| env::var_os(name).is_some())
}

/// The checks of a run whose operators another run has checked.
fn repeated(checks: Checks) -> Checks {
    if is_full_run() { checks } else { Checks::None }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Spelling {
    /// With the mark of a job that an earlier release has planned.
    LegacyPlanner,
    /// The same text, on a backlog against on live records.
    Backlog,
    /// The statement for the fields of YAML. The spellings below begin with it.
    Sql,
    /// With `WITH a AS (SELECT * FROM a)` for each source.
    BehindWith,
    /// As `SELECT * FROM (query)`.
    Subquery,
    DeclaredTables,
    /// Against the job of the same statement.
    AdHoc,
}

const SPELLINGS: [Spelling; 7] = [
    Spelling::LegacyPlanner,
    Spelling::Backlog,
    Spelling::Sql,
    Spelling::BehindWith,
    Spelling::Subquery,
    Spelling::DeclaredTables,
    Spelling::AdHoc,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Aspect {
    /// The spelling is refused, or panics.
    Refusal,
    Rows,
    /// The rows with their keys, and their columns in order. It is compared if the rows agree.
    Keys,
    /// The partitions, timestamps and bytes of the results. It is compared if the keys agree.
    Records,
    Late,
    Unreadable,
    LeftOutByWhere,
    Warnings,
    Growth,
}

#[derive(Clone)]
struct Case {
    name: String,
    declaration: String,
    /// The statement for the declaration's fields, if it is given.
    sql: Option<String>,
    records: Vec<Sent>,
    /// The number of partitions of each source topic.
    partitions: i32,
    /// Alternative declarations of the topics.
    tables: Vec<String>,
    /// True if records may be further out of order than the job expects.
    has_out_of_order_events: bool,
    is_random: bool,
}

/// Two runs that disagree. The second one is in another spelling.
struct Difference<'d> {
    case: &'d Case,
    spelling: Spelling,
    aspect: Aspect,
    /// The declaration or the statement of the second run.
    text: &'d str,
    /// The plan of the first run.
    plan: &'d Plan,
    outcomes: [&'d Outcome; 2],
    /// The lines of the aspect that only the first run has, and those that only the second has.
    only: [Vec<String>; 2],
}

/// A text that has run as a job.
struct Job {
    text: String,
    declaration: Declaration,
    plan: Plan,
    live: Outcome,
    backlog: Outcome,
}

#[derive(Default)]
struct Report {
    cases: usize,
    /// The cases that are about what the legacy planner gets wrong or lacks.
    corrections: BTreeSet<usize>,
    /// The cases whose rows were compared in each spelling, without an excuse for a difference.
    compared: BTreeMap<Spelling, BTreeSet<usize>>,
    excused: BTreeMap<&'static str, usize>,
    /// One for each case, spelling and aspect.
    failures: BTreeMap<(usize, Spelling, Aspect), String>,
}

impl Report {
    fn check(&mut self, case: &Case) {
        self.cases += 1;
        self.corrections
            .extend(is_correction(case).then_some(self.cases));
        let written = match Job::run(&case.declaration, case, Checks::State(0)) {
            Ok(written) => written,
            Err(error) => {
                let key = (self.cases, Spelling::Backlog, Aspect::Refusal);
                let message = format!("{} does not run: {error}\n{}", case.name, case.declaration);
                self.failures.insert(key, message);
                return;
            }
        };
        let outcomes = [&written.live, &written.backlog];
        self.compare(
            case,
            Spelling::Backlog,
            &written.plan,
            &written.text,
            outcomes,
        );
        let legacy = stored::marked(&case.declaration);
        self.respell(case, Spelling::LegacyPlanner, &written, &legacy);

        let Some(statement) = Statement::of(&written.declaration, case.sql.as_deref()) else {
            return;
        };
        let first = match written.declaration.sql {
            Some(_) => Some(written),
            None => self.respell(case, Spelling::Sql, &written, &statement.declaration()),
        };
        let Some(first) = first else { return };
        self.check_ad_hoc(case, &first, &statement.sql);
        let declared = case.tables.iter().map(|it| statement.with_tables(it));
        let mut others = Vec::from_iter(declared.map(|it| (Spelling::DeclaredTables, it)));
        others.push((
            Spelling::BehindWith,
            statement.behind_with(&first.plan.source_topics()),
        ));
        others.push((Spelling::Subquery, statement.as_subquery()));
        for (at, (spelling, other)) in others.into_iter().enumerate() {
            if let Some(other) = other
                && let Some(job) = self.respell(case, spelling, &first, &other.declaration())
                && (at == 0 || spelling == Spelling::Subquery)
            {
                self.check_ad_hoc(case, &job, &other.sql);
            }
        }
    }

    /// Compares the job on its backlog with and without a time scan, and then with the ad hoc
    /// query.
    fn check_stored(&mut self, case: &Case) {
        self.cases += 1;
        let written = Job::on_backlog(&case.declaration, case, Checks::State(0)).unwrap();
        let checks = repeated(Checks::State(0));
        let scanned = runs::as_job(&written.plan, case, Arrival::TimeScanned, checks);
        let (text, outcomes) = (&written.text, [&written.backlog, &scanned]);
        assert!(written.plan.holds_history(), "{text}");
        assert!(
            !outcomes.iter().any(|it| it.has_out_of_order_events),
            "{}",
            case.name
        );
        let case = &Case {
            has_out_of_order_events: false,
            ..case.clone()
        };
        self.compare(case, Spelling::Backlog, &written.plan, text, outcomes);
        let Some(statement) = Statement::of(&written.declaration, case.sql.as_deref()) else {
            return;
        };
        let job = match written.declaration.sql {
            Some(_) => Ok(written),
            None => Job::on_backlog(&statement.declaration(), case, checks),
        };
        if let Ok(job) = job {
            self.check_ad_hoc(case, &job, &statement.sql);
        }
    }

    fn respell(&mut self, case: &Case, spelling: Spelling, first: &Job, text: &str) -> Option<Job> {
        let checks = match spelling {
            // The legacy planner has its own operators, so their state is always checked.
            Spelling::LegacyPlanner => Checks::State(0),
            _ => repeated(Checks::State(0)),
        };
        let other = Job::run(text, case, checks);
        let other = other.map_err(|error| self.refused(case, spelling, first, text, error));
        let other = other.ok()?;
        for outcomes in [[&first.live, &other.live], [&first.backlog, &other.backlog]] {
            self.compare(case, spelling, &first.plan, text, outcomes);
        }
        Some(other)
    }

    fn check_ad_hoc(&mut self, case: &Case, job: &Job, sql: &str) {
        let outcome = without_panic(|| {
            let query = AdHoc::parse(sql).map_err(|error| error.to_string())?;
            let declaration = query.declaration(&Settings::default()).map_err(first)?;
            let plan = Plan::compile(&declaration).map_err(first)?;
            // The fields beside a statement have no ad hoc spelling.
            let has_same_sources = reading(&plan) == reading(&job.plan);
            has_same_sources
                .then(|| runs::ad_hoc(&query, plan, case))
                .transpose()
        });
        match outcome {
            Ok(None) => {}
            Ok(Some(it)) => {
                self.compare(case, Spelling::AdHoc, &job.plan, sql, [&job.backlog, &it])
            }
            Err(error) => self.refused(case, Spelling::AdHoc, job, sql, error),
        }
    }

    fn refused(&mut self, case: &Case, spelling: Spelling, first: &Job, text: &str, error: String) {
        // Any other refusal counts against the legacy planner's share.
        if spelling == Spelling::LegacyPlanner && error.contains("state of the legacy planner") {
            self.corrections.insert(self.cases);
        }
        self.is_excused(&Difference {
            case,
            spelling,
            aspect: Aspect::Refusal,
            text,
            plan: &first.plan,
            outcomes: [&first.backlog; 2],
            only: [Vec::new(), vec![error]],
        });
    }

    fn compare(
        &mut self,
        case: &Case,
        spelling: Spelling,
        plan: &Plan,
        text: &str,
        outcomes: [&Outcome; 2],
    ) {
        let (mut have_same_rows, mut counts) = (true, true);
        for &aspect in spelling.aspects() {
            let [one, other] = [0, 1].map(|side| aspect.lines(spelling, outcomes, side));
            let is_of_rows = matches!(aspect, Aspect::Rows | Aspect::Keys | Aspect::Records);
            if one == other || is_of_rows && !have_same_rows {
                continue;
            }
            have_same_rows &= !is_of_rows;
            let is_excused = self.is_excused(&Difference {
                case,
                spelling,
                aspect,
                text,
                plan,
                outcomes,
                only: [without(&one, &other), without(&other, &one)],
            });
            counts &= !(is_excused && aspect == Aspect::Rows);
        }
        let compared = self.compared.entry(spelling).or_default();
        let counts = counts && !(spelling == Spelling::LegacyPlanner && is_correction(case));
        compared.extend(counts.then_some(self.cases));
    }

    /// Notes a failure if not.
    fn is_excused(&mut self, difference: &Difference<'_>) -> bool {
        if let Some(reason) = differences::reason_for(difference) {
            *self.excused.entry(reason).or_default() += 1;
            return true;
        }
        let (case, text) = (difference.case, difference.text);
        let (spelling, aspect) = (difference.spelling, difference.aspect);
        let mut message = format!("{spelling:?} differs in {aspect:?}: {}\n", case.name);
        message.extend([case.declaration.trim_end(), "\n~~\n", text.trim_end(), "\n"]);
        for (sign, lines) in ["-", "+"].iter().zip(&difference.only) {
            message.extend(lines.iter().take(6).map(|line| format!("{sign} {line}\n")));
        }
        if env::var("SPELLINGS_SEED").is_ok() {
            message += &format!("in {} partitions:\n", case.partitions);
            for record in &case.records {
                let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or(b"-"));
                message += &format!("{} {value}\n", record.topic);
            }
        }
        let key = (self.cases, spelling, aspect);
        self.failures.entry(key).or_insert(message);
        false
    }

    /// `shares` has, for each of [`SPELLINGS`], the least percentage of cases that it must compare.
    fn conclude(self, shares: Option<[usize; 7]>) {
        let mut failures = Vec::from_iter(self.failures.into_values());
        for (at, spelling) in SPELLINGS.iter().enumerate() {
            let count = self.compared.get(spelling).map_or(0, BTreeSet::len);
            let cases = match spelling {
                Spelling::LegacyPlanner => self.cases - self.corrections.len(),
                _ => self.cases,
            };
            let line = format!("{spelling:?} has compared {count} of {cases} cases");
            println!("{line}");
            let is_too_few = shares.is_some_and(|shares| count * 100 < shares[at] * cases);
            failures.extend(is_too_few.then(|| format!("only {line}\n")));
        }
        for (reason, count) in self.excused {
            println!("{count:5} times: {reason}");
        }
        assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    }
}

fn is_correction(case: &Case) -> bool {
    let files = [
        "/change_events.txt",
        "/counters.txt",
        "/epochs.txt",
        "/names.txt",
        "/qualifiers.txt",
    ];
    files.iter().any(|file| case.name.contains(file))
}

impl Job {
    fn run(text: &str, case: &Case, checks: Checks) -> Result<Job, String> {
        let mut job = Job::on_backlog(text, case, checks)?;
        job.live = without_panic(|| Ok(runs::as_job(&job.plan, case, Arrival::Live, checks)))?;
        if case.is_random {
            let warnings = state_warnings(&job.declaration).into_iter();
            // Its subject is the field or the clause.
            let kept = warnings.map(|it| it.reason.rsplit("keeps").next().unwrap().to_owned());
            job.live.growth = kept.collect();
        }
        Ok(job)
    }

    /// The job's live outcome stays empty.
    fn on_backlog(text: &str, case: &Case, checks: Checks) -> Result<Job, String> {
        without_panic(|| {
            let mut declarations = stored::parse_all(text, "t.yaml").map_err(first)?;
            let declaration = declarations.remove(0);
            let plan = Plan::compile(&declaration).map_err(first)?;
            Ok(Job {
                text: text.to_owned(),
                live: Outcome::default(),
                backlog: runs::as_job(&plan, case, Arrival::Backlog, checks),
                declaration,
                plan,
            })
        })
    }
}

impl Spelling {
    fn aspects(self) -> &'static [Aspect] {
        use Aspect::{Growth, Keys, Late, LeftOutByWhere, Records, Rows, Unreadable, Warnings};
        match self {
            Spelling::LegacyPlanner => &[Rows, Keys, Records, Late, Unreadable, Warnings, Growth],
            Spelling::Backlog => &[Rows, Keys, Late, Unreadable, LeftOutByWhere, Warnings],
            Spelling::Sql | Spelling::BehindWith => &[
                Rows,
                Keys,
                Late,
                Unreadable,
                LeftOutByWhere,
                Warnings,
                Growth,
            ],
            Spelling::Subquery | Spelling::DeclaredTables => {
                &[Rows, Late, Unreadable, LeftOutByWhere, Warnings]
            }
            Spelling::AdHoc => &[Rows, Late, Unreadable, Warnings],
        }
    }
}

impl Aspect {
    /// This aspect of one of two outcomes, as sorted lines.
    fn lines(self, spelling: Spelling, outcomes: [&Outcome; 2], side: usize) -> Vec<String> {
        let (own, rows) = (outcomes[side], outcomes[side].rows.iter());
        let mut lines = match self {
            Aspect::Refusal => Vec::new(),
            Aspect::Rows => rows
                .map(|it| values(it, spelling, outcomes[1 - side]))
                .collect(),
            Aspect::Keys => rows
                .map(|it| format!("{} {}", it.key, text(&it.cells)))
                .collect(),
            Aspect::Records => rows.map(|it| format!("{} {}", it.key, it.record)).collect(),
            Aspect::Growth => own.growth.clone(),
            Aspect::Late => own.late.clone(),
            Aspect::Unreadable => vec![own.unreadable.to_string()],
            Aspect::LeftOutByWhere => vec![own.left_out_by_where.to_string()],
            Aspect::Warnings => own.warnings.iter().map(gist).collect(),
        };
        lines.sort();
        lines
    }
}

/// A warning without the text of expressions, and without counts that include revisions.
fn gist(warning: &Warning) -> String {
    let summary = match warning.kind {
        WarningKind::AllLeftOutByHaving | WarningKind::NothingJoined => "",
        WarningKind::AllLeftOutByWhere if warning.summary.contains(" row") => "in merge",
        WarningKind::FailedResults => "in merge",
        // The rest names the setting, as the spelling has it.
        WarningKind::BadValues => warning.summary.split(" by ").next().unwrap(),
        WarningKind::NumbersAsTexts => warning.summary.rsplit('`').next().unwrap(),
        _ => &warning.summary,
    };
    let examples = warning.text.split("in recent records").nth(1);
    let example = examples.and_then(|text| text.split('\'').nth(1));
    let word = example.filter(|it| it.chars().all(char::is_alphabetic));
    format!("{:?}: {summary} {}", warning.kind, word.unwrap_or(""))
}

/// The columns of a row in the order of their names, as far as the spelling keeps them.
fn values(row: &Row, spelling: Spelling, other: &Outcome) -> String {
    let mut cells = row.cells.clone();
    let others = other.rows.iter().flat_map(|it| &it.cells);
    let other_names = BTreeSet::from_iter(others.map(|(name, _)| name));
    match spelling {
        // A job adds the columns of its key to those that its outermost aggregation selects.
        Spelling::Subquery | Spelling::AdHoc if !other.rows.is_empty() => {
            let is_added = |name: &String| {
                name.starts_with("window_") || row.key.contains(&format!("\"{name}\":"))
            };
            cells.retain(|(name, _)| other_names.contains(name) || !is_added(name));
            // Ad hoc queries name the columns that have no name in their own way.
            let unnamed = cells.iter_mut().filter(|it| !other_names.contains(&it.0));
            for (at, (name, _)) in unnamed.enumerate().filter(|_| spelling == Spelling::AdHoc) {
                *name = format!("unnamed {at}");
            }
        }
        // A declared column is NULL where the field is missing, and its type spells its times.
        Spelling::DeclaredTables => {
            cells.retain(|(_, value)| value != "null");
            for (_, value) in cells.iter_mut().filter(|it| it.1.starts_with('"')) {
                let time = read_timestamp(value.trim_matches('"'));
                *value = time.map_or(value.clone(), |time| format!("time {time}"));
            }
        }
        _ => {}
    }
    cells.sort();
    text(&cells)
}

fn text(cells: &[(String, String)]) -> String {
    let cells = cells.iter().map(|(name, value)| format!("{name}: {value}"));
    format!("{{{}}}", Vec::from_iter(cells).join(", "))
}

/// The lines that are left if each of `others` takes one away.
fn without(lines: &[String], others: &[String]) -> Vec<String> {
    let mut left = lines.to_vec();
    for other in others {
        left.iter()
            .position(|it| it == other)
            .map(|at| left.remove(at));
    }
    left
}

/// The settings by which a plan reads its topics.
fn reading(plan: &Plan) -> Vec<String> {
    let inputs = plan.inputs().into_iter().map(|(it, time)| {
        let format = (&it.format, &it.key_format, &it.unnest, it.bad_values);
        let is_changelog = plan.reads_as_changelog(&it.topic);
        let time = time.map(|time| time.text());
        format!("{} {format:?} {is_changelog} {time:?}", it.topic)
    });
    inputs.collect()
}

fn first(errors: Vec<impl ToString>) -> String {
    errors.first().map(ToString::to_string).unwrap_or_default()
}

fn without_panic<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(differences::PANIC.to_owned()))
}
