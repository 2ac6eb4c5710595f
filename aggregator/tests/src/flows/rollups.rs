//! Jobs over the results of other jobs take the latest result of each key.

use std::collections::BTreeMap;

use proptest::prelude::*;
use streamgauge_catalog::check::{SourceTopic, parse, plan_over, source_warnings};
use streamgauge_stream::merge::ResultRecord;

use super::*;

const MINUTE: i64 = 60_000;
const END: i64 = 1_000 * MINUTE;

const MINUTES: &str = "topic: m\nfrom: { topic: sales }\ntime: record\ngroup_by: [shop]\n\
                       aggregate: { n: count(*), total: sum(x) }\n";
const HOURS: &str = "topic: t\nfrom: { topic: m }\ntime: record\ngroup_by: [shop]\n\
                     window: { tumbling: 1h }\naggregate: { total: sum(total) }\n";

fn find(declarations: &[&str]) -> impl Fn(&str) -> SourceTopic {
    move |topic| {
        let is_it = |text: &&&str| text.starts_with(&format!("topic: {topic}\n"));
        SourceTopic::of(declarations.iter().find(is_it).copied())
    }
}

/// Jobs of which each reads the results of the one before.
struct Chain {
    rigs: Vec<Rig>,
    /// All that each job has written.
    logs: Vec<Vec<ResultRecord>>,
}

impl Chain {
    fn new(declarations: &[&str]) -> Chain {
        let rigs = declarations.iter().enumerate().map(|(at, text)| {
            let plan = plan_over(&parse(text).unwrap(), find(declarations)).unwrap();
            let mut rig = Rig::of(plan);
            if at > 0 {
                rig.combiner
                    .set_disorder(0, streamgauge_aggregates::watermark::UNORDERED);
            }
            rig
        });
        Chain {
            rigs: rigs.collect(),
            logs: vec![Vec::new(); declarations.len()],
        }
    }

    fn sell(&mut self, time_ms: i64, shop: &str, x: i64) {
        self.rigs[0].send(0, time_ms, &format!("{{'shop':'{shop}','x':{x}}}"));
        self.pass_on();
    }

    /// Lets the clock report the windows that are over, in all jobs.
    fn pause(&mut self, now_ms: i64) {
        for at in 0..self.rigs.len() {
            let rig = &mut self.rigs[at];
            rig.flush();
            rig.now_ms = rig.now_ms.max(now_ms) + 20_000;
            rig.combiner.caught_up(0, rig.now_ms).unwrap();
            self.pass_on();
        }
    }

    /// Gives each job the new results of the one before, and its promise about those to come.
    fn pass_on(&mut self) {
        let (mut results, mut complete_to) = (Vec::<ResultRecord>::new(), i64::MIN);
        for (rig, log) in self.rigs.iter_mut().zip(&mut self.logs) {
            results.iter().for_each(|result| put(rig, result));
            rig.combiner.advance_watermark(0, complete_to).unwrap();
            rig.flush();
            results = std::mem::take(&mut rig.outputs.results);
            log.extend(results.clone());
            complete_to = rig
                .merger
                .watermark()
                .saturating_sub(rig.plan.allowed_lateness_ms);
        }
    }

    /// Closes all windows, and returns the last job's results as a compacted topic has them.
    fn finish(&mut self) -> Vec<String> {
        self.rigs[0].combiner.advance_watermark(0, END).unwrap();
        self.pass_on();
        for rig in &self.rigs[1..] {
            assert_eq!(rig.outputs.late, []);
            assert_eq!(rig.combiner.counters().bad, BTreeMap::new());
            assert_eq!(rig.merger.state_size().bytes, 0, "state is left");
        }
        texts(self.logs.last().unwrap())
    }
}

#[test]
fn a_rollup_counts_the_steps_between_revised_results() {
    let minutes = format!("{MINUTES}window: {{ tumbling: 1m }}\nallowed_lateness: 2h");
    let hours = HOURS.replace("sum(total)", "increase(total)");
    let mut chain = Chain::new(&[&minutes, &hours]);
    chain.rigs.iter_mut().for_each(|rig| rig.now_ms = END);
    for (minute, x) in [(0, 10), (59, 20), (60, 50), (130, 55), (59, 5), (400, 60)] {
        chain.sell(minute * MINUTE, "a", x);
    }
    chain.rigs[0].combiner.advance_watermark(0, END).unwrap();
    chain.pass_on();
    let results = table(&chain.logs[1]).into_iter();
    let totals = results.map(|it| plain(&it.value).rsplit("total:").next().unwrap().to_owned());
    assert_eq!(Vec::from_iter(totals), ["15}", "25}", "5}", "5}"]);
    chain.rigs[1].advance(5 * END);
    assert_eq!(chain.rigs[1].merger.state_size().bytes, 0);
}

