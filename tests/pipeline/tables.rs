//! Tables, scripts and topic patterns in a real broker: kills, changes and jobs over tables.

use streamgauge_tests::broker::only_streamgauge;

use crate::table_readers::Store;

const STOCK: &str = "\
topic: stock
partitions: 2
from: { topic: moves }
group_by: [item]
aggregate: { n: sum(n) }
having: n <> 0
";

impl Store {
    /// Waits for the rows of a table, given without the header and with single spaces.
    pub fn expect_rows(&self, topic: &str, expected: &str) {
        self.wait_for(expected, || {
            let text = self.run(&format!("topic rows {topic}"), "").stdout;
            let rows = text.lines().skip(1);
            let rows = rows.map(|row| Vec::from_iter(row.split_whitespace()).join(" "));
            Vec::from_iter(rows).join(", ")
        });
    }

    pub fn refusal(&self, line: &str, input: &str) -> String {
        let finished = self.run(line, input);
        assert!(!finished.status.success(), "{}", finished.stdout);
        finished.stderr
    }
}

#[test]
fn jobs_over_a_table_take_its_rows_back_also_after_a_kill_and_a_reset() {
    if only_streamgauge("tables") {
        return;
    }
    // The readers come before their sources.
    let readers = "topic: all-low\nsql: SELECT COUNT(*) AS items, SUM(n) AS n FROM low\n---\n\
                   topic: low\nfrom: { topic: stock }\nwhere: n < 10\nselect: [item, n]\n";
    let all = format!("{readers}---\n{STOCK}");
    let mut store = Store::open("table-chain", &all);
    store.record(&[("nut", 5), ("bolt", 40), ("pin", 1)]);
    store.expect_rows("all-low", "2 6");
    store.record(&[("nut", 2), ("bolt", -38), ("pin", -1)]);
    store.0.kill_and_restart();
    store.expect_rows("stock", "bolt 2, nut 7");
    store.expect_rows("all-low", "2 9");
    let tried = store.run("job test -f -", readers);
    assert!(!tried.stderr.contains("warning"), "{}", tried.stderr);
    assert!(
        tried.stdout.starts_with("{\"items\":2,\"n\":9}\n"),
        "{}",
        tried.stdout
    );
    for top in ["", "top: { n: 2, by: n }"] {
        let expiring = store.succeed("job test -f -", &format!("{STOCK}forget_after: 1h\n{top}"));
        assert_eq!(expiring.lines().count(), 2, "{expiring}");
    }
    let latest = "topic: t\nfrom: { topic: moves }\ntop: { n: 2, by: n }\nforget_after: 1h";
    assert_eq!(store.succeed("job test -f -", latest).lines().count(), 2);
    let described = store.succeed("topic describe stock", "");
    assert!(described.contains("compact"), "{described}");
    let again = store.succeed("apply -f -", &all);
    assert_eq!(again.matches("unchanged").count(), 3, "{again}");

    let changed = format!("{STOCK}where: item <> 'nut'\n");
    let applied = store.run("apply -f -", &changed);
    assert!(
        applied
            .stderr
            .contains("the new rows replace all earlier ones"),
        "{}",
        applied.stderr
    );
    store.0.kill_and_restart();
    store.record(&[("pin", 3)]);
    store.expect_rows("stock", "bolt 2, pin 3");
    store.expect_rows("all-low", "2 5");

    let stream = "topic: all-low\nfrom: { topic: moves }\nwhere: n > 0\n";
    store.succeed("apply -f - --force", stream);
    let described = store.succeed("topic describe all-low", "");
    assert!(!described.contains("compact"), "{described}");
}

#[test]
fn a_total_over_a_compacted_topic_counts_the_latest_value_of_each_key() {
    if only_streamgauge("tables") {
        return;
    }
    let mut store = Store::open("table-compacted", STOCK);
    store.succeed("topic create balances --config cleanup.policy=compact", "");
    let total = "topic: total\nfrom: { topic: balances }\naggregate: { n: sum(n) }\n";
    store.succeed("apply -f -", total);
    store.succeed("import balances - --key=id", "id,n\na,100\nb,5\na,120\n");
    store.expect_rows("total", "125");
    store.0.kill_and_restart();
    store.succeed("import balances - --key=id", "id,n\nb,7\n");
    store.expect_rows("total", "127");
    assert!(store.succeed("apply -f -", total).contains("unchanged"));
    assert_eq!(store.succeed("job test -f -", total), "{\"n\":127}\n");
    let counter = total.replace("sum(", "increase(");
    assert_eq!(store.succeed("job test -f -", &counter), "{\"n\":22}\n");
}

