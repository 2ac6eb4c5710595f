//! What crosses the exchanges of a job, and what its layout depends on. `spellings/sharded.rs`
//! compares the results of many queries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_aggregates::watermark::END_OF_TIME;
use streamgauge_catalog::check::compile;
use streamgauge_catalog::in_place::{changed_job, obstacle};
use streamgauge_catalog::parallelism::lay_out;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::ResultRecord;

use crate::cluster::Cluster;
use crate::spellings::Random;

const NOW_MS: i64 = 1_000_000;

const JOINED: &str = "FROM a JOIN b ON a.k = b.k AND b._timestamp BETWEEN a._timestamp \
                      AND a._timestamp + INTERVAL '0.02' SECOND";

fn plan(sql: &str, fields: &str) -> Plan {
    let text = format!("topic: t\nsql: {}\n{fields}", serde_json::json!(sql));
    compile("t", &text).unwrap_or_else(|diagnostics| panic!("{diagnostics}\n{text}"))
}

/// An offset, a time, a key and a value.
type Record = (i64, i64, Option<String>, Option<String>);

/// A job with two derived partitions, over topics of one partition each.
struct Job {
    plan: Arc<Plan>,
    combiner: Combiner,
    cluster: Cluster,
    logs: Vec<Vec<Record>>,
}

impl Job {
    fn new(plan: &Plan, parallelism: i32, seed: u64) -> Job {
        let layout = plan.layout_for(parallelism, false, 2).unwrap();
        let plan = Arc::new(plan.with_layout(&layout).unwrap());
        let cluster = Cluster::new(&plan, seed);
        Job {
            combiner: Job::combiner(&plan, &cluster),
            logs: vec![Vec::new(); plan.inputs().len()],
            cluster,
            plan,
        }
    }

    /// A combiner that goes on from what the first stage has.
    fn combiner(plan: &Arc<Plan>, cluster: &Cluster) -> Combiner {
        let (count, inputs) = (plan.layout().unwrap().sources(), plan.inputs().len());
        let config = CombinerConfig::new(count, inputs as i32);
        let mut combiner = Combiner::new(Arc::clone(plan), config);
        for (at, merger) in (0..count).zip(&cluster.mergers) {
            (combiner.set_internal_state(at, merger.offset_ranges(), merger.watermark(), []))
                .unwrap();
        }
        for input in 0..inputs {
            combiner.assign_source(source_id(input, 0), 0, 0, NOW_MS);
        }
        combiner
    }

    fn send(&mut self, input: usize, time: i64, key: Option<&str>, value: Option<String>) {
        let offset = self.logs[input].last().map_or(0, |last| last.0 + 1);
        self.logs[input].push((offset, time, key.map(str::to_owned), value));
        self.read(input, self.logs[input].len() - 1);
    }

    fn read(&mut self, input: usize, first: usize) {
        for (offset, time, key, value) in &self.logs[input][first..] {
            let [key, value] = [key, value].map(|it| it.as_ref().map(String::as_bytes));
            let batch = BatchBuilder::new().base_offset(*offset);
            let batch = batch.record(*time, key, value).build().unwrap();
            let added = self.combiner.add_batch(source_id(input, 0), &batch, NOW_MS);
            assert!(added.unwrap().complete);
        }
    }

    /// Returns the number of batches, of which those that `is_kept` reach their logs.
    fn flush_some(&mut self, mut is_kept: impl FnMut() -> bool) -> usize {
        let batches = self.combiner.flush(NOW_MS);
        let count = batches.len();
        for batch in batches.into_iter().filter(|_| is_kept()) {
            self.cluster.append(batch.internal_partition, batch.records);
        }
        self.cluster.work(false);
        count
    }

    fn flush(&mut self) -> usize {
        self.flush_some(|| true)
    }

    /// Combine fails in the middle of a flush, and another one takes over.
    fn crash(&mut self, random: &mut Random) {
        self.flush_some(|| random.below(2) == 0);
        self.cluster.apply_all();
        self.combiner = Job::combiner(&self.plan, &self.cluster);
        (0..self.logs.len()).for_each(|input| self.read(input, 0));
    }