fn put(rig: &mut Rig, result: &ResultRecord) {
    let (key, value) = (result.key.as_deref(), result.value.as_deref());
    rig.add(0, BatchBuilder::new().record(result.timestamp, key, value));
}

/// The last record of each key and timestamp, unless that is a tombstone.
fn table(log: &[ResultRecord]) -> Vec<ResultRecord> {
    let keyed = log
        .iter()
        .map(|result| ((result.timestamp, result.key.clone()), result));
    let last: BTreeMap<_, _> = keyed.collect();
    let shown = last.into_values().filter(|result| result.value.is_some());
    shown.cloned().collect()
}

/// The values of [`table`], without their revisions and with short times.
fn texts(log: &[ResultRecord]) -> Vec<String> {
    let text = |result: ResultRecord| {
        let text = plain(&result.value)
            .replace("1970-01-01T", "")
            .replace(".000Z", "");
        let members = text.trim_matches(['{', '}']).split(',');
        let members: Vec<&str> = members
            .filter(|member| !member.starts_with("revision"))
            .collect();
        members
            .join(" ")
            .replace("window_start:", "")
            .replace(" window_end:", "-")
    };
    table(log).into_iter().map(text).collect()
}

fn minutes(more: &str) -> String {
    format!("{MINUTES}window: {{ tumbling: 1m }}\n{more}")
}

#[test]
fn a_sender_that_pauses_is_summed_once() {
    let mut chain = Chain::new(&[&minutes(""), HOURS]);
    for second in [1, 20, 40] {
        chain.sell(second * 1_000, "a", 10);
        chain.pause(100 * MINUTE);
    }
    assert_eq!(
        chain.logs[0].len(),
        3,
        "the minute was reported three times"
    );
    assert_eq!(chain.finish(), ["00:00:00-01:00:00 shop:a total:30"]);
}

#[test]
fn early_and_late_revisions_count_once() {
    for (more, sales, total) in [
        (
            "allowed_lateness: 5m",
            vec![(1, 10), (70, 50), (30, 20)],
            80,
        ),
        (
            "emit: on_change",
            (0..20).map(|second| (second, 10)).collect(),
            200,
        ),
        (
            "emit: on_change\nkey: group",
            vec![(1, 1), (2, 2), (61, 4), (62, 8)],
            15,
        ),
        (
            "allowed_lateness: 5m\nhaving: total > 50",
            vec![(1, 100), (70, 60), (30, -100)],
            60,
        ),
    ] {
        let mut chain = Chain::new(&[&minutes(more), HOURS]);
        for (second, x) in sales {
            chain.sell(second * 1_000, "a", x);
        }
        assert_eq!(
            chain.finish(),
            [format!("00:00:00-01:00:00 shop:a total:{total}")],
            "{more}"
        );
    }
}

#[test]
fn a_session_that_grows_counts_once() {
    for key in ["window", "group"] {
        let sessions = format!("{MINUTES}window: {{ session: 5m }}\nkey: {key}");
        let hours = HOURS.replace("{ total:", "{ rows: count(*), total:");
        let mut chain = Chain::new(&[&sessions, &hours]);
        chain.sell(2 * MINUTE, "a", 1);
        chain.pause(100 * MINUTE);
        chain.sell(4 * MINUTE, "a", 1);
        chain.pause(100 * MINUTE);
        chain.sell(3 * MINUTE, "a", 1);
        chain.sell(30 * MINUTE, "a", 4);
        assert_eq!(
            chain.finish(),
            ["00:00:00-01:00:00 shop:a rows:2 total:7"],
            "{key}"
        );
    }
}

