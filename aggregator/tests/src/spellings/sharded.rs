//! A job with a layout gives the results, late records and dead letters of a single partition.

use std::ops::Range;

use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::Kind;

use super::random::{self, Random};
use super::runs::{self, Arrival, Checks, Outcome};
use super::{Case, is_full_run, queries, repeated, seeds, without, without_panic};
use crate::stored;

/// Queries over the topics of `random.rs`, each after the number of partitions of its stages with a
/// parallelism of 3 and two derived partitions. `~` adds a field to the declaration.
const FORMS: &str = r#"
3 2: SELECT id, k FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k, x ORDER BY PROCTIME()) = 1
3: SELECT id, k FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1
3 2: SELECT id, «call» OVER (PARTITION BY k ORDER BY t «frame») AS s FROM a
3 2: SELECT id, LAG(id) OVER (PARTITION BY MOD(id, 4) ORDER BY t) AS s FROM a WHERE «condition»
3 2: SELECT id, LEAD(x, 2) OVER (PARTITION BY k ORDER BY t) AS s FROM a ~ forget_after: 10s
3 2: SELECT id, MEDIAN(x) OVER (PARTITION BY k ORDER BY t ROWS BETWEEN 4 PRECEDING AND 1 PRECEDING) AS s FROM a
3: SELECT k, COUNT(*) AS n FROM a GROUP BY k
3: SELECT k, COUNT(*) AS n FROM a GROUP BY k ~ forget_after: 1h
3 3: SELECT a.x, SUM(r.rate) AS s FROM a «left» JOIN r FOR SYSTEM_TIME AS OF a.t ON a.k = r.key GROUP BY a.x
3 3: SELECT a.k, SUM(r.rate) AS s FROM a «left» JOIN r FOR SYSTEM_TIME AS OF a.t ON a.x = r.rate GROUP BY a.k
2: SELECT a.id, r.rate FROM a «left» JOIN r FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = r.k
3 2: SELECT v.x, COUNT(*) AS n FROM a v «left» JOIN b ON v.k = b.k AND «between» GROUP BY v.x, TUMBLE(v.t, INTERVAL '10' SECOND)
3 2: SELECT v.x, COUNT(*) AS n FROM a v JOIN b ON v.k = b.k AND «between» GROUP BY v.x, HOP(v.t, INTERVAL '5' SECOND, INTERVAL '15' SECOND) ~ allowed_lateness: 3s
3 3: SELECT b.x, COUNT(*) AS n, MAX(a.id) AS m FROM a «outer» JOIN b ON a.k = b.k GROUP BY b.x ~ «emit»
3 3: SELECT n, COUNT(*) AS m FROM (SELECT x, COUNT(*) AS n FROM a GROUP BY x) GROUP BY n ~ «emit»
3 1: SELECT x, n FROM (SELECT x, COUNT(*) AS n FROM a GROUP BY x) QUALIFY «ranking»() OVER (ORDER BY n DESC, x) <= 3
3 1: SELECT a.id, b.id AS r FROM a JOIN b ON a.k = b.k QUALIFY «ranking»() OVER (ORDER BY a.id + b.id DESC, a.id) <= 3
3 3 2: SELECT x, COUNT(*) AS n FROM «tumble» GROUP BY «bounds», x QUALIFY «ranking»() OVER (PARTITION BY «bounds» ORDER BY COUNT(*) DESC, x) <= 2 ~ «lateness»
3 3 2: SELECT l.id, b.id AS r FROM upserts l «outer» JOIN b ON l.k = b.k
3 3: SELECT k, COUNT(*) AS n, MAX(x) AS m FROM upserts GROUP BY k
3 3 3: SELECT e.x, COUNT(*) AS n FROM a JOIN b ON a.k = b.k JOIN a e ON b.x = e.id GROUP BY e.x
3 3 2: SELECT v.id, r.rate FROM (SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY x ORDER BY PROCTIME()) = 1) v JOIN r FOR SYSTEM_TIME AS OF v.t ON v.k = r.key
3 3 2: SELECT id, SUM(x) OVER (PARTITION BY k ORDER BY t) AS s FROM (SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY x ORDER BY PROCTIME()) = 1)
3 3 3: SELECT r.rate, COUNT(*) AS n, SUM(q.rate) AS s FROM a JOIN r FOR SYSTEM_TIME AS OF PROCTIME() AS r ON a.k = r.key «left» JOIN r FOR SYSTEM_TIME AS OF PROCTIME() AS q ON a.x = q.rate GROUP BY r.rate
3 3 2: SELECT v.id, r.rate FROM (SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY x ORDER BY PROCTIME()) = 1) v JOIN r FOR SYSTEM_TIME AS OF PROCTIME() AS r ON v.k = r.key
3 3 2: SELECT * FROM (SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY x ORDER BY PROCTIME()) = 1) QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1
3 3 2: SELECT x, COUNT(*) AS n FROM a GROUP BY x UNION ALL SELECT 99 AS x, n FROM («total») UNION ALL SELECT n AS x, COUNT(*) AS n FROM (SELECT k, COUNT(*) AS n FROM b GROUP BY k) GROUP BY n
3 2: SELECT id, LEAD(x) OVER (PARTITION BY k ORDER BY t) AS s FROM a
3 3: SELECT k, x, COUNT(*) AS n FROM a GROUP BY ROLLUP (k, x)
3 3 2: SELECT id, SUM(x) OVER (PARTITION BY k ORDER BY x) AS s FROM upserts
3 2: SELECT k, x, LAG(COUNT(*)) OVER (PARTITION BY k ORDER BY x) AS s FROM a GROUP BY k, x ~ «emit»
3 3 2: SELECT x, RANK() OVER (PARTITION BY «bounds» ORDER BY COUNT(*)) AS r FROM «tumble» GROUP BY «bounds», x ~ «lateness»
3: SELECT k, x FROM a EXCEPT ALL SELECT k, x FROM b
3 3: SELECT x FROM upserts INTERSECT ALL SELECT x FROM b
3 1: SELECT a.id, b.id AS r FROM a JOIN b ON a.k = b.k LIMIT 4 OFFSET 1
3 1 3: SELECT n, COUNT(id) AS m FROM (VALUES 1, 2, 99) v (n) LEFT JOIN a ON n = x GROUP BY n
3 2: SELECT id, (SELECT «call» FROM b WHERE b.k = a.k) AS n FROM a
3 2: SELECT a.id, b.id AS r FROM a ASOF JOIN b ON a.k = b.k AND a.t >= b.t
3 3: SELECT e, COUNT(*) AS n FROM a CROSS JOIN UNNEST(ARRAY[id, x]) AS l (e) GROUP BY e
3 1: SELECT v.id, b.id AS r FROM a v JOIN b ON v.k = b.k AND «between» ORDER BY v.t, v.id, b.id
3 3 2: SELECT id, LAG(id) OVER (PARTITION BY k ORDER BY PROCTIME()) AS s FROM «firsts»
3 1: SELECT id, LAG(id) OVER (ORDER BY PROCTIME()) AS s FROM «firsts»
3 3 2: SELECT id, LAG(s) OVER (PARTITION BY x ORDER BY PROCTIME()) AS p FROM (SELECT id, x, LAG(id) OVER (PARTITION BY k ORDER BY t) AS s FROM a) ~ «lateness»
3 3 2: SELECT k, COUNT(*) AS n FROM «firsts» GROUP BY k, SESSION(t, INTERVAL '4' SECOND) ~ «lateness»
3 3 2: SELECT v.x, COUNT(*) AS n FROM a v «left» JOIN b ON v.k = b.k AND «between» GROUP BY v.x, SESSION(v.t, INTERVAL '5' SECOND)
3 3 2: SELECT r.rate, SUM(v.x) AS n FROM a v «left» JOIN r FOR SYSTEM_TIME AS OF v.t ON v.k = r.key GROUP BY r.rate, SESSION(v.t, INTERVAL '9' SECOND)
3 3 2: SELECT v.id, b.id AS r FROM a v «outer» JOIN b ON v.k = b.k AND «between» QUALIFY ROW_NUMBER() OVER (PARTITION BY v.x ORDER BY PROCTIME()) = 1
3 3: SELECT v.x, b.id AS r FROM a v JOIN b ON v.k = b.k QUALIFY ROW_NUMBER() OVER (PARTITION BY v.x ORDER BY PROCTIME() DESC) = 1
3 3 3 2: SELECT v.id, b.id AS r, LAG(b.id) OVER (PARTITION BY b.x ORDER BY PROCTIME()) AS p FROM «firsts» v JOIN b ON v.k = b.k
3 3 3 2: SELECT v.id, e.id AS r, LAG(b.id) OVER (PARTITION BY e.k ORDER BY PROCTIME()) AS p FROM a v JOIN b ON v.k = b.k JOIN a e ON b.x = e.x
3 3 2: SELECT v.id, LAG(b.id) OVER (PARTITION BY b.x ORDER BY v.t) AS p FROM a v JOIN b ON v.k = b.k AND «between»
3 3: SELECT v.x, LAST_VALUE(b.id) AS l, LISTAGG(CAST(b.id AS STRING)) AS s FROM a v JOIN b ON v.k = b.k AND «between» GROUP BY v.x
3 3: SELECT k, LAST_VALUE(id) AS l, APPROX_TOP_K(x, 2) AS s FROM upserts GROUP BY k
3 3 2: SELECT k, APPROX_TOP_K(x, 2) AS s FROM «firsts» GROUP BY k, TUMBLE(t, INTERVAL '20' SECOND)
3 3 2: SELECT n, k, LAG(k) OVER (PARTITION BY n ORDER BY PROCTIME()) AS p FROM (SELECT k, COUNT(*) AS n FROM «tumble» GROUP BY «bounds», k)
3 3 2: SELECT id, e, LAG(e) OVER (PARTITION BY k ORDER BY PROCTIME()) AS p FROM «firsts» CROSS JOIN UNNEST(ARRAY[id, 50, x]) AS l (e)
3 3: «keyed» SELECT x, id FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k, MOD(id, 2) ORDER BY «order») = 1 ~ forget_after: «ttl»
3 3: «keyed» SELECT COUNT(*), MAX(id) FROM a GROUP BY k, MOD(id, 2) ~ forget_after: 1h
3 3: «keyed» SELECT b.x, a.id FROM a JOIN b ON a.k = b.k QUALIFY ROW_NUMBER() OVER (PARTITION BY a.k ORDER BY a.id + b.id DESC, a.id) <= 2 ~ forget_after: 1h
3 3: «keyed» SELECT x, id FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY «order») <= 2
3 3 2: WITH d AS (SELECT v.x, COUNT(*) AS n FROM a v JOIN b ON v.k = b.k GROUP BY v.x) SELECT a.id, d.n FROM a «left» JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON a.x = d.x
3 2: SELECT * FROM b UNION ALL SELECT * FROM «firsts»
3 2: «keyed» SELECT COUNT(*), MAX(id) FROM «tumble» GROUP BY «bounds», k «having_sql» ~ allowed_lateness: 3s
3 3 2: SELECT a.id, LAG(a.id) OVER (PARTITION BY q.rate ORDER BY PROCTIME()) AS p FROM a JOIN r FOR SYSTEM_TIME AS OF a.t ON a.k = r.key JOIN r FOR SYSTEM_TIME AS OF a.t AS q ON r.rate = q.rate
3 3 3 2: WITH d AS (SELECT v.id, v.x, r.rate FROM «firsts» v JOIN r FOR SYSTEM_TIME AS OF PROCTIME() AS r ON v.k = r.key) SELECT b.id, d.rate FROM b «left» JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON b.x = d.x
3 1: SELECT id, x FROM a ORDER BY x DESC LIMIT 5
3 1: SELECT id, k FROM a WHERE «condition» LIMIT 3 OFFSET 2
3 1: SELECT id, x FROM a QUALIFY «ranking»() OVER (ORDER BY MOD(id, 7), x DESC) <= 3
3 1: SELECT id, x FROM a QUALIFY «ranking»() OVER (ORDER BY x) <= 3 ~ forget_after: «ttl»
3 1: SELECT id, x FROM a ORDER BY x LIMIT 2 ~ forget_after: 3s
3 1: SELECT id, k FROM a QUALIFY ROW_NUMBER() OVER (ORDER BY t DESC) = 1
3 1: SELECT id, e FROM a CROSS JOIN UNNEST(ARRAY[id, x, x]) AS l (e) ORDER BY e LIMIT 6
3 1: SELECT * FROM (SELECT id, x FROM a UNION ALL SELECT id, x + 1 FROM b) ORDER BY x LIMIT 4
3 1 3: SELECT k, COUNT(*) AS n FROM (SELECT * FROM a ORDER BY x DESC LIMIT 9) GROUP BY k
3 1 3 2: SELECT v.id, b.id AS r FROM (SELECT * FROM a ORDER BY x LIMIT 3) v JOIN b ON v.k = b.k
3 1: SELECT id, x FROM upserts ORDER BY x, id LIMIT 3
1: SELECT id FROM a QUALIFY ROW_NUMBER() OVER (ORDER BY PROCTIME() DESC) <= 2
"#;

