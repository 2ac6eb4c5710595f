use std::ops::Range;

use serde_json::{Value, json};
use streamgauge_catalog::binding::bound;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_physical_plan::events::source_id;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};

use super::*;

const NOW_MS: i64 = 1_800_000_000_000;
const EVER: Range<i64> = i64::MIN..i64::MAX;
const OPTIONS: RunOptions = RunOptions {
    watermarks: Watermarks::Held,
    rows_max: usize::MAX,
    memory_bytes_max: 64 << 20,
};
const MINUTES: &str =
    "SELECT count(*) FROM orders GROUP BY TUMBLE(_timestamp, INTERVAL '1' MINUTE)";

/// A query over one partition, whose log has a batch for each record.
struct Rig {
    run: Run,
    /// The seconds before [`NOW_MS`] of each record, and its value.
    log: Vec<(i64, Value)>,
}

impl Rig {
    fn new(sql: &str, log: Vec<(i64, Value)>, period: Range<i64>, options: RunOptions) -> Rig {
        let query = match options.watermarks {
            Watermarks::Held => AdHoc::parse(sql).unwrap(),
            _ => AdHoc::parse_in(sql, &super::Environment::following()).unwrap(),
        };
        let plan = Plan::compile(&query.declaration(&Settings::default()).unwrap()).unwrap();
        let scans = (0..plan.inputs().len()).map(|input| PartitionScan {
            source: source_id(input, 0),
            offsets: 0..log.len() as i64,
            period: period.clone(),
            last_ms: i64::MAX,
        });
        let scans = scans.collect();
        let run = Run::new(&query, plan, scans, options, NOW_MS);
        Rig { run, log }
    }

    fn read(&mut self) -> (Step, Vec<String>) {
        self.try_read().unwrap()
    }

    /// Works until the query ends or has nothing to fetch. A fetch has two records.
    fn try_read(&mut self) -> Result<(Step, Vec<String>), String> {
        let mut rows = Vec::new();
        loop {
            let step = self.run.work(NOW_MS, &|| false)?;
            let mut wanted = self.run.wanted(1);
            wanted.retain(|(_, offset)| *offset < self.log.len() as i64);
            if matches!(step, Step::Done | Step::MemoryFull) {
                self.run.finish(NOW_MS, &|| false)?;
                wanted.clear();
            }
            rows.extend(self.run.take_rows().into_iter().map(|row| row.json));
            if wanted.is_empty() && step != Step::HasRows {
                return Ok((step, rows));
            }
            for (source, from) in wanted {
                let records = (0..).zip(&self.log).skip(from as usize).take(2);
                let batches = Vec::from_iter(records.map(|(offset, (age, value))| {
                    let value = serde_json::to_vec_pretty(value).unwrap();
                    let batch = BatchBuilder::new().base_offset(offset);
                    let batch = batch.record(NOW_MS - age * 1000, None, Some(&value));
                    let batch = batch.build().unwrap();
                    (BatchHeader::parse(&batch).unwrap(), batch)
                }));
                let next = from + batches.len() as i64;
                self.run.push(source, batches, next);
            }
        }
    }
}

/// The last record is two minutes out of order.
fn orders() -> Vec<(i64, Value)> {
    vec![
        (170, json!({ "shop": "b", "amount": 5 })),
        (110, json!({ "shop": "a", "amount": 2.5 })),
        (50, json!({ "shop": "c" })),
        (40, json!({ "shop": "a", "amount": 10 })),
        (160, json!({ "shop": "b", "amount": 1 })),
    ]
}

/// The rows and the summaries of the warnings of a query over these records.
pub fn answer(sql: &str, records: &[Value]) -> (Vec<String>, Vec<String>) {
    let log = records.iter().map(|record| (0, record.clone()));
    let mut rig = Rig::new(sql, log.collect(), EVER, OPTIONS);
    let (_, rows) = rig.read();
    assert_eq!(rig.run.tally().unreadable.keys().next(), None, "{sql}");
    let warnings = rig.run.warnings().into_iter();
    (rows, warnings.map(|it| it.summary).collect())
}