#[test]
fn a_subquery_that_changes_nothing_leaves_a_rollup_and_a_filter_what_they_are() {
    let sessions = format!("{MINUTES}window: {{ session: 5m }}\nkey: group");
    let filter = "topic: f\nsql: WITH w AS (SELECT * FROM m) SELECT * FROM w WHERE total > 0";
    let hours = "topic: t\nsql: WITH w AS (SELECT * FROM m) SELECT shop, SUM(total) AS total \
                 FROM w GROUP BY shop, TUMBLE(_timestamp, INTERVAL '1' HOUR)";
    let over_filter = hours.replace("FROM m", "FROM f");
    for jobs in [&[&sessions, hours][..], &[&sessions, filter, &over_filter]] {
        let mut chain = Chain::new(jobs);
        for minute in [2, 4, 6] {
            chain.sell(minute * MINUTE, "a", 1);
            chain.pause(100 * MINUTE);
        }
        assert_eq!(chain.finish(), ["00:00:00-01:00:00 shop:a total:3"]);
    }
}

#[test]
fn a_revision_that_moves_a_row_to_another_group_takes_the_first_result_back() {
    let by_size = HOURS.replace("[shop]", "[large: total > 15]");
    let mut chain = Chain::new(&[&minutes(""), &by_size]);
    chain.sell(1_000, "a", 10);
    chain.pause(100 * MINUTE);
    assert_eq!(
        texts(&chain.logs[1]),
        ["00:00:00-01:00:00 large:false total:10"]
    );
    chain.sell(2_000, "a", 10);
    assert_eq!(chain.finish(), ["00:00:00-01:00:00 large:true total:20"]);
}

#[test]
fn the_last_minute_belongs_to_its_hour_by_window_time_and_by_window_start() {
    for field in ["window_time", "window_start"] {
        let hours = HOURS.replace("time: record", &format!("time: {{ field: {field} }}"));
        let mut chain = Chain::new(&[&minutes(""), &hours]);
        chain.sell(0, "a", 10);
        chain.sell(59 * MINUTE, "a", 5);
        assert_eq!(
            chain.finish(),
            ["00:00:00-01:00:00 shop:a total:15"],
            "{field}"
        );
    }
}

#[test]
fn a_filter_takes_back_what_a_revision_fails_and_writes_no_other_tombstones() {
    let small = "topic: t\nfrom: { topic: m }\ntime: record\nwhere: total < 25\nselect: [total]";
    let mut chain = Chain::new(&[&minutes("emit: on_change"), small]);
    for (shop, x) in [
        ("a", 10),
        ("a", 20),
        ("a", 5),
        ("b", 99),
        ("b", 1),
        ("c", 3),
    ] {
        chain.sell(1_000, shop, x);
    }
    let written: Vec<String> = chain.logs[1]
        .iter()
        .map(|result| plain(&result.value))
        .collect();
    assert_eq!(written, ["{total:10}", "-", "{total:3}"]);
    assert_eq!(chain.logs[1][0].key, chain.logs[1][1].key);
    assert_eq!(chain.finish(), ["total:3"]);
}