const UPSERTS: &str = "CREATE TABLE upserts (id INT PRIMARY KEY NOT ENFORCED, k STRING, x INT) \
                       WITH ('connector' = 'upsert-kafka', 'topic' = 'c');";

const ARRIVALS: [Arrival; 3] = [Arrival::Live, Arrival::Backlog, Arrival::Quiet];

#[test]
fn the_jobs_of_the_cases_agree_in_any_number_of_partitions() {
    let (queries, are_all) = queries(24);
    let (mut report, base) = (Report::of_many(), random::case(0));
    for (seed, query) in (0..).zip(queries) {
        let case = Case {
            name: query.name,
            declaration: query.declaration,
            records: query.records,
            partitions: 1,
            ..base.clone()
        };
        report.check(&case, seed);
    }
    report.conclude(if are_all { 50 } else { 0 });
}

#[test]
fn random_jobs_agree_in_any_number_of_partitions() {
    let mut report = Report::default();
    seeds(8, 80).for_each(|seed| report.check(&random::case(seed), seed));
    report.conclude(if seeds(8, 80).count() >= 80 { 60 } else { 0 });
}

#[test]
fn operators_with_keys_are_sharded_and_agree_with_one_partition() {
    let mut report = Report::default();
    for seed in seeds_of_forms(FORMS.trim().lines().count()) {
        let (stages, case) = case_with_stages(seed);
        let layout = plan(&case).map(|plan| plan.layout_for(3, false, 2).unwrap());
        let found = layout.map(|it| Vec::from_iter(it.stages.iter().map(i32::to_string)).join(" "));
        if found.as_deref() != Ok(stages) {
            (report.failures).push(format!("{found:?} for {stages}: {}\n", case.declaration));
        }
        if found.is_ok() {
            report.check(&case, seed);
        }
    }
    report.conclude(0);
}

