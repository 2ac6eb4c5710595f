//! A job with a layout gives the results, late records and dead letters of a single partition.

use std::env;

use super::random::{self, Random};
use super::runs::{self, Arrival, Outcome};
use super::{Case, without, without_panic};
use crate::compiled::plan::Plan;
use crate::compiled::tree::Kind;
use crate::query::declaration::Declaration;
use crate::tests::cases::queries;

/// Queries over the topics of `random.rs`, each after the number of partitions of its stages with a
/// parallelism of 3 and two derived partitions. `~` adds a field to the declaration.
const FORMS: &str = r#"
3 2: SELECT id, k FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k, x ORDER BY PROCTIME()) = 1
3: SELECT id, k FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1
3 2: SELECT id, «call» OVER (PARTITION BY k ORDER BY t «frame») AS s FROM a
3 2: SELECT id, LAG(id) OVER (PARTITION BY MOD(id, 4) ORDER BY t) AS s FROM a WHERE «condition»
3: SELECT k, COUNT(*) AS n FROM a GROUP BY k
3: SELECT k, COUNT(*) AS n FROM a GROUP BY k ~ forget_after: 1h
3 3: SELECT a.x, SUM(r.rate) AS s FROM a «left» JOIN r FOR SYSTEM_TIME AS OF a.t ON a.k = r.key GROUP BY a.x
3 3: SELECT a.k, SUM(r.rate) AS s FROM a «left» JOIN r FOR SYSTEM_TIME AS OF a.t ON a.x = r.rate GROUP BY a.k
3 2: SELECT a.id, r.rate FROM a «left» JOIN r FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = r.k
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
1: SELECT * FROM (SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY x ORDER BY PROCTIME()) = 1) QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1
3 3 2: SELECT x, COUNT(*) AS n FROM a GROUP BY x UNION ALL SELECT 99 AS x, n FROM («total») UNION ALL SELECT n AS x, COUNT(*) AS n FROM (SELECT k, COUNT(*) AS n FROM b GROUP BY k) GROUP BY n
3 3: SELECT e, COUNT(*) AS n FROM a CROSS JOIN UNNEST(ARRAY[id, x]) AS l (e) GROUP BY e
3 1: SELECT v.id, b.id AS r FROM a v JOIN b ON v.k = b.k AND «between» ORDER BY v.t, v.id, b.id
"#;

const UPSERTS: &str = "CREATE TABLE upserts (id INT PRIMARY KEY NOT ENFORCED, k STRING, x INT) \
                       WITH ('connector' = 'upsert-kafka', 'topic' = 'c');";

#[test]
fn the_jobs_of_the_cases_agree_in_any_number_of_partitions() {
    let filter = env::var("CASES").unwrap_or_default();
    let mut report = Report::default();
    for (seed, query) in (0..).zip(queries(&filter)) {
        let case = Case {
            name: query.name,
            declaration: query.declaration,
            records: query.records,
            partitions: 1,
            ..random::case(0)
        };
        report.check(&case, seed);
    }
    report.conclude(if filter.is_empty() { 50 } else { 0 });
}

#[test]
fn random_jobs_agree_in_any_number_of_partitions() {
    let mut report = Report::default();
    seeds(80).for_each(|seed| report.check(&random::case(seed), seed));
    report.conclude(if seeds(80).count() > 1 { 60 } else { 0 });
}

#[test]
fn operators_with_keys_are_sharded_and_agree_with_one_partition() {
    let (mut report, forms) = (Report::default(), Vec::from_iter(FORMS.trim().lines()));
    for seed in seeds(2 * forms.len() as u64) {
        let (stages, form) = forms[seed as usize % forms.len()].split_once(": ").unwrap();
        let (form, fields) = form.split_once(" ~ ").unwrap_or((form, ""));
        let tables = if form.contains("upserts") {
            UPSERTS
        } else {
            ""
        };
        let case = random::case_of(&format!("{tables}{form}"), fields, seed);
        let layout = plan(&case).map(|plan| plan.layout_for(3, false, 2).unwrap());
        let found = layout.map(|it| Vec::from_iter(it.stages.iter().map(i32::to_string)).join(" "));
        if found.as_deref() != Ok(stages) {
            (report.failures).push(format!("{found:?} for {stages}: {form}\n"));
        }
        if found.is_ok() {
            report.check(&case, seed);
        }
    }
    report.conclude(0);
}

fn seeds(count: u64) -> std::ops::Range<u64> {
    let number = |name| env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    match number("SPELLINGS_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SPELLINGS_SEEDS").unwrap_or(count),
    }
}

fn plan(case: &Case) -> Result<Plan, String> {
    let job = Declaration::parse_all(&case.declaration, "t.yaml").map_err(super::first)?;
    let mut plan = Plan::compile(&job[0]).map_err(super::first)?;
    (plan.late_topic, plan.dead_letter_topic) = (Some("l".into()), Some("d".into()));
    Ok(plan)
}

#[derive(Default)]
struct Report {
    stateful: usize,
    sharded: usize,
    failures: Vec<String>,
}

impl Report {
    fn check(&mut self, case: &Case, seed: u64) {
        let (plan, mut random) = (plan(case).unwrap(), Random(!seed));
        let mut is_sharded = false;
        for arrival in [Arrival::Live, Arrival::Backlog, Arrival::Quiet] {
            let (parallelism, is_declared) = (2 + random.below(3) as i32, random.below(3) == 0);
            let Some(layout) = plan.layout_for(parallelism, is_declared, 2) else {
                return;
            };
            if layout.stages == [1] {
                continue;
            }
            is_sharded = true;
            let run = |layout| {
                let plan = plan.with_layout(layout).unwrap();
                without_panic(|| Ok(lines(&plan, runs::in_stages(&plan, case, arrival, seed))))
            };
            let single = plan.layout_for(1, false, 2).unwrap();
            assert_eq!(single.stages, [1]);
            let (expected, found) = match (run(&single), run(&layout)) {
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

    fn conclude(self, least_percentage: usize) {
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