#[test]
fn a_filter_takes_back_an_old_result_that_a_reset_replaces() {
    let small = "topic: t\nfrom: { topic: m }\ntime: record\nwhere: total < 25\nselect: [total]";
    let mut chain = Chain::new(&[&minutes(""), small]);
    chain.sell(1_000, "a", 10);
    assert_eq!(chain.finish(), ["total:10"]);
    let mut recomputed = chain.logs[0][0].clone();
    recomputed.value = Some(r#"{"total":30}"#.into());
    put(&mut chain.rigs[1], &recomputed);
    assert_eq!(chain.finish(), NOTHING);
}

#[test]
fn a_revision_that_comes_after_the_window_of_another_event_time_is_late() {
    let by_field = HOURS.replace("time: record", "time: { field: at, unit: ms }");
    let mut rig = Rig::of(plan_over(&parse(&by_field).unwrap(), find(&[&minutes("")])).unwrap());
    let at = 30 * 365 * 24 * 60 * MINUTE;
    rig.now_ms = 2 * at;
    let json = |at: i64, total: i64| format!("{{'at':{at},'total':{total}}}");
    rig.put(0, 1, Some("k"), Some(&json(at, 1)));
    rig.put(0, 2, Some("l"), Some(&json(at + 120 * MINUTE, 2)));
    rig.put(0, 1, Some("k"), Some(&json(at, 4)));
    rig.flush();
    assert_eq!(rig.outputs.late.len(), 1);
}

#[test]
fn a_tombstone_removes_an_old_result_that_has_just_joined_an_open_session() {
    let sessions = parse(HOURS.replace("tumbling: 1h", "session: 90s")).unwrap();
    let mut rig = Rig::of(plan_over(&sessions, find(&[&minutes("")])).unwrap());
    rig.now_ms = END;
    for minute in 1..9 {
        rig.put(0, minute * MINUTE, Some("k"), Some("{'total':1}"));
    }
    assert_eq!(rig.advance(8 * MINUTE), NOTHING);
    rig.put(0, 2 * MINUTE, Some("l"), Some("{'total':10}"));
    rig.put(0, 3 * MINUTE, Some("l"), Some("{'total':100}"));
    rig.put(0, 2 * MINUTE, Some("l"), None);
    let results = rig.advance(END);
    assert!(
        matches!(&results[..], [it] if it.contains("total:108")),
        "{results:?}"
    );
    assert_eq!(rig.outputs.late, []);
}

#[test]
fn a_result_for_a_closed_window_is_late_unless_the_source_has_been_reset() {
    for (disorder_ms, late) in [
        (MINUTE, 1),
        (streamgauge_aggregates::watermark::UNORDERED, 0),
    ] {
        let mut rig = Rig::of(plan_over(&parse(HOURS).unwrap(), find(&[&minutes("")])).unwrap());
        rig.combiner.set_disorder(0, disorder_ms);
        rig.advance(END);
        rig.put(0, 1, Some("k"), Some("{'total':1}"));
        assert_eq!(rig.results(), NOTHING);
        assert_eq!(rig.outputs.late.len(), late);
    }
}

#[test]
fn a_rollup_knows_the_newest_result_that_it_has_read_even_if_where_drops_it() {
    let hours = parse(format!("{HOURS}where: total > 1\n")).unwrap();
    let mut rig = Rig::of(plan_over(&hours, find(&[&minutes("")])).unwrap());
    rig.combiner
        .set_disorder(0, streamgauge_aggregates::watermark::UNORDERED);
    assert_eq!(rig.merger.newest_result_ms(), None);
    for (at, total, newest) in [(5, 2, 5), (END, 1, END), (7, 2, END)] {
        rig.put(0, at, Some("k"), Some(&format!("{{'total':{total}}}")));
        rig.flush();
        assert_eq!(rig.merger.newest_result_ms(), Some(newest));
    }
}

#[test]
fn jobs_that_cannot_take_revisions_get_a_warning() {
    let source = minutes("");
    let warnings = |fields: &str, is_compacted: bool| {
        let job = parse(format!("topic: t\ntime: record\n{fields}")).unwrap();
        source_warnings(&job, find(&[&source]), |_| is_compacted).join("\n")
    };
    let sum = "window: { tumbling: 1h }\naggregate: { n: count(*) }";
    let join = "from: { topic: o }\njoin: [{ topic: m, on: o.shop = m.shop, within: 1m }]";
    assert!(warnings(join, false).contains("'m' can be revised, and a join"));
    assert_eq!(warnings("from: { topic: m }\nkey: [shop]", false), "");
    assert!(warnings(&format!("from: {{ topic: o }}\n{sum}"), true).contains("'o' is compacted"));
    let by_clock = parse(HOURS.replace("record", "processing")).unwrap();
    assert!(source_warnings(&by_clock, find(&[&source]), |_| false)[0].contains("by a clock"));
    let by_end = parse(HOURS.replace("record", "{ field: window_end }")).unwrap();
    assert!(source_warnings(&by_end, find(&[&source]), |_| false)[0].contains("window_time"));
    for (fields, is_compacted) in [
        (format!("from: {{ topic: m }}\n{sum}"), true),
        (format!("from: {{ topic: o }}\n{sum}"), false),
        (
            "from: { topic: o }\njoin: [{ table: m, on: o.shop = m.shop }]".to_owned(),
            true,
        ),
    ] {
        assert_eq!(warnings(&fields, is_compacted), "", "{fields}");
    }
}

fn one_of(choices: &'static [&'static str]) -> impl Strategy<Value = &'static str> {
    proptest::sample::select(choices)
}