/// A case of one of the [`FORMS`], after the partitions of its stages.
pub(super) fn case_with_stages(seed: u64) -> (&'static str, Case) {
    let forms = Vec::from_iter(FORMS.trim().lines());
    let (stages, form) = forms[seed as usize % forms.len()].split_once(": ").unwrap();
    let (form, fields) = form.split_once(" ~ ").unwrap_or((form, ""));
    let tables = if form.contains("upserts") {
        UPSERTS
    } else {
        ""
    };
    (
        stages,
        random::case_of(&format!("{tables}{form}"), fields, seed),
    )
}

/// A full run has two seeds for each of so many forms.
pub(super) fn seeds_of_forms(count: usize) -> Range<u64> {
    seeds(count.div_ceil(12) as u64, 2 * count as u64)
}

pub(super) fn plan(case: &Case) -> Result<Plan, String> {
    let job = stored::parse_all(&case.declaration, "t.yaml").map_err(super::first)?;
    let mut plan = Plan::compile(&job[0]).map_err(super::first)?;
    (plan.late_topic, plan.dead_letter_topic) = (Some("l".into()), Some("d".into()));
    Ok(plan)
}

#[derive(Default)]
pub(super) struct Report {
    /// True if the cases take turns at the [`ARRIVALS`]. Otherwise each has all.
    has_one_arrival: bool,
    stateful: usize,
    sharded: usize,
    failures: Vec<String>,
}

