//! What crosses the exchanges of a job, and what its layout depends on. `spellings/sharded.rs`
//! compares the results of many queries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_protocol::batch::BatchBuilder;

use super::cluster::Cluster;
use super::spellings::Random;
use crate::compiled::flow::source_id;
use crate::compiled::plan::Plan;
use crate::engine::combine::{Combiner, CombinerConfig};
use crate::engine::merge::ResultRecord;
use crate::types::timestamp::timestamp_text;
use crate::validation::check::compile;
use crate::windowing::watermark::END_OF_TIME;

const NOW_MS: i64 = 1_000_000;

const JOINED: &str = "FROM a JOIN b ON a.k = b.k AND b._timestamp BETWEEN a._timestamp \
                      AND a._timestamp + INTERVAL '0.02' SECOND";

fn plan(sql: &str, fields: &str) -> Plan {
    let text = format!("topic: t\nsql: {}\n{fields}", serde_json::json!(sql));
    compile("t", &text).unwrap_or_else(|mistakes| panic!("{mistakes}\n{text}"))
}

/// An offset, a time, a key and a value.
type Record = (i64, i64, Option<String>, Option<String>);

/// A job with two derived partitions, over topics of one partition each.
struct Job {
    plan: Arc<Plan>,
    combiner: Combiner<Plan>,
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
    fn combiner(plan: &Arc<Plan>, cluster: &Cluster) -> Combiner<Plan> {
        let (count, inputs) = (plan.layout().unwrap().sources(), plan.inputs().len());
        let config = CombinerConfig::new(count, inputs as i32);
        let mut combiner = Combiner::new(Arc::clone(plan), config);
        for (at, merger) in (0..count).zip(&cluster.mergers) {
            (combiner.set_internal_state(at, merger.covers(), merger.watermark(), [])).unwrap();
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
        self.combiner.send_all_covers();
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
            let plan = compile("t", &text).unwrap();
            (plan.inputs().len(), plan.layout_for(4, false, 2).unwrap())
        });
        assert_eq!((first.0, later.0), (1, 2));
        assert_eq!(first.1, later.1, "{query}");
    }
}