proptest! {
    #![proptest_config(test_scale::cases(128))]

    /// The oracle is the same job without `Latest`, over the final results of its source.
    #[test]
    fn a_rollup_equals_the_aggregation_of_the_final_results(
        source in one_of(&[
            "window: { tumbling: 1m }",
            "window: { tumbling: 1m }\nhaving: total > 0",
            "window: { hopping: 2m, every: 1m }\nhaving: n <> 2",
            "window: { session: 1m }",
        ]),
        source_emit in one_of(&["on_close", "on_change"]),
        filter in one_of(&["", "where: total <> 3", "where: n < 3\nselect: [shop, n, total]"]),
        window in one_of(&[
            "window: { tumbling: 5m }",
            "window: { tumbling: 5m }\nhaving: rows > 1",
            "window: { hopping: 6m, every: 2m }",
            "window: { hopping: 2m, every: 3m }",
            "window: { cumulative: 6m, every: 2m }",
            "window: { session: 90s }",
        ]),
        emit in one_of(&["on_close", "on_change"]),
        group in one_of(&["shop", "odd: n % 2"]),
        sales in prop::collection::vec((0..150i64, 0..200i64, 0..2usize, -3..6i64, 0..5u8), 1..30),
    ) {
        let source = format!("{MINUTES}{source}\nemit: {source_emit}\nallowed_lateness: 3m");
        let between = format!("topic: f\nfrom: {{ topic: m }}\ntime: record\n{filter}");
        let rollup = format!(
            "topic: t\nfrom: {{ topic: {} }}\ntime: record\nwhere: total <> 1\ngroup_by: [{group}]\n\
             {window}\nemit: {emit}\naggregate: {{ rows: count(*), s: sum(total), lo: min(total), \
             hi: max(n), mean: avg(total), kinds: count(distinct total) }}",
            if filter.is_empty() { "m" } else { "f" },
        );
        let mut chain = match filter {
            "" => Chain::new(&[&source, &rollup]),
            _ => Chain::new(&[&source, &between, &rollup]),
        };
        let mut now_ms = 10 * MINUTE;
        for (step, behind, shop, x, pause) in sales {
            now_ms += step * 500;
            chain.rigs[0].now_ms = chain.rigs[0].now_ms.max(now_ms);
            chain.sell(now_ms - behind * 500, ["a", "b"][shop], x);
            if pause == 0 {
                chain.pause(now_ms + 10 * MINUTE);
            }
        }
        let found = chain.finish();
        let mut expected = table(&chain.logs[0]);
        for declaration in [between.as_str(), &rollup].into_iter().skip(filter.is_empty().into()) {
            let mut oracle = Rig::of(Plan::compile(&parse(declaration).unwrap()).unwrap());
            oracle.now_ms = END;
            oracle.combiner.set_disorder(0, streamgauge_aggregates::watermark::UNORDERED);
            expected.iter().for_each(|result| put(&mut oracle, result));
            oracle.combiner.advance_watermark(0, END).unwrap();
            oracle.flush();
            expected = table(&oracle.outputs.results);
        }
        prop_assert_eq!(found, texts(&expected));
    }
}

#[test]
fn a_rollup_with_empty_windows_reports_zeros_until_it_forgets_the_group() {
    let zeros = format!("{HOURS}empty: zero\nforget_after: 2h");
    let mut chain = Chain::new(&[&minutes("emit: on_change"), &zeros]);
    chain.sell(1_000, "a", 10);
    chain.sell(2_000, "a", 10);
    let totals = [
        "00:00:00-01:00:00",
        "01:00:00-02:00:00",
        "02:00:00-03:00:00",
    ]
    .iter();
    let totals = totals
        .zip([20, 0, 0])
        .map(|(hour, total)| format!("{hour} shop:a total:{total}"));
    assert_eq!(chain.finish(), Vec::from_iter(totals));
}

#[test]
fn a_long_session_of_a_rollup_is_cut_where_that_of_any_job_is() {
    let sessions = HOURS.replace("tumbling: 1h", "session: 90s, max: 4m");
    let mut chain = Chain::new(&[&minutes("emit: on_change"), &sessions]);
    for minute in [2, 3, 4, 5, 6, 7, 8, 20] {
        chain.sell(minute * MINUTE, "a", 1);
        chain.sell(minute * MINUTE, "a", 1);
    }
    assert_eq!(
        chain.finish(),
        [
            "00:02:59.999Z-00:04:00 shop:a total:4",
            "00:04:59.999Z-00:08:00 shop:a total:8",
            "00:08:59.999Z-00:10:29.999Z shop:a total:2",
            "00:20:59.999Z-00:22:29.999Z shop:a total:2",
        ]
    );
}
