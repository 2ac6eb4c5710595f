//! `apply --from` with several declarations recomputes no job that would lose results by it.

use std::fs;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::DeleteRecordsRequest;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::Finished;
use streamgauge_tests::requests::{produce, text};
use streamgauge_tests::wire::Wire;

use crate::table_readers::Store;

fn table(topic: &str, source: &str) -> String {
    format!(
        "topic: {topic}\npartitions: 1\nfrom: {{ topic: {source} }}\ngroup_by: [item]\n\
         aggregate: {{ n: sum(n) }}\nconfigs: {{ cleanup.policy: 'compact,delete' }}\n"
    )
}

/// A broker with one record in each of the topics `moves` and `whole`, and a directory of jobs.
struct Jobs(Store);

impl Jobs {
    fn open(name: &str) -> Jobs {
        let store = Store(Broker::start(name));
        for topic in ["moves", "whole"] {
            store.succeed(&format!("topic create {topic} --partitions 1"), "");
            store.succeed(&format!("produce {topic}"), "{\"item\":\"nut\",\"n\":5}\n");
        }
        Jobs(store)
    }

    fn path(&self, file: &str) -> String {
        self.0.0.scratch_dir().join(file).display().to_string()
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap();
    }

    /// Applies a file, or the directory for "".
    fn apply(&self, file: &str, flags: &str) -> Finished {
        let line = format!("apply -f {} {flags}", self.path(file));
        self.0.run(line.trim(), "")
    }

    /// Expects success and this output, and returns the jobs that are named as left alone.
    fn spared(&self, file: &str, flags: &str, expected: &str) -> Vec<String> {
        let applied = self.apply(file, flags);
        let lines = applied.stderr.lines();
        let named = lines.filter_map(|line| line.split_once(": not recomputed"));
        let named = named.map(|(topic, _)| topic.to_owned()).collect();
        let said = applied.expect_success("apply");
        assert_eq!(Vec::from_iter(said.lines()).join(", "), expected);
        named
    }

    fn expire_first_record(&self, topic: &str) {
        delete_records(&self.0, topic, 1);
    }
}