    /// Sends records of twelve keys and three shops to all inputs, a millisecond apart.
    fn send_orders(&mut self, times: std::ops::Range<i64>) {
        for time in times {
            let (k, shop) = (time * 7 % 12, time % 5 % 3);
            let value = format!(r#"{{"id":{time},"k":{k},"shop":{shop}}}"#);
            (0..self.logs.len())
                .for_each(|input| self.send(input, time, None, Some(value.clone())));
        }
    }

    fn settle(&mut self) -> &[ResultRecord] {
        self.combiner.send_all_ranges();
        self.flush();
        self.cluster.work(true);
        &self.cluster.outputs.results
    }

    fn end(&mut self) -> &[ResultRecord] {
        for input in 0..self.logs.len() {
            (self
                .combiner
                .advance_watermark(source_id(input, 0), END_OF_TIME))
            .unwrap();
        }
        self.settle()
    }

    /// The rows and partials that the last stage has taken.
    fn exchanged(&self) -> u64 {
        let writers = self.plan.layout().unwrap().writers();
        (writers.map(|at| self.cluster.mergers[at as usize].counters().rows)).sum()
    }
}

/// The last value of each key, without its revision.
fn table(results: &[ResultRecord]) -> BTreeMap<String, serde_json::Value> {
    let last = BTreeMap::from_iter(results.iter().map(|it| (&it.key, &it.value)));
    let rows = last.into_iter().filter_map(|(key, value)| {
        let mut value: serde_json::Value = serde_json::from_slice(value.as_ref()?).unwrap();
        value.as_object_mut()?.remove("revision");
        Some((format!("{key:?}"), value))
    });
    rows.collect()
}

#[test]
fn stages_stay_exact_when_combine_fails_in_the_middle_of_a_flush() {
    let windows = "TUMBLE(a._timestamp, INTERVAL '0.01' SECOND)";
    let totals = "(SELECT k, COUNT(*) AS n FROM a GROUP BY k)";
    for sql in [
        format!("SELECT a.shop, COUNT(*) AS n {JOINED} GROUP BY a.shop, {windows}"),
        format!("SELECT a.shop, COUNT(*) AS n {JOINED} GROUP BY a.shop"),
        format!("SELECT k, n FROM {totals} QUALIFY ROW_NUMBER() OVER (ORDER BY n DESC, k) <= 3"),
    ] {
        let (plan, mut expected) = (plan(&sql, ""), None);
        for seed in 0..6 {
            let (mut job, mut random) =
                (Job::new(&plan, 1 + 2 * seed.min(1), 0), Random(seed as u64));
            for start in (0..80).step_by(8) {
                job.send_orders(start..start + 8);
                match random.below(2) {
                    0 if seed > 0 => job.crash(&mut random),
                    _ => _ = job.flush(),
                }
            }
            // Nothing may wait for a further batch.
            let rows = table(job.settle());
            assert!(rows.len() >= 3, "{sql}");
            assert_eq!(*expected.get_or_insert(rows.clone()), rows, "{seed}: {sql}");
        }
    }
}

/// Queries whose every result depends on the order of the rows of other keys.
fn ordered_queries() -> [String; 4] {
    let firsts =
        "(SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1)";
    let timed = "(SELECT id, shop, LAG(id) OVER (PARTITION BY k ORDER BY _timestamp) AS s FROM a)";
    let by_shop = "OVER (PARTITION BY shop ORDER BY PROCTIME())";
    [
        format!("SELECT id, LAG(id) {by_shop} AS p FROM {firsts}"),
        format!("SELECT id, s, LAG(id) {by_shop} AS p FROM {timed}"),
        format!("SELECT id, LAG(id) OVER (ORDER BY PROCTIME()) AS p FROM {firsts}"),
        format!(
            "SELECT shop, COUNT(*) AS n FROM {firsts} \
             GROUP BY shop, SESSION(_timestamp, INTERVAL '0.004' SECOND)"
        ),
    ]
}

/// Sends 200 records that are up to 12 ms out of order, and calls `flush` between them at random.
fn send_disordered(job: &mut Job, records: u64, mut flush: impl FnMut(&mut Job)) {
    let mut random = Random(records);
    for id in 0..200 {
        let (k, shop) = (random.below(300), random.below(3));
        let value = format!(r#"{{"id":{id},"k":{k},"shop":{shop}}}"#);
        job.send(0, 20 + id - random.below(12), None, Some(value));
        if random.below(15) == 0 {
            flush(job);
        }
    }
}

/// Returns the results and the late records of [`send_disordered`].
fn run_disordered(mut job: Job, records: u64, flush: impl FnMut(&mut Job)) -> Vec<String> {
    send_disordered(&mut job, records, flush);
    let results = job.end().iter().map(|it| format!("{:?}", it.value));
    let mut lines = Vec::from_iter(results);
    let late = job.cluster.outputs.late.iter();
    lines.extend(late.map(|it| format!("late {:?} at {}", it.record, it.watermark)));
    lines.sort();
    lines
}

#[test]
fn rows_of_other_keys_have_one_order_among_out_of_order_events_in_large_flushes() {
    for sql in ordered_queries() {
        let mut plan = plan(
            &sql,
            "time: { max_out_of_orderness: 2ms }\nallowed_lateness: 3ms",
        );
        plan.late_topic = Some("late".into());
        for seed in 0..4 {
            let [single, sharded] = [1, 3].map(|parallelism| {
                let job = Job::new(&plan, parallelism, seed);
                assert_eq!(job.plan.layout().unwrap().sources(), parallelism, "{sql}");
                run_disordered(job, seed, |job| _ = job.flush())
            });
            assert!(single.len() > 20, "{sql}");
            assert_eq!(single, sharded, "{seed}: {sql}");
        }
    }
}

#[test]
fn rows_of_other_keys_keep_their_order_when_combine_fails_in_the_middle_of_flushes() {
    for sql in ordered_queries() {
        let plan = plan(&sql, "time: { max_out_of_orderness: 12ms }");
        for seed in 0..4 {
            let single = run_disordered(Job::new(&plan, 1, 0), seed, |job| _ = job.flush());
            let mut random = Random(seed);
            let sharded = run_disordered(Job::new(&plan, 3, seed), seed, |job| {
                match random.below(2) {
                    0 => job.crash(&mut random),
                    _ => _ = job.flush(),
                }
            });
            assert_eq!(single, sharded, "{seed}: {sql}");
        }
    }
}

/// The watermark waits while a flush is incomplete, so an out-of-order event may still find its
/// session open.
#[test]
fn an_out_of_order_event_is_in_one_session_or_late_when_combine_fails_in_the_middle_of_flushes() {
    let sql = ordered_queries()[3].replace(" AS n", " AS n, ARRAY_AGG(id) AS ids");
    let mut plan = plan(&sql, "time: { max_out_of_orderness: 2ms }");
    plan.late_topic = Some("late".into());
    for seed in 0..4 {
        let [single, sharded] = [1, 3].map(|parallelism| {
            let (mut job, mut random) = (Job::new(&plan, parallelism, seed), Random(seed));
            send_disordered(&mut job, seed, |job| match random.below(2) {
                0 if parallelism > 1 => job.crash(&mut random),
                _ => _ = job.flush(),
            });
            let values = job.end().iter().filter_map(|it| it.value.as_deref());
            let mut ids = Vec::new();
            for value in values {
                let session: serde_json::Value = serde_json::from_slice(value).unwrap();
                let own = session["ids"].as_array().unwrap();
                assert_eq!(session["n"], own.len());
                ids.extend(own.iter().map(|id| id.as_i64().unwrap()));
            }
            let late = &job.cluster.outputs.late;
            assert!(!late.is_empty(), "{seed}");
            ids.extend(late.iter().map(|it| it.record.offset));
            ids.sort_unstable();
            ids
        });
        assert!(single.is_sorted_by(|one, next| one < next));
        assert_eq!(single, sharded, "{seed}");
    }
}

#[test]
fn ordered_rows_wait_for_no_further_record_after_combine_has_failed() {
    let plan = plan(&ordered_queries()[0], "");
    for seed in 0..test_scale::count(2, 16) {
        let (mut job, mut random) = (Job::new(&plan, 3, seed), Random(seed));
        job.send_orders(0..6);
        job.flush();
        job.send_orders(6..12);
        for _ in 0..3 {
            job.crash(&mut random);
        }
        assert_eq!(job.settle().len(), 12, "{seed}");
    }
}

#[test]
fn the_latest_row_of_a_declared_key_is_its_result_until_that_is_retracted() {
    let sql = "CREATE TABLE t (shop INT PRIMARY KEY NOT ENFORCED, k INT); INSERT INTO t \
               SELECT shop, k FROM a \
               QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY PROCTIME() DESC) = 1";
    for (fields, parallelism) in [("", 4), ("forget_after: 1s", 1), ("forget_after: 1s", 4)] {
        let mut job = Job::new(&plan(sql, fields), parallelism, 0);
        assert_eq!(job.plan.layout().unwrap().sources(), parallelism);
        let mut move_to = |time: i64, k: i64, shop: i64| {
            job.send(0, time, None, Some(format!(r#"{{"k":{k},"shop":{shop}}}"#)));
            let rows = table(job.settle()).into_values();
            Vec::from_iter(
                rows.filter(|it| it["shop"] == 0)
                    .map(|it| it["k"].to_string()),
            )
        };
        for k in 0..6 {
            assert_eq!(move_to(10 + k, k, 0), [k.to_string()]);
        }
        assert_eq!(move_to(5, 6, 0), ["5"], "an earlier row");
        assert_eq!(move_to(20, 2, 1), ["5"], "a hidden row leaves");
        assert_eq!(move_to(21, 5, 1), ["4"], "the result leaves");
        let moves = (0..7).map(|k| format!(r#"{{"k":{k},"shop":1}}"#));
        moves.rev().for_each(|it| job.send(0, 30, None, Some(it)));
        assert_eq!(table(job.settle()).len(), 1, "all rows leave in one flush");
        if !fields.is_empty() {
            job.send(0, 5_000, None, Some(r#"{"k":9,"shop":1}"#.into()));
            job.settle();
            let groups = job.cluster.mergers.iter().map(|it| it.state_size().groups);
            assert_eq!(groups.sum::<usize>(), 2, "one row, and its key in the sink");
        }
    }
}

#[test]
fn partials_between_stages_survive_a_change_of_their_aggregates() {
    let first = "FROM (SELECT * FROM a QUALIFY ROW_NUMBER() OVER \
                 (PARTITION BY id ORDER BY PROCTIME()) = 1) a";
    let declared = |columns: &str, from: &str, groups: &str| {
        let sql = format!("SELECT {columns} {from} {groups}");
        format!("topic: t\nsql: {}\n", serde_json::json!(sql))
    };
    for (from, groups, added) in [
        (JOINED, "GROUP BY a.shop", "a.id"),
        (JOINED, "", "b.shop"),
        (first, "GROUP BY a.shop", "a.k"),
    ] {
        let old = declared(
            "COUNT(*) AS n, MIN(a.id) AS lo, SUM(a.id) AS s",
            from,
            groups,
        );
        let old = lay_out(&old.as_str().into(), 2, |_| Some(3));
        let columns = format!("SUM(a.id) AS s, COUNT({added}) AS c, COUNT(*) AS n");
        let new = changed_job("t", &old, &declared(&columns, from, groups), 2).unwrap();
        let mut expected = None;
        for seed in 0..8 {
            let mut job = Job::new(
                &compile("t", &old).unwrap(),
                1 + 2 * seed.min(1),
                seed as u64,
            );
            let layout = job.plan.layout().unwrap().clone();
            assert_eq!(layout.stages.len() > 1, seed > 0);
            for start in (0..80).step_by(8) {
                job.send_orders(start..start + 8);
                job.combiner.send_all_ranges();
                job.flush();
                if start == 32 {
                    let plan = compile("t", &new).unwrap().with_layout(&layout);
                    job.plan = Arc::new(plan.unwrap());
                    job.cluster.change_plan(&job.plan);
                    job.combiner = Job::combiner(&job.plan, &job.cluster);
                }
            }
            let rows = table(job.settle());
            for row in rows.values() {
                let [c, n] = ["c", "n"].map(|it| row[it].as_i64().unwrap());
                assert!(0 < c && c < n && row.get("lo").is_none(), "{row}");
            }
            assert_eq!(
                *expected.get_or_insert(rows.clone()),
                rows,
                "{seed}: {new:?}"
            );
        }
    }
    let old = declared("COUNT(*) AS n, MAX(a.id) AS hi", JOINED, "GROUP BY a.shop");
    let bound = lay_out(&old.as_str().into(), 2, |_| Some(3));
    let ordered = old.replace("AS hi", "AS hi, APPROX_TOP_K(a.id, 2) AS x");
    let reason = obstacle("t", &bound, &ordered, 2).unwrap_or_default();
    assert!(reason.contains("the rows between its stages"), "{reason}");
}

#[test]
fn a_layout_that_the_query_no_longer_has_is_refused_with_a_remedy() {
    let sql = format!("SELECT a.shop, COUNT(*) AS n {JOINED} GROUP BY a.shop");
    let layout = plan(&sql, "").layout_for(3, false, 2).unwrap();
    let other = plan("SELECT shop, COUNT(*) AS n FROM a GROUP BY shop", "");
    assert_eq!(
        other.with_layout(&layout).err().unwrap(),
        "the job was started with stages of [3, 3] partitions, but its query now needs [3]; \
         reset the job"
    );
    let old = lay_out(&format!("topic: t\nsql: {sql}\n").into(), 2, |_| Some(3));
    let new = format!("topic: t\nsql: {sql}\nforget_after: 1h\n");
    assert_eq!(obstacle("t", &old, &new, 2), None);
    // No change in place alters a layout, so this one is as if another planner had chosen it.
    let mut other = old.clone();
    other.bindings.layout.as_mut().unwrap().stages.push(2);
    let reason = obstacle("t", &other, &new, 2);
    assert_eq!(
        reason,
        Some("the new query needs other stages"),
        "{other:?}"
    );
}

#[test]
fn an_idle_job_sends_nothing() {
    let sql = format!("SELECT a.shop, COUNT(*) AS n {JOINED} GROUP BY a.shop");
    let mut job = Job::new(&plan(&sql, ""), 4, 0);
    job.send_orders(0..1);
    assert_eq!(job.flush(), 4, "each sender has a barrier to send");
    assert_eq!(job.settle().len(), 1);
    for later_ms in [1, 2_000, 60_000] {
        assert_eq!(job.combiner.flush(NOW_MS + later_ms), []);
    }
    assert!(
        job.cluster
            .mergers
            .iter()
            .all(|it| it.exchange_bytes() == 0)
    );
}

#[test]
fn the_barriers_of_a_flush_without_records_do_not_multiply_from_stage_to_stage() {
    let counts = |from: String, _| format!("(SELECT COUNT(*) AS k FROM {from} GROUP BY k)");
    let sql = format!("SELECT * FROM {}", (0..5).fold("a".to_owned(), counts));
    let mut job = Job::new(&plan(&sql, ""), 3, 0);
    assert!(job.plan.layout().unwrap().stages.len() >= 5);
    job.send_orders(0..12);
    job.settle();
    let sent = |job: &Job| {
        let channels = job.cluster.mergers.iter().flat_map(|it| it.exchange_sent());
        Vec::from_iter(channels.map(|(_, count)| count))
    };
    let (before, later_ms) = (sent(&job), NOW_MS + 3_600_000);
    job.combiner.caught_up(source_id(0, 0), NOW_MS).unwrap();
    job.combiner.caught_up(source_id(0, 0), later_ms).unwrap();
    for batch in job.combiner.flush(later_ms) {
        job.cluster.append(batch.internal_partition, batch.records);
    }
    job.cluster.work(true);
    assert!(job.cluster.mergers.iter().all(|it| it.are_sources_idle()));
    let added = sent(&job).into_iter().zip(before).map(|it| it.0 - it.1);
    let most = added.max().unwrap();
    assert!((1..=6).contains(&most), "{most}");
}

#[test]
fn a_backlog_and_emit_hold_back_the_totals_of_a_later_stage() {
    let sql = format!("SELECT a.shop, COUNT(*) AS n {JOINED} GROUP BY a.shop");
    for (fields, lag, results) in [
        ("", 0, 9),
        ("", 1_000_000, 0),
        ("emit: { every: 1s }", 0, 3),
    ] {
        let mut job = Job::new(&plan(&sql, fields), 3, 0);
        for start in [0, 5, 10] {
            job.send_orders(start..start + 5);
            job.combiner.note_lag(lag);
            job.flush();
        }
        job.cluster.work(true);
        // Rows that are released early may add results.
        let written = job.cluster.outputs.results.len();
        assert!(
            written == results || results == 9 && written > 9,
            "{fields} {lag}: {written}"
        );
        let holds_back = job.cluster.mergers.iter().any(|it| it.holds_back_rows());
        assert_eq!(holds_back, lag > 0);
        for batch in job.combiner.flush(NOW_MS + 1_000) {
            job.cluster.append(batch.internal_partition, batch.records);
        }
        let counts = table(job.settle()).into_values().map(|it| it["n"].as_i64());
        assert_eq!(counts.sum::<Option<i64>>(), Some(15 + 3), "{fields} {lag}");
    }
}

#[test]
fn senders_aggregate_and_rank_their_rows_first() {
    let by_id = "SELECT id, COUNT(*) AS n FROM a GROUP BY id";
    for (sql, most) in [
        (
            format!("SELECT a.shop, COUNT(*) AS n {JOINED} GROUP BY a.shop"),
            3 * 3,
        ),
        (
            format!("SELECT * FROM ({by_id}) QUALIFY RANK() OVER (ORDER BY id DESC) <= 2"),
            3 * 2,
        ),
        (
            format!("SELECT a.id {JOINED} QUALIFY ROW_NUMBER() OVER (ORDER BY a.id, b.id) <= 2"),
            30,
        ),
    ] {
        let mut job = Job::new(&plan(&sql, ""), 3, 0);
        job.send_orders(0..200);
        assert!(table(job.settle()).len() >= 2, "{sql}");
        assert!(
            (1..=most).contains(&job.exchanged()),
            "{}: {sql}",
            job.exchanged()
        );
    }
}

#[test]
fn a_top_n_of_all_records_is_ranked_by_each_task_first_and_survives_crashes() {
    let sql = "SELECT id, k FROM a ORDER BY k DESC LIMIT 3";
    for (seed, fields) in (0..8).zip(["", "forget_after: 1h"].into_iter().cycle()) {
        let [single, mut sharded] = [1, 3].map(|parallelism| {
            let mut job = Job::new(&plan(sql, fields), parallelism, seed);
            job.send_orders(0..300);
            job.crash(&mut Random(seed));
            job.send_orders(300..600);
            job.settle();
            job
        });
        let expected = table(&single.cluster.outputs.results);
        assert_eq!(expected.len(), 3);
        assert_eq!(table(sharded.settle()), expected, "{seed}");
        assert!(sharded.exchanged() < 200, "{}", sharded.exchanged());
        let shares = sharded.cluster.mergers[..3].iter();
        let shares = Vec::from_iter(shares.map(|it| it.counters().rows));
        assert!(shares.iter().all(|it| *it > 150), "{shares:?}");
        assert_eq!(shares.iter().sum::<u64>(), 600);
    }
}

#[test]
fn a_row_that_a_sender_leaves_out_still_extends_the_life_of_a_top_n() {
    let plan = plan("SELECT id FROM a ORDER BY id LIMIT 2", "forget_after: 1s");
    let [single, sharded] = [1, 3].map(|parallelism| {
        let mut job = Job::new(&plan, parallelism, 0);
        for id in 0..120 {
            job.send(0, id * 100, None, Some(format!(r#"{{"id":{id}}}"#)));
            if id % 60 == 59 {
                job.flush();
            }
        }
        table(job.settle())
    });
    assert_eq!(single.len(), 2);
    assert_eq!(single, sharded);
}

#[test]
fn each_derived_partition_gets_its_windows_in_the_order_of_a_single_partition() {
    let sql = format!(
        "SELECT a.id, COUNT(*) AS n {JOINED} GROUP BY a.id, TUMBLE(a._timestamp, INTERVAL '0.01' SECOND)"
    );
    let [single, sharded] = [1, 3].map(|parallelism| {
        let mut job = Job::new(&plan(&sql, ""), parallelism, 0);
        for start in (0..60).step_by(6) {
            job.send_orders(start..start + 6);
            job.flush();
        }
        let mut results = job.end().to_vec();
        results.sort_by_key(|it| it.target);
        results
    });
    assert_eq!(single.len(), 60);
    assert_eq!(single, sharded);
}

#[test]
fn the_results_of_a_key_keep_their_order_although_other_keys_shard_them() {
    for sql in [
        "SELECT id, SUM(shop) OVER (PARTITION BY k ORDER BY _timestamp) AS s FROM a",
        "SELECT id FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY id ORDER BY PROCTIME()) = 1",
    ] {
        let [single, sharded] = [1, 4].map(|parallelism| {
            let mut job = Job::new(
                &plan(sql, "time: { max_out_of_orderness: 9ms }"),
                parallelism,
                0,
            );
            for id in 0..60 {
                let value = format!(r#"{{"id":{id},"k":{},"shop":1}}"#, id % 7);
                job.send(
                    0,
                    id + 8 - id % 5 * 2,
                    Some(["x", "y", "z"][id as usize % 3]),
                    Some(value),
                );
                if id % 11 == 0 {
                    job.flush();
                }
            }
            let mut results = job.end().to_vec();
            results.sort_by_key(|it| it.target);
            results
        });
        assert_eq!(single.len(), 60);
        assert_eq!(single, sharded, "{sql}");
    }
}

#[test]
fn an_insert_that_overtakes_its_retraction_is_not_deleted() {
    let sql = "CREATE TABLE a (id INT PRIMARY KEY NOT ENFORCED, k INT) WITH ('connector' = \
               'upsert-kafka'); SELECT a.id, b.shop FROM a LEFT JOIN b ON a.k = b.k";
    for seed in 0..4 {
        let mut job = Job::new(&plan(sql, ""), 4, seed);
        assert_eq!(job.plan.layout().unwrap().stages, [4, 4, 2]);
        for k in 0..12 {
            job.send(0, k, Some("1"), Some(format!(r#"{{"id":1,"k":{k}}}"#)));
            assert_eq!(table(job.settle()).len(), 1, "after {k}");
        }
        job.send(0, 12, Some("1"), None);
        assert_eq!(table(job.settle()).len(), 0);
    }
}

#[test]
fn each_partition_of_a_table_knows_when_an_earlier_version_may_have_existed() {
    let found = |on: &str, (first_time, gap): (Option<i64>, i64), parallelism| {
        let text = format!(
            "topic: t\nfrom: {{ topic: a }}\ntime: {{ field: t }}\nselect: [a.k, r.rate]\n\
             join: [{{ table: r, on: {on} }}]"
        );
        let mut job = Job::new(&compile("t", &text).unwrap(), parallelism, 0);
        // Only the first record has a substitute time, or follows a gap.
        let first = serde_json::json!({"k": "z", "rate": 0, "t": first_time.map(timestamp_text)});
        job.logs[1].push((gap, 200, Some("z".into()), Some(first.to_string())));
        job.read(1, 0);
        for k in 0..8 {
            let value =
                serde_json::json!({"k": k, "rate": 1, "t": timestamp_text(500)}).to_string();
            job.send(1, 500, Some(&k.to_string()), Some(value));
        }
        job.combiner.caught_up(source_id(1, 0), NOW_MS).unwrap();
        for (k, time) in (0..16).map(|it| (it % 8, 100 + it / 8 * 200)) {
            let value = serde_json::json!({"k": k, "t": timestamp_text(time)});
            job.send(0, time, None, Some(value.to_string()));
        }
        job.end().len()
    };
    for on in ["a.k = r.key", "a.k = r.k"] {
        for (first, expected) in [((Some(200), 0), 0), ((None, 0), 8), ((Some(200), 5), 16)] {
            assert_eq!(
                [1, 4].map(|it| found(on, first, it)),
                [expected; 2],
                "{on} {first:?}"
            );
        }
    }
}

#[test]
fn only_the_keys_after_a_gap_in_change_events_may_have_had_earlier_versions() {
    let events = [
        ("debezium", r#"{"op":"c","after":ROW}"#),
        ("maxwell", r#"{"type":"insert","data":ROW}"#),
    ];
    for ((dialect, event), seed) in events
        .into_iter()
        .flat_map(|it| [0, 1, 2].map(|seed| (it, seed)))
    {
        let sql = format!(
            "CREATE TABLE r (k INT PRIMARY KEY NOT ENFORCED, t TIMESTAMP_LTZ(3)) \
             WITH ('format' = '{dialect}-json'); \
             SELECT a.k FROM a JOIN r FOR SYSTEM_TIME AS OF a.t ON a.k = r.k"
        );
        let mut job = Job::new(&plan(&sql, ""), 1 + 3 * seed.min(1), seed as u64);
        assert_eq!(job.plan.layout().unwrap().stages.len() > 2, seed > 0);
        let row = |k: i64, time| serde_json::json!({"k": k, "t": timestamp_text(time)}).to_string();
        for k in 0..16 {
            let value = event.replace("ROW", &row(k, 500));
            job.logs[1].push((k + k / 10, 500, Some(k.to_string()), Some(value)));
        }
        job.read(1, 0);
        job.combiner.caught_up(source_id(1, 0), NOW_MS).unwrap();
        (0..16).for_each(|k| job.send(0, 100, None, Some(row(k, 100))));
        assert_eq!(job.end().len(), 6, "{dialect} {seed}");
    }
}

#[test]
fn large_values_follow_their_keys_when_combine_fails_in_the_middle_of_a_flush() {
    let sql = "CREATE TABLE r (k INT PRIMARY KEY NOT ENFORCED, body STRING, t TIMESTAMP_LTZ(3)) \
               WITH ('format' = 'debezium-json'); \
               SELECT a.k, r.body FROM a JOIN r FOR SYSTEM_TIME AS OF a.t ON a.k = r.k";
    let event = |before: Option<i64>, k: i64, body: &str, time| {
        let after = serde_json::json!({"k": k, "body": body, "t": timestamp_text(time)});
        let before = before.map(|k| serde_json::json!({ "k": k }));
        let op = if before.is_some() { "u" } else { "c" };
        Some(serde_json::json!({"op": op, "before": before, "after": after}).to_string())
    };
    for seed in 0..4 {
        let (mut job, mut random) = (Job::new(&plan(sql, ""), 4, seed), Random(seed));
        let mut keys = Vec::from_iter(0..12);
        for k in 0..12 {
            job.send(1, 0, None, event(None, k, &format!("b{k}"), 0));
        }
        let tables = job.plan.layout().unwrap().range(1);
        job.settle();
        assert!(
            tables
                .filter(|at| job.cluster.mergers[*at as usize].state_size().groups > 0)
                .count()
                > 2
        );
        // Each row in turn takes the key that the one before it has left.
        let (mut free, mut expected) = (12, Vec::new());
        for time in 1..40 {
            let row = random.below(12) as usize;
            std::mem::swap(&mut keys[row], &mut free);
            let moved = event(Some(free), keys[row], "__debezium_unavailable_value", time);
            job.send(1, time, None, moved);
            let left = serde_json::json!({"k": keys[row], "t": timestamp_text(time)});
            job.send(0, time, None, Some(left.to_string()));
            expected.push(format!(r#"{{"k":{},"body":"b{row}"}}"#, keys[row]));
            match random.below(8) {
                0 => job.crash(&mut random),
                1 => _ = job.flush(),
                _ => {}
            }
        }
        let values = job.end().iter().filter_map(|it| it.value.as_deref());
        let mut found = Vec::from_iter(values.map(|it| String::from_utf8_lossy(it).into_owned()));
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "{seed}");
    }
}

#[test]
fn a_lookup_by_processing_time_waits_for_the_versions_of_a_flush_that_was_cut_short() {
    let sql = "CREATE TABLE r (k INT PRIMARY KEY NOT ENFORCED) WITH ('format' = 'debezium-json'); \
               SELECT a.k FROM a JOIN r FOR SYSTEM_TIME AS OF PROCTIME() AS r ON a.k = r.k";
    for seed in 0..4 {
        let (mut job, mut random) = (Job::new(&plan(sql, ""), 3, seed), Random(seed));
        for k in 0..12 {
            let row = serde_json::json!({ "k": k });
            let event = serde_json::json!({"op": "c", "after": row});
            job.send(1, k, None, Some(event.to_string()));
            job.send(0, k, None, Some(row.to_string()));
            job.crash(&mut random);
            job.flush();
        }
        assert_eq!(job.end().len(), 12, "{seed}");
    }
}

#[test]
fn a_time_to_live_changes_neither_the_layout_nor_the_partition_of_a_group() {
    for sql in [
        "SELECT k, COUNT(*) AS n FROM a GROUP BY k",
        // With a TTL, this one sends events.
        "SELECT k + 1 AS j, MAX(_time) AS n FROM a GROUP BY k + 1",
        "SELECT n, COUNT(*) AS m FROM (SELECT k, SUM(id) AS n FROM a GROUP BY k) GROUP BY n",
        "SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1",
        "SELECT a.id, b.shop FROM a LEFT JOIN b ON a.k = b.k",
    ] {
        let [without, with] = ["", "forget_after: 1h"].map(|fields| {
            let mut job = Job::new(&plan(sql, fields), 4, 0);
            job.send_orders(0..24);
            job.settle();
            let layout = job.plan.layout().unwrap().clone();
            let first = &job.cluster.mergers[..layout.sources() as usize];
            (
                Vec::from_iter(first.iter().map(|it| it.state_size().groups)),
                layout,
            )
        });
        assert!(BTreeSet::from_iter(&without.0).len() > 1, "{sql}");
        assert_eq!(without, with, "{sql}");
    }
}

#[test]
fn a_topic_that_a_pattern_discovers_leaves_the_layout_as_it_is() {
    for query in [
        "from: { topic_pattern: 'a.*' }\ngroup_by: [k]\naggregate: { n: count(*) }",
        "from: { topic_pattern: 'a.*', changelog: upsert }\nselect: [k]",
        "from: { topic_pattern: 'a.*', changelog: upsert }\naggregate: { n: count(*) }",
    ] {
        let [first, later] = ["", r#","discovered":[["a.*","a2"]]"#].map(|discovered| {
            let bindings = format!(r#"{{"patterns":{{"a.*":["a1"]}}{discovered}}}"#);
            let text = format!("topic: t\n{query}\n# streamgauge: bindings {bindings}\n");
            let plan = compile("t", crate::stored::job(&text)).unwrap();
            (plan.inputs().len(), plan.layout_for(4, false, 2).unwrap())
        });
        assert_eq!((first.0, later.0), (1, 2));
        assert_eq!(first.1, later.1, "{query}");
    }
}