#[test]
fn a_total_gets_a_column_and_a_ttl_and_keeps_its_rows() {
    if only_streamgauge("changes in place") {
        return;
    }
    let reader = "topic: all\nsql: SELECT COUNT(*) AS items, SUM(n) AS n FROM stock\n";
    let mut store = Store::open("table-in-place", &format!("{STOCK}---\n{reader}"));
    store.record(&[("nut", 5), ("bolt", 40), ("pin", 1)]);
    store.expect_rows("all", "3 46");
    let changed = STOCK.replace("sum(n)", "sum(n), largest: max(n)") + "forget_after: 1d\n";
    for command in ["apply -f - --dry-run", "apply -f -"] {
        let note = store.run(command, &changed).stderr;
        assert!(note.contains("recomputing from earliest"), "{note}");
    }
    store.0.kill_and_restart();
    store.record(&[("nut", 2), ("bolt", 3), ("pin", 4)]);
    store.expect_rows("stock", "bolt 43 40, nut 7 5, pin 5 4");
    // Without the oldest records, a TTL changes in place, and no aggregate can be added.
    crate::recompute::delete_records(&store, "moves", 3);
    let added = changed.replace("max(n)", "max(n), least: min(n)");
    let refusal = store.refusal("apply -f -", &added);
    assert!(refusal.contains("lose or falsify"), "{refusal}");
    let note = store.run("apply -f -", STOCK).stderr;
    assert!(note.contains("keys no longer expire"), "{note}");
    store.0.kill_and_restart();
    store.record(&[("pin", -5)]);
    store.expect_rows("stock", "bolt 43, nut 7");
    store.expect_rows("all", "2 50");

    let latest = "topic: latest\nfrom: { topic: moves }\ntop: { n: 1, by: n, per: [item] }\n";
    store.succeed("apply -f -", &format!("{latest}forget_after: 2m"));
    let described = store.succeed("topic describe latest", "");
    assert!(described.contains("compact,delete"), "{described}");
}

#[test]
fn a_script_is_applied_from_its_file_and_keeps_its_state_through_a_kill() {
    if only_streamgauge("scripts") {
        return;
    }
    let mut store = Store::open("script", STOCK);
    let script = "\u{feff}-- The two largest stocks\r\n\
        CREATE TABLE m (item STRING, n INT) WITH ('connector' = 'kafka', 'topic' = 'moves',\r\n\
          'properties.bootstrap.servers' = 'kafka.invalid:9092', 'format' = 'json',\r\n\
          'scan.startup.mode' = 'earliest-offset');\r\n\
        CREATE VIEW totals AS SELECT item, SUM(n) AS n FROM m GROUP BY item;\r\n\
        SELECT place, item, n FROM (\r\n\
          SELECT *, ROW_NUMBER() OVER (ORDER BY n DESC) AS place FROM totals\r\n\
        ) WHERE place <= 2;\r\n";
    let path = store.0.scratch_dir().join("largest.sql");
    std::fs::write(&path, script).unwrap();
    let with_file = |command: &str| format!("{command} -f {}", path.display());
    store.record(&[("nut", 5), ("bolt", 40), ("pin", 3)]);
    assert_eq!(store.succeed(&with_file("apply"), ""), "largest: created\n");
    store.expect_rows("largest", "1 bolt 40, 2 nut 5");
    store.record(&[("bolt", -39)]);
    store.0.kill_and_restart();
    store.record(&[("pin", 1)]);
    store.expect_rows("largest", "1 nut 5, 2 pin 4");

    assert_eq!(
        store.succeed(&with_file("apply"), ""),
        "largest: unchanged\n"
    );
    let explained = store.succeed("job explain largest", "");
    assert_eq!(explained, store.succeed(&with_file("job explain"), ""));
    assert_eq!(store.succeed(&with_file("job test"), "").lines().count(), 2);

    // A directory stands for its YAML files, and a script in it is not pruned.
    let directory = store.0.scratch_dir().display().to_string();
    std::fs::write(path.with_file_name("stock.yaml"), STOCK).unwrap();
    let refusal = store.refusal(&format!("apply --prune -f {directory}"), "");
    assert!(refusal.contains("largest.sql"), "{refusal}");
    store.succeed(&with_file(&format!("apply --prune -f {directory}")), "");
    store.expect_rows("largest", "1 nut 5, 2 pin 4");

    std::fs::write(&path, script.replace("'kafka',", "'jdbc',")).unwrap();
    let refusal = store.refusal(&with_file("apply"), "");
    assert!(
        refusal.contains("largest.sql:2:") && refusal.contains("jdbc"),
        "{refusal}"
    );
}

