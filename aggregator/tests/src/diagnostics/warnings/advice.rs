//! Follows the advice, in each form of a query.

use proptest::prelude::*;
use streamgauge_batch::adhoc::{AdHoc, Settings};
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_diagnostics::late::on_late_records;

use super::*;

const WINDOWS: &str = "SELECT count(*) AS n FROM s GROUP BY TUMBLE(t, INTERVAL '1' MINUTE)";

fn script(sql: &str) -> Plan {
    let jobs = parse_declarations(&format!("topic: t\nsql: |2\n  {sql}\n"), "t").unwrap();
    Plan::compile(&jobs[0]).unwrap()
}

fn query(sql: &str) -> Plan {
    let declaration = AdHoc::parse(sql).unwrap().declaration(&Settings::default());
    Plan::compile(&declaration.unwrap()).unwrap()
}

/// The warnings of a statement, which are the same as a job and as an ad hoc query.
#[track_caller]
fn warned(sql: &str, record: &str) -> String {
    let [of_job, of_query] = [script(sql), query(sql)].map(|plan| {
        let warnings = run(&plan, &[&[record]]).warnings(&plan);
        String::from_iter(warnings.into_iter().map(|it| it.text + "\n"))
    });
    assert_eq!(of_job, of_query);
    of_job
}

#[test]
fn a_misspelt_field_of_an_element_is_named() {
    let record = r#"{"items":[{"price":4,"tags":[{"size":1}],"o":{"k":1}}],"m":{"a":1}}"#;
    let from = "FROM s CROSS JOIN UNNEST(items) AS i";
    for (sql, meant) in [
        (format!("SELECT sum(i.prise) AS n {from}"), "i.price"),
        (format!("SELECT i.o.k {from} WHERE i.prise > 1"), "i.price"),
        (format!("SELECT i.oo.k {from}"), "i.o.k"),
        (format!("SELECT e.prise {from} (e)"), "e.price"),
        (
            format!("SELECT x FROM (SELECT i.Price AS x {from})"),
            "i.price",
        ),
        (
            format!("SELECT g.sise {from} CROSS JOIN UNNEST(i.tags) AS g"),
            "g.size",
        ),
    ] {
        let said = warned(&sql, record);
        assert!(
            said.contains(&format!("did you mean `{meant}`?")),
            "{sql}: {said}"
        );
    }
    let said = warned(&format!("SELECT i.cost {from}"), record);
    assert!(said.contains("the elements have i.o, i.price"), "{said}");
    for fine in [
        format!("SELECT i.price, i.o.k, i.tags[1].size {from}"),
        format!("SELECT price {from} (price)"),
        format!("SELECT a, b {from} (a, b)"),
        "SELECT i.price, n FROM s CROSS JOIN UNNEST(items) WITH ORDINALITY AS u (i, n)".to_owned(),
        "SELECT e.key FROM s CROSS JOIN UNNEST(m) AS e".to_owned(),
    ] {
        assert_eq!(warned(&fine, record), "", "{fine}");
    }
}