fn check(sql: &str, expected: &str) {
    let (step, rows) = Rig::new(sql, orders(), EVER, OPTIONS).read();
    assert_eq!(
        (step, rows.join(" ").replace('"', "")),
        (Step::Done, expected.to_owned()),
        "{sql}"
    );
}

#[test]
fn results_are_named_selected_sorted_and_cut() {
    for (sql, expected) in [
        (
            "SELECT * FROM orders LIMIT 2;",
            "{shop:b,amount:5} {shop:a,amount:2.5}",
        ),
        (
            "SELECT * FROM orders ORDER BY amount DESC LIMIT 1",
            "{shop:a,amount:10}",
        ),
        (
            "SELECT shop FROM orders ORDER BY -amount NULLS LAST LIMIT 2 OFFSET 3",
            "{shop:b} {shop:c}",
        ),
        (
            "SELECT amount * 2 FROM orders OFFSET 3 ROWS FETCH FIRST 1 ROW ONLY",
            "{amount_2:20}",
        ),
        ("SELECT shop FROM orders LIMIT 0", ""),
        ("SELECT count(*) FROM orders HAVING count(*) < 2", ""),
        (
            "SELECT sum(amount) FROM orders GROUP BY shop ORDER BY sum_amount DESC LIMIT 1",
            "{sum_amount:12.5}",
        ),
        (
            "SELECT DISTINCT shop FROM orders ORDER BY shop DESC",
            "{shop:c} {shop:b} {shop:a}",
        ),
        (
            "SELECT sum(amount), shop FROM orders GROUP BY shop ORDER BY 1 DESC LIMIT 2",
            "{sum_amount:12.5,shop:a} {sum_amount:6,shop:b}",
        ),
        (
            "SELECT count(*) FROM orders GROUP BY shop ORDER BY shop DESC",
            "{count:1} {count:2} {count:2}",
        ),
        (
            "SELECT upper(shop) s, count(*) n FROM orders GROUP BY s ORDER BY n * 2, min(amount)",
            "{s:C,n:1} {s:B,n:2} {s:A,n:2}",
        ),
        (
            "SELECT shop FROM orders GROUP BY 1 HAVING count(*) > 1 ORDER BY 1",
            "{shop:a} {shop:b}",
        ),
        (
            "SELECT count(*), max(amount) FROM orders WHERE shop = 'x'",
            "{count:0,max_amount:null}",
        ),
        (
            "WITH o AS (SELECT shop FROM orders) SELECT shop FROM o UNION SELECT 'd' FROM o ORDER BY 1 DESC LIMIT 2",
            "{shop:d} {shop:c}",
        ),
        (
            "SELECT l.amount, r.amount FROM orders l JOIN orders r ON l.shop = r.shop WHERE l.amount < r.amount ORDER BY 2",
            "{amount:1,amount_2:5} {amount:2.5,amount_2:10}",
        ),
        (
            "CREATE TABLE t (amount INT) WITH ('topic' = 'orders'); SELECT sum(amount) FROM t",
            "{sum_amount:18}",
        ),
        (
            "INSERT INTO big SELECT shop FROM orders WHERE amount > 5",
            "{shop:a}",
        ),
    ] {
        check(sql, expected);
    }
}