#[test]
fn a_pattern_reads_the_topics_that_match_now_and_later() {
    if only_streamgauge("topic patterns") {
        return;
    }
    let store = Store::open("topic-pattern", STOCK);
    let total = "topic: total\nfrom: { topic_pattern: 'shop-.*' }\naggregate: { n: sum(n) }\n";
    let refusal = store.refusal("job test -f -", total);
    assert!(refusal.contains("matches no topic"), "{refusal}");
    let note = store.run("apply -f -", total).stderr;
    assert!(note.contains("waits, because the pattern"), "{note}");
    let open = |shop: &str, n: i64| {
        store.succeed(&format!("topic create {shop}"), "");
        store.succeed(&format!("produce {shop}"), &format!("{{\"n\":{n}}}\n"));
    };
    open("shop-eu", 1);
    open("shop-us", 2);
    open("my-shop-x", 100);
    assert_eq!(store.succeed("job test -f -", total), "{\"n\":3}\n");
    assert_eq!(store.run("apply -f -", total).stderr, "");
    store.expect_rows("total", "3");

    open("shop-jp", 4);
    store.expect_rows("total", "7");

    let table = "topic: shop-sums\nfrom: { topic: my-shop-x }\naggregate: { n: sum(n) }\n";
    store.succeed("apply -f -", table);
    open("shop-uk", 8);
    store.expect_rows("total", "15");
    let described = store.succeed("job describe total", "");
    assert!(described.contains("does not read (1)"), "{described}");
}

#[test]
fn a_pattern_discovers_topics_after_a_handover() {
    if only_streamgauge("topic patterns") {
        return;
    }
    let store = Store::open("pattern-handover", STOCK);
    let job = "topic: large\nfrom: { topic_pattern: 'shop-.*' }\nwhere: n > 1\n";
    let open = |shop: &str, count: usize| {
        store.succeed(&format!("topic create {shop}"), "");
        store.succeed(&format!("produce {shop}"), &format!("{{\"n\":{count}9}}\n"));
        let consume = format!("consume large --from-beginning --max-messages {count}");
        let records = store.succeed(&consume, "");
        assert!(records.contains(&format!("{count}9")), "{records}");
    };
    store.succeed("apply -f -", job);
    open("shop-eu", 1);
    store.succeed("apply -f -", &job.replace("> 1", "> 2"));
    open("shop-us", 2);
    open("shop-jp", 3);
}

#[test]
fn a_join_takes_back_the_pairs_of_a_revised_result() {
    if only_streamgauge("tables") {
        return;
    }
    let jobs = "\
topic: minutes
from: { topic: moves }
time: { field: t, unit: s, idle_timeout: 1h }
group_by: [item]
window: { tumbling: 1m }
aggregate: { n: sum(n) }
allowed_lateness: 1h
---
topic: sum
sql: SELECT SUM(a.n * b.n) AS n FROM minutes AS a JOIN minutes AS b ON a.item = b.item
";
    let store = Store::open("revised-join", jobs);
    let send = |t: i64, item: &str, n: i64| {
        let record = format!(
            "{{\"t\":{},\"item\":\"{item}\",\"n\":{n}}}\n",
            1_700_000_040 + t
        );
        store.succeed("produce moves", &record);
    };
    send(0, "nut", 2);
    send(70, "pin", 1);
    store.expect_rows("sum", "4");
    send(10, "nut", 1);
    send(71, "pin", 1);
    store.expect_rows("sum", "9");
}