#[test]
fn sql_gets_the_unnest_written_out() {
    let record = r#"{"logs":[{"scopes":[{"bytes":3}]}]}"#;
    for (from, clauses, name) in [
        (
            "s",
            " CROSS JOIN UNNEST(logs) AS e1 CROSS JOIN UNNEST(e1.scopes) AS e2",
            "e2.bytes",
        ),
        (
            "s CROSS JOIN UNNEST(logs) AS l",
            " CROSS JOIN UNNEST(l.scopes) AS e2",
            "e2.bytes",
        ),
        ("s, UNNEST(logs) AS l, UNNEST(l.scopes) AS c", "", "c.bytes"),
    ] {
        let said = warned(&format!("SELECT sum(bytes) AS n FROM {from}"), record);
        assert!(
            said.contains(clauses) && said.contains(&format!("write `{name}`")),
            "{said}"
        );
        let plan = script(&format!("SELECT {name} AS n FROM {from}{clauses}"));
        let results = run(&plan, &[&[record]]).outputs.results;
        assert_eq!(results[0].value.as_deref(), Some(&br#"{"n":3}"#[..]));
    }
}

#[test]
fn sql_gets_no_advice_on_yaml() {
    let said = warned("SELECT x-id AS n FROM s", r#"{"x-id":1}"#);
    assert!(
        said.contains("\"x-id\"") && !said.contains("YAML"),
        "{said}"
    );
}

#[test]
fn a_field_with_the_name_of_its_table_is_named_twice() {
    let record = r#"{"log":{"level":"WARN"}}"#;
    for from in ["log", "log l", "s AS log"] {
        let said = warned(&format!("SELECT log.level FROM {from}"), record);
        assert!(said.contains("`log.log.level`"), "{from}: {said}");
        assert_eq!(
            warned(&format!("SELECT log.log.level FROM {from}"), record),
            ""
        );
    }
}

#[test]
fn a_window_bound_in_an_aggregate_is_an_error_unless_it_is_a_field() {
    let check = |argument: &str, records: &[&str]| {
        let plan = script(&WINDOWS.replace("count(*)", argument));
        let outcome = match records {
            [] => run(&plan, &[]),
            records => run(&plan, &[records]),
        };
        outcome.check_window_bounds(&plan)
    };
    let recent = "count_if(t >= window_end - INTERVAL '5' MINUTE)";
    let (plain, with_field) = (r#"{"t":1767268800}"#, r#"{"t":1767268800,"window_end":5}"#);
    for (argument, records) in [
        (recent, &[plain][..]),
        (recent, &[]),
        ("max(window_end)", &[plain]),
    ] {
        let error = check(argument, records).unwrap_err();
        assert!(error.contains("cannot use window bounds"), "{error}");
    }
    assert_eq!(check("max(window_end)", &[plain, with_field]), Ok(()));
    assert_eq!(check("max(window_end)", &[]), Ok(()));
    assert_eq!(check("max(\"window_end\")", &[plain]), Ok(()));
    let said = warned(&WINDOWS.replace("count(*)", recent), plain);
    assert!(said.contains("cannot use window bounds"), "{said}");
}

/// Reads records with these times, in seconds from now, lowest watermark first.
fn run_times(plan: &Plan, partitions: &[Vec<i64>]) -> Outcome {
    let mut unread = Vec::from_iter(0..partitions.len() as i32);
    let mut dry_run = DryRun::new(plan.clone(), &unread, NOW_MS);
    let mut records = Vec::from_iter(partitions.iter().map(|times| (0..).zip(times)));
    while let Some(source) = dry_run.pick(&unread) {
        let Some((offset, seconds)) = records[source as usize].next() else {
            dry_run.end(source).unwrap();
            unread.retain(|other| *other != source);
            continue;
        };
        let value = format!(r#"{{"t":{},"k":1}}"#, NOW_MS + seconds * 1_000);
        let batch = BatchBuilder::new().base_offset(offset);
        let batch = batch.record(NOW_MS, None, Some(value.as_bytes()));
        dry_run.add(source, &batch.build().unwrap()).unwrap();
    }
    dry_run.conclude().unwrap()
}

fn bounded(body: &str, bound: &str) -> Plan {
    let text = format!("topic: t\ntime: {{ field: t, max_out_of_orderness: {bound} }}\n{body}\n");
    compile("t", &text).unwrap()
}

const COUNTS: &str = "from: { topic: s }\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }";

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn the_advised_bound_suffices(
        body in prop::sample::select(vec![
            COUNTS.to_owned(),
            COUNTS.replace("tumbling: 1m", "session: 1m"),
            COUNTS.replace("tumbling: 1m", "hopping: 3m, every: 1m"),
            "sql: SELECT count(*) OVER (PARTITION BY k ORDER BY t) AS n FROM s".to_owned(),
        ]),
        partitions in prop::collection::vec(prop::collection::vec(-900_i64..0, 1..12), 1..4),
    ) {
        let plan = bounded(&body, "1s");
        let outcome = run_times(&plan, &partitions);
        let advice = outcome.on_late_records(&plan);
        prop_assert_eq!(advice.is_some(), !outcome.outputs.late.is_empty());
        if let Some(advice) = advice {
            let (_, rest) = advice.split_once("set time.max_out_of_orderness: ").unwrap();
            let plan = bounded(&body, rest.split(',').next().unwrap());
            prop_assert_eq!(run_times(&plan, &partitions).outputs.late, []);
        }
    }
}

#[test]
fn the_bound_is_spelled_as_the_declaration_has_it() {
    let mut disorder = streamgauge_aggregates::disorder::Disorder::default();
    (disorder.behind_ms, disorder.late_by_ms) = (300_000, 300_000);
    let table = "CREATE TABLE s (t TIMESTAMP(3),WATERMARK FOR t AS t - INTERVAL '1' SECOND);";
    let statement =
        format!("topic: 't'\ntime: {{max_out_of_orderness: '1s'}}\nsql: |2\n  {WINDOWS}\n");
    let clause = "WATERMARK FOR t AS t - INTERVAL '5' MINUTE";
    for (plan, wanted) in [
        (bounded(COUNTS, "1s"), "set time.max_out_of_orderness: 5m,"),
        (bounded(COUNTS, "1s"), "remove that field"),
        (
            bounded(COUNTS, "5m"),
            "The bound now suffices for them. Only a recomputation",
        ),
        (
            compile("t", &statement).unwrap(),
            "--max-out-of-orderness 5m",
        ),
        (
            script(&format!("{table} {WINDOWS}")),
            &format!("write {clause}"),
        ),
        (script(WINDOWS), &format!("CREATE TABLE s ({clause})")),
        (script(WINDOWS), "all stored records in any order"),
    ] {
        let advice = on_late_records(&plan, 2, &disorder).unwrap();
        assert!(advice.starts_with("2 records came too late"), "{advice}");
        assert!(advice.contains(wanted), "{wanted}: {advice}");
        assert!(
            advice.ends_with(": streamgauge job reset t --from earliest"),
            "{advice}"
        );
    }
}

#[test]
fn no_bound_is_advised_for_records_that_an_earlier_release_lost() {
    let unmeasured = streamgauge_aggregates::disorder::Disorder::default();
    for plan in [bounded(COUNTS, "5s"), script(WINDOWS)] {
        let advice = on_late_records(&plan, 583, &unmeasured).unwrap();
        assert!(advice.contains("has not measured"), "{advice}");
        assert!(!advice.contains("To wait for"), "{advice}");
        assert!(advice.ends_with("job reset t --from earliest"), "{advice}");
    }
}