impl Report {
    /// For many similar cases: each has one arrival, unless the run is full.
    pub fn of_many() -> Report {
        Report {
            has_one_arrival: !is_full_run(),
            ..Report::default()
        }
    }

    fn check(&mut self, case: &Case, seed: u64) {
        self.check_plan(plan(case).unwrap(), case, seed);
    }

    pub fn check_plan(&mut self, plan: Plan, case: &Case, seed: u64) {
        let (mut random, mut is_sharded) = (Random(!seed), false);
        // The seed itself would give all cases of a form the same arrival.
        let turn = Random(seed).below(ARRIVALS.len() as i64) as usize;
        for arrival in ARRIVALS {
            let (parallelism, is_declared) = (2 + random.below(3) as i32, random.below(3) == 0);
            let Some(layout) = plan.layout_for(parallelism, is_declared, 2) else {
                return;
            };
            if layout.stages == [1] {
                continue;
            }
            is_sharded = true;
            if self.has_one_arrival && arrival != ARRIVALS[turn] {
                continue;
            }
            let run = |layout, checks| {
                let plan = plan.with_layout(layout).unwrap();
                without_panic(|| Ok(lines(&plan, runs::as_job(&plan, case, arrival, checks))))
            };
            let single = plan.layout_for(1, false, 2).unwrap();
            assert_eq!(single.stages, [1]);
            let checks = Checks::State(seed);
            let (expected, found) = match (run(&single, repeated(checks)), run(&layout, checks)) {
                (Ok(expected), Ok(found)) if expected == found => continue,
                (Ok(expected), Ok(found)) => (expected, found),
                (one, other) => (
                    one.unwrap_or_else(|it| vec![it]),
                    Vec::from_iter(other.err()),
                ),
            };
            let (name, text) = (&case.name, &case.declaration);
            let mut message = format!("{name} differs, {arrival:?} in {layout:?}\n{text}");
            for (sign, own, other) in [('-', &expected, &found), ('+', &found, &expected)] {
                let only = without(own, other).into_iter().take(5);
                message.extend(only.map(|line| format!("{sign} {line}\n")));
            }
            self.failures.push(message);
            break;
        }
        self.stateful += 1;
        self.sharded += usize::from(is_sharded);
    }