#[test]
fn a_total_over_no_rows_has_its_row_wherever_it_stands() {
    let none = "SELECT count(*) AS n, sum(amount) AS s FROM orders WHERE shop = 'x'";
    let (all, row) = ("SELECT count(*) AS n FROM orders", "{n:0,s:null}");
    for (sql, expected) in [
        (format!("SELECT * FROM ({none})"), row),
        (format!("WITH e AS ({none}) SELECT n, s FROM e"), row),
        (format!("CREATE VIEW e AS {none}; SELECT n, s FROM e"), row),
        (none.replace("SELECT", "SELECT DISTINCT"), row),
        (format!("{none} HAVING count(*) = 0"), row),
        (format!("SELECT * FROM ({none} HAVING count(*) > 0)"), ""),
        (
            format!("SELECT count(*) AS totals FROM ({none})"),
            "{totals:1}",
        ),
        (
            format!("SELECT e.n, a.n AS m FROM ({none}) e, ({all}) a"),
            "{n:0,m:5}",
        ),
        (
            format!("SELECT n FROM ({none}) UNION ALL {all} ORDER BY 1"),
            "{n:0} {n:5}",
        ),
        (
            format!("{all} WHERE amount - 1 IN (SELECT n FROM ({none}))"),
            "{n:1}",
        ),
        (
            format!("{all} WHERE EXISTS (SELECT * FROM ({none}))"),
            "{n:5}",
        ),
        (format!("SELECT * FROM ({none} GROUP BY shop)"), ""),
    ] {
        check(&sql, expected);
    }
    for sql in [all.to_owned(), format!("SELECT * FROM ({all})")] {
        let (_, rows) = Rig::new(&sql, Vec::new(), EVER, OPTIONS).read();
        assert_eq!(rows, [r#"{"n":0}"#], "{sql}");
    }
}

#[test]
fn stored_records_are_late_only_by_the_rules_of_a_job() {
    let sql = format!("{MINUTES} ORDER BY 1 LIMIT 1");
    check(
        &sql,
        "{window_start:2027-01-15T07:58:00.000Z,window_end:2027-01-15T07:59:00.000Z,count:1}",
    );
    let bounded = format!(
        "CREATE TABLE orders (t TIMESTAMP_LTZ(3) METADATA FROM 'timestamp', WATERMARK FOR t AS t) \
         WITH ('scan.watermark.emit.strategy' = 'on-event'); {}",
        MINUTES.replace("_timestamp", "t")
    );
    for (sql, watermarks, late) in [
        (&*bounded, Watermarks::Held, 0),
        (&*bounded, Watermarks::OfJob, 1),
        (MINUTES, Watermarks::Held, 0),
        (MINUTES, Watermarks::OfJob, 0),
    ] {
        let mut rig = Rig::new(
            sql,
            orders(),
            EVER,
            RunOptions {
                watermarks,
                ..OPTIONS
            },
        );
        rig.read();
        assert_eq!((rig.run.tally().records, rig.run.tally().late), (5, late));
    }
}

#[test]
fn a_sort_key_that_no_row_has_is_reported() {
    let sql = "SELECT * FROM orders UNION ALL SELECT * FROM orders ORDER BY amount, nope";
    let mut rig = Rig::new(sql, orders(), EVER, OPTIONS);
    rig.read();
    let warnings = rig.run.warnings();
    assert!(
        matches!(&warnings[..], [only] if only.text.contains("`nope`")),
        "{warnings:?}"
    );
}

/// The rows of a query that follows these records and is then ended, and its unreadable kinds.
fn followed(sql: &str, log: Vec<(i64, Value)>) -> Result<(Vec<String>, usize), String> {
    let options = RunOptions {
        watermarks: Watermarks::Following,
        ..OPTIONS
    };
    let mut rig = Rig::new(sql, log, EVER, options);
    let (_, mut rows) = rig.try_read()?;
    rig.run.finish(NOW_MS, &|| false)?;
    rows.extend(rig.run.take_rows().into_iter().map(|row| row.json));
    Ok((rows, rig.run.tally().unreadable.len()))
}

#[test]
fn an_order_that_takes_only_times_refuses_other_values() {
    for sql in [
        "SELECT sum(amount) OVER (ORDER BY amount) FROM orders",
        "SELECT amount FROM (SELECT amount FROM orders ORDER BY amount)",
        "CREATE TABLE orders (amount STRING); SELECT lag(amount) OVER (ORDER BY amount) FROM orders",
    ] {
        let error = followed(sql, orders()).unwrap_err();
        assert!(
            error.starts_with("ORDER BY amount takes only a time")
                && error.ends_with(crate::remedy::remedy(error.split(';').next().unwrap()))
                && error.contains("or by _timestamp"),
            "{error}"
        );
    }
    let times = [json!(NOW_MS - 2), json!("never"), json!(NOW_MS - 1)];
    let log = Vec::from_iter(times.map(|t| (0, json!({ "t": t }))));
    let (rows, unreadable) = followed("SELECT count(*) OVER (ORDER BY t) FROM e", log).unwrap();
    assert_eq!((rows.len(), unreadable), (2, 1));
}

#[test]
fn records_that_where_leaves_out_need_no_time() {
    let values = [json!({ "t": NOW_MS, "k": 1 }), json!({}), json!({})];
    let read = |sql| {
        let log = Vec::from_iter(values.clone().map(|value| (0, value)));
        followed(sql, log)
    };
    let rows = read("SELECT count(*) OVER (ORDER BY t) AS n FROM e WHERE k = 1");
    assert_eq!(rows.unwrap().0, [r#"{"n":1}"#]);
    assert!(read("SELECT count(*) OVER (ORDER BY k) AS n FROM e WHERE k = 1").is_err());
}

#[test]
fn a_subquery_fails_if_its_records_lack_an_unqualified_name() {
    // Every topic of the rig has the same records.
    let read = |condition: &str| {
        let sql = format!("SELECT shop FROM orders WHERE amount = 10 AND {condition}");
        Rig::new(&sql, orders(), EVER, OPTIONS).try_read()
    };
    for condition in [
        "EXISTS (SELECT 1 FROM calls WHERE amount = v * 10)",
        "EXISTS (SELECT 1 FROM calls WHERE v > 1)",
        "NOT EXISTS (SELECT 1 FROM (SELECT * FROM calls) WHERE v > 1)",
        "EXISTS (SELECT 1 FROM calls c WHERE c.shop = orders.shop AND v > 1)",
        "amount IN (SELECT v FROM calls)",
        "amount > (SELECT MIN(amount + v) FROM calls)",
        "shop IN (SELECT shop FROM a WHERE EXISTS (SELECT 1 FROM calls WHERE v > 1))",
    ] {
        let error = read(condition).expect_err(condition);
        assert!(
            error.starts_with("no record of 'calls' has `v`; a subquery"),
            "{error}"
        );
    }
    for condition in [
        "EXISTS (SELECT 1 FROM calls WHERE amount = amount)",
        "NOT EXISTS (SELECT 1 FROM calls WHERE calls.v > 1)",
        "NOT EXISTS (SELECT 1 FROM orders WHERE v > 1)",
    ] {
        assert_eq!(
            read(condition).unwrap().1,
            [r#"{"shop":"a"}"#],
            "{condition}"
        );
    }
}

#[test]
fn a_join_of_stored_records_needs_no_bound_on_time() {
    let sql = "SELECT l.amount FROM orders l JOIN orders r ON l.shop = r.shop";
    let declaration = AdHoc::parse(sql).unwrap().declaration(&Settings::default());
    let mut rig = Rig::new(sql, orders(), EVER, OPTIONS);
    assert_eq!(rig.read().1.len(), 9);
    assert!(declaration.unwrap().warnings.is_empty() && rig.run.warnings().is_empty());
}

#[test]
fn limit_ends_the_reading() {
    let mut rig = Rig::new("SELECT shop FROM orders LIMIT 1", orders(), EVER, OPTIONS);
    assert_eq!(rig.read().1.len(), 1);
    assert_eq!(rig.run.tally().records, 2);
}

#[test]
fn a_period_has_the_records_that_follow_later_ones() {
    let count = |log| {
        let period = NOW_MS - 165_000..NOW_MS - 100_000;
        let mut rig = Rig::new("SELECT count(*) FROM orders", log, period, OPTIONS);
        rig.read().1.concat()
    };
    assert_eq!(count(orders()), r#"{"count":2}"#);
    let later = vec![(0, json!({})); 20_000];
    assert_eq!(
        count([orders(), later, orders()].concat()),
        r#"{"count":4}"#
    );
}

#[test]
fn memory_is_bounded_unless_a_limit_keeps_few_rows() {
    let log = Vec::from_iter((0..2_000).map(|id| (0, json!({ "id": id }))));
    let options = RunOptions {
        memory_bytes_max: 20_000,
        ..OPTIONS
    };
    let read = |sql| Rig::new(sql, log.clone(), EVER, options).read();
    assert_eq!(read("SELECT id FROM t ORDER BY id").0, Step::MemoryFull);
    assert_eq!(read("SELECT DISTINCT id FROM t").0, Step::MemoryFull);
    let top = vec![r#"{"id":1999}"#.to_owned()];
    assert_eq!(
        read("SELECT id FROM t ORDER BY id DESC LIMIT 1"),
        (Step::Done, top)
    );
}

#[test]
fn a_following_query_gives_changed_and_deleted_rows() {
    let options = RunOptions {
        watermarks: Watermarks::Following,
        ..OPTIONS
    };
    let follow = |sql: &str| {
        let mut rig = Rig::new(sql, orders(), EVER, options);
        let before = rig.read().1.len();
        rig.log.push((30, json!({ "shop": "c", "amount": 20 })));
        (before, rig.read().1.join(" ").replace('"', ""))
    };
    let (before, changed) = follow(MINUTES);
    assert!(
        before == 3 && changed.ends_with("08:00:00.000Z,count:3}"),
        "{before} {changed}"
    );
    let rare = "SELECT shop, count(*) FROM orders GROUP BY shop HAVING count(*) < 2";
    assert_eq!(follow(rare), (1, "{shop:c,_deleted:true}".to_owned()));
    assert_eq!(
        follow(&format!("{rare} ORDER BY 1")),
        (1, "{_deleted:true}".to_owned())
    );
    let top = "SELECT shop FROM orders GROUP BY shop ORDER BY sum(amount) DESC LIMIT 2";
    assert_eq!(follow(top), (2, "{shop:c} {shop:a}".to_owned()));
}

#[test]
fn errors_have_their_place_in_the_statement_as_written() {
    for (sql, place, reason) in [
        (
            "SELECT count(*), sum(amount),\r\n  nope(x) FROM t",
            (2, 3),
            "nope",
        ),
        ("SELECT a FROM t\nORDER BY 2", (2, 10), "no column 2"),
        ("SELECT a FROM t\nORDER BY a, nope(b)", (2, 13), "nope"),
        (
            "SELECT DISTINCT a FROM t ORDER BY b",
            (1, 35),
            "only selected columns",
        ),
        ("SELECT * FROM t ORDER BY 1", (1, 26), "no positions"),
        ("SELECT a FROM t LIMIT -1", (1, 23), "whole number"),
        ("SELECT a FROM t LIMIT 1 LIMIT 2", (1, 25), "LIMIT"),
        ("LIMIT 1", (1, 1), "LIMIT"),
    ] {
        let declared = AdHoc::parse(sql).map_err(|error| vec![error]);
        let errors = declared
            .and_then(|it| it.declaration(&Settings::default()))
            .unwrap_err();
        let error = &errors[0];
        assert_eq!((error.line, error.column), place, "{sql}: {error}");
        assert!(error.reason.contains(reason), "{sql}: {error}");
    }
}

#[test]
fn a_saved_query_keeps_its_lines_and_a_top_n() {
    let settings = Settings {
        job: Some("top".to_owned()),
        ..Settings::default()
    };
    let saved = |tail: &str| {
        let query = AdHoc::parse(&format!(
            "SELECT shop, sum(amount)\n  FROM orders GROUP BY 1{tail}"
        ));
        let query = query.unwrap();
        (
            query.declaration(&settings).unwrap().text,
            query.dropped_clauses(),
        )
    };
    let text = "topic: top\nsql: |\n  SELECT shop, sum(amount) AS sum_amount\n    FROM orders GROUP BY shop";
    assert_eq!(
        saved(" ORDER BY 2 LIMIT 3"),
        (format!("{text} ORDER BY 2 LIMIT 3\n"), None)
    );
    assert_eq!(
        saved(" ORDER BY 2"),
        (format!("{text}\n"), Some("ORDER BY"))
    );
}

#[test]
fn a_query_keeps_its_plan_when_its_sources_are_bound() {
    let table = "topic: totals\nfrom: { topic: o }\ngroup_by: [shop]\naggregate: { n: count(*) }\n";
    let find = |topic: &str| SourceTopic::of((topic == "totals").then_some(table));
    let query = AdHoc::parse("SELECT shop FROM totals ORDER BY n DESC LIMIT 1").unwrap();
    let settings = Settings {
        formats: vec![("totals".to_owned(), "json".to_owned())],
        ..Settings::default()
    };
    let job = bound(&query.declaration(&settings).unwrap(), None, &find).unwrap();
    let plan = Plan::compile(&job).unwrap();
    assert!(plan.reads_as_changelog("totals"));
    let lines = job.tree.unwrap().root.lines();
    assert_eq!(lines[0], "project shop, order_key_0: n");
    assert!(!lines.concat().contains("top"), "{lines:?}");
}

#[test]
fn an_error_in_a_format_is_not_in_the_statement() {
    for format in ["jsno", "{ csv: ", "{ csv: { nope: 1 } }"] {
        let settings = Settings {
            formats: vec![("t".to_owned(), format.to_owned())],
            ..Settings::default()
        };
        let query = AdHoc::parse("SELECT a FROM t").unwrap();
        let error = query.declaration(&settings).unwrap_err().remove(0);
        assert_eq!((error.line, error.column), (1, 1), "{error}");
        assert!(error.field.starts_with("from.format"), "{error}");
    }
}

#[test]
fn only_conditions_that_must_hold_narrow_the_scan() {
    let bounds = |condition: &str| {
        let query = AdHoc::parse(&format!("SELECT a FROM t WHERE {condition}")).unwrap();
        let plan = Plan::compile(&query.declaration(&Settings::default()).unwrap()).unwrap();
        query.bounds(&plan)
    };
    let narrow = bounds(
        "_partition IN (0, 2, 3) AND 3 > t._partition AND (_offset BETWEEN 5 AND 9 AND a = 1) \
         AND _timestamp >= TIMESTAMP '2027-01-15 08:00:00'",
    );
    assert_eq!(
        [0, 1, 2, 3].map(|it| narrow.has_partition(it)),
        [true, false, true, false]
    );
    assert_eq!((narrow.offsets, narrow.times), (5..=9, NOW_MS..=i64::MAX));
    for condition in [
        "_offset = 1 OR a = 1",
        "NOT _offset < 5",
        "_offset NOT IN (1)",
        "_offset < 5 + a",
        "a._offset = 1",
    ] {
        assert_eq!(bounds(condition), ScanBounds::default(), "{condition}");
    }
}

#[test]
fn fields_are_counted_and_a_time_is_proposed() {
    let fields = |records: &[Value]| {
        let row = |it: &Value| Row {
            json: it.to_string(),
            window_start_ms: None,
        };
        Fields::of(&Vec::from_iter(records.iter().map(row)))
    };
    let found = fields(&[
        json!({ "id": 1_700_000_000, "eventTime": NOW_MS * 1000, "items": [{ "a-b": 1 }, { "a-b": "x" }] }),
        json!({ "id": 1_700_000_001, "eventTime": NOW_MS * 1000, "born": "1990-01-01" }),
    ]);
    assert_eq!(
        json!(found.time),
        json!({ "field": "eventTime", "unit": "us" })
    );
    let last = json!({ "path": "items[1]['a-b']", "types": ["number", "string"], "count": 1, "example": "1" });
    assert_eq!(json!(found.fields.last()), last);
    assert_eq!(fields(&[json!({ "id": 1_700_000_000 })]).time, None);
}

#[test]
fn a_value_that_cannot_be_computed_is_null_and_reported() {
    let sql = "SELECT 6 / n AS q FROM (SELECT shop, count(amount) AS n FROM orders GROUP BY shop)";
    check(&format!("{sql} ORDER BY q"), "{q:null} {q:3} {q:3}");
    let mut rig = Rig::new(sql, orders(), EVER, OPTIONS);
    rig.read();
    let warnings = rig.run.warnings();
    assert!(
        matches!(&warnings[..], [only] if only.text.contains("division by zero")),
        "{warnings:?}"
    );
}