/// Deletes the records before an offset of the first partition.
pub fn delete_records(store: &Store, topic: &str, before: i64) {
    let partition = DeleteRecordsPartition::default().with_offset(before);
    let topic = DeleteRecordsTopic::default()
        .with_name(text(topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(60_000);
    let answer = Wire::connect(store.0.address()).ask(1, &request).unwrap();
    assert_eq!(answer.topics[0].partitions[0].low_watermark, before);
}

#[test]
fn an_unchanged_table_keeps_the_rows_of_expired_records_unless_forced() {
    if only_streamgauge("jobs") {
        return;
    }
    let jobs = Jobs::open("recompute-tables");
    for (topic, source) in [("a", "moves"), ("b", "whole"), ("c", "whole"), ("d", "b")] {
        jobs.write(&format!("{topic}.yaml"), &table(topic, source));
    }
    jobs.apply("", "").expect_success("apply");
    for topic in ["a", "d"] {
        jobs.0.expect_rows(topic, "nut 5");
    }
    jobs.expire_first_record("moves");
    jobs.expire_first_record("b");

    jobs.write(
        "b.yaml",
        &table("b", "whole").replace("sum(n)", "sum(n * 2)"),
    );
    jobs.write("a.yaml", &table("a", "moves").replace("sum", "max"));
    let advice = format!("streamgauge apply -f {} --from latest", jobs.path("a.yaml"));
    let refusal = jobs.apply("", "").stderr;
    assert!(refusal.contains(&advice), "{refusal}");
    jobs.write("a.yaml", &table("a", "moves"));

    let outcome = "a: unchanged, b: changed, c: changed, d: unchanged";
    let dry = outcome.replace("changed", "changed (dry run)");
    assert_eq!(
        jobs.spared("", "--from earliest --dry-run", &dry),
        ["a", "d"]
    );
    assert_eq!(jobs.spared("", "--from earliest", outcome), ["a", "d"]);
    // A job over a recomputed table follows it without a reset.
    jobs.0.expect_rows("d", "nut 10");

    // A change that keeps the state is made, and is no reason to recompute.
    jobs.write(
        "a.yaml",
        &format!("{}description: Stock\n", table("a", "moves")),
    );
    let outcome = "a: changed, b: changed, c: changed, d: unchanged";
    let refusal = jobs.apply("", "--from 1h").stderr;
    assert!(refusal.contains("it skips the records before"), "{refusal}");
    assert_eq!(jobs.spared("", "--from earliest", outcome), ["a", "d"]);
    jobs.0.record(&[("nut", 1)]);
    jobs.0.expect_rows("a", "nut 6");

    let outcome = "a: changed, b: changed, c: changed, d: changed";
    assert!(
        jobs.spared("", "--from earliest --force", outcome)
            .is_empty()
    );
    jobs.0.expect_rows("a", "nut 1");
    assert!(
        jobs.spared("a.yaml", "--from earliest", "a: changed")
            .is_empty()
    );
}

#[test]
fn any_source_of_a_union_join_or_pattern_counts_also_in_a_script() {
    if only_streamgauge("jobs") {
        return;
    }
    let jobs = Jobs::open("recompute-script");
    let script = "\
        CREATE TABLE m (item STRING, n INT) WITH ('connector' = 'kafka', 'topic-pattern' = 'mov.*',
          'format' = 'json');
        INSERT INTO a SELECT item, SUM(n) AS n FROM m GROUP BY item;
        INSERT INTO b SELECT item, COUNT(*) AS n FROM whole GROUP BY item;
        INSERT INTO c SELECT item, COUNT(*) AS n
          FROM (SELECT item FROM whole UNION ALL SELECT item FROM moves) GROUP BY item;
        INSERT INTO d SELECT w.item, COUNT(*) AS n
          FROM whole w JOIN moves v ON w.item = v.item GROUP BY w.item;";
    jobs.write("all.sql", script);
    jobs.apply("all.sql", "").expect_success("apply");
    let rows = [("a", "nut 5"), ("c", "nut 2"), ("d", "nut 1")];
    for (topic, rows) in rows {
        jobs.0.expect_rows(topic, rows);
    }
    jobs.expire_first_record("moves");

    let edited = script.replace("COUNT(*) AS n FROM whole", "COUNT(*) + 1 AS n FROM whole");
    jobs.write("all.sql", &edited);
    let applied = jobs.apply("all.sql", "--from earliest");
    for (topic, _) in rows {
        let note = format!(
            "{topic}: not recomputed, because the oldest records of source 'moves' were deleted"
        );
        assert!(applied.stderr.contains(&note), "{}", applied.stderr);
    }
    applied.expect_success("apply --from");
    jobs.0.expect_rows("b", "nut 2");
    jobs.0.record(&[("nut", 1)]);
    for (topic, rows) in [("a", "nut 6"), ("c", "nut 3"), ("d", "nut 2")] {
        jobs.0.expect_rows(topic, rows);
    }
}

#[test]
fn windows_keep_the_results_of_expired_records_and_need_not_be_left_alone() {
    if only_streamgauge("jobs") {
        return;
    }
    let jobs = Jobs::open("recompute-windows");
    // 2025-10-09T08:53:20Z
    let old = BatchBuilder::new().record(1_760_000_000_000, None, Some(b"{\"n\":1}"));
    jobs.0.succeed("topic create sales --partitions 1", "");
    let request = produce("sales", 0, old.build().unwrap());
    Wire::connect(jobs.0.0.address()).ask(9, &request).unwrap();
    jobs.0.succeed("produce sales", "{\"n\":2}\n");
    let windows = format!(
        "{}time: record\nwindow: {{ tumbling: 1m }}\n",
        table("a", "sales")
    );
    jobs.write("a.yaml", &windows);
    jobs.write("b.yaml", &table("b", "sales"));
    jobs.apply("", "").expect_success("apply");
    let old_window = || jobs.0.succeed("sql", "SELECT n FROM a WHERE n = 1");
    jobs.0.wait_for("{\"n\":1}\n", old_window);
    let total = || jobs.0.succeed("sql", "SELECT n FROM b");
    jobs.0.wait_for("{\"n\":3}\n", total);
    jobs.expire_first_record("sales");

    let (kept, recomputed) = ("a: unchanged, b: unchanged", "a: changed, b: unchanged");
    assert_eq!(jobs.spared("", "--from latest", kept), ["a", "b"]);
    for from in ["--from 2025-10-09T09:00:00Z", "--from earliest"] {
        assert_eq!(jobs.spared("", from, recomputed), ["b"]);
    }
    assert_eq!([old_window(), total()], ["{\"n\":1}\n", "{\"n\":3}\n"]);
}