    pub fn conclude(self, least_percentage: usize) {
        let (sharded, stateful) = (self.sharded, self.stateful);
        println!("{sharded} of {stateful} jobs with state are sharded");
        assert!(self.failures.is_empty(), "\n{}", self.failures.join("\n"));
        assert!(100 * sharded >= least_percentage * stateful);
    }
}

/// The results of one key keep their order, unless a join or a union has made them.
fn lines(plan: &Plan, outcome: Outcome) -> Vec<String> {
    let tree = plan.tree.as_ref().unwrap();
    let has_order = tree.inputs.iter().filter(|it| !it.is_table).count() == 1
        && !(tree.nodes.iter()).any(|it| matches!(it.kind, Kind::Aggregate(_) | Kind::Rank(_)));
    let mut rows = Vec::from_iter(outcome.rows.iter().map(|row| {
        // Results without a key may be in any partition.
        let record = &row.record[if row.key == "-" { 5 } else { 0 }..];
        (&row.key, format!("{} {:?} {record}", row.key, row.cells))
    }));
    let order = |(key, line): &(&String, String)| match has_order && *key != "-" {
        true => (*key).clone(),
        false => line.clone(),
    };
    rows.sort_by_key(order);
    let mut rejected = outcome.rejected;
    rejected.sort();
    rows.into_iter().map(|it| it.1).chain(rejected).collect()
}
