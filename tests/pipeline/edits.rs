//! After `apply`, a changed job has the results of a new job, or the change is refused.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge};
use streamgauge_tests::http::send;
use streamgauge_tests::random::Random;

use crate::recompute::delete_records;
use crate::table_readers::Store;

const START_MS: i64 = 1_767_225_600_000;

fn open(name: &str, partitions: usize) -> Store {
    let store = Store(Broker::start_with(name, &[NO_DISK_ALERT]));
    store.succeed(
        &format!("topic create orders --partitions {partitions}"),
        "",
    );
    store
}

fn job(topic: &str, query: &str) -> String {
    format!("{{ topic: {topic}, from: {{ topic: orders }}, {query} }}")
}

fn order(second: i64, shop: &str, amount: i64) -> String {
    let order = json!({ "t": START_MS + second * 1_000, "shop": shop, "amount": amount });
    format!("{order}\n")
}

impl Store {
    fn query(&self, sql: &str) -> Vec<String> {
        let mut rows = Vec::from_iter(self.succeed("sql", sql).lines().map(str::to_owned));
        rows.sort();
        rows
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> (u16, String) {
        let (headers, body) = (["Content-Type: application/json"], body.to_string());
        let address = self.0.http_address();
        let (status, answer) = send(address, method, path, &headers, body.as_bytes());
        (status, answer.body)
    }

    fn has_settled(&self, topic: &str) -> bool {
        let (_, job) = self.get(&format!("/api/jobs/{topic}"));
        let is_alone = job["other_versions"].as_array().is_none_or(Vec::is_empty);
        is_alone && job["handover"].is_null() && job["state"] == "running"
    }
}

#[test]
fn an_edit_recomputes_tables_windows_and_filters() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits", 1);
    let windows = "time: { field: t, idle_timeout: 200ms }, window: { tumbling: 1m }";
    let jobs = |columns: &str, condition: &str| {
        let jobs = [
            job(
                "totals",
                &format!("group_by: [shop], aggregate: {{ {columns} }}"),
            ),
            job("minutes", &format!("{windows}, aggregate: {{ {columns} }}")),
            job("large", &format!("where: {condition}, select: [amount]")),
        ];
        jobs.join("\n---\n")
    };
    let orders = [order(0, "a", 5), order(1, "a", 15), order(70, "a", 10)];
    store.succeed("produce orders", &orders.concat());
    store.succeed("apply -f -", &jobs("total: sum(amount)", "amount > 0"));
    let column = |name: &str, topic: &str| {
        store
            .query(&format!("SELECT {name} AS x FROM {topic}"))
            .concat()
    };
    store.wait_for(r#"{"x":10}{"x":20}"#, || column("total", "minutes"));
    store.wait_for(r#"{"x":30}"#, || column("total", "totals"));
    store.wait_for(r#"{"x":3}"#, || column("count(*)", "large"));

    let edited = jobs(
        "total: sum(amount), mean: sum(amount) / count(*)",
        "amount > 5",
    );
    let applied = store.run("apply -f -", &edited);
    for topic in ["totals", "minutes", "large"] {
        let said = format!("{topic}: recomputing from earliest");
        assert!(applied.stderr.contains(&said), "{}", applied.stderr);
    }
    store.succeed("produce orders", &order(2, "a", 100));
    store.wait_for(r#"{"x":32.5}"#, || column("mean", "totals"));
    store.wait_for(r#"{"x":10}{"x":40}"#, || column("mean", "minutes"));
    let large = r#"{"x":100}{"x":10}{"x":15}"#;
    store.wait_for(large, || column("amount", "large"));
    // The table has never lacked its row.
    let records = store.succeed("consume totals --from-beginning --timeout 300ms", "");
    assert!(records.lines().all(|it| it.starts_with('{')), "{records}");

    store.succeed("job reset large --from earliest", "");
    store.wait_for(true, || {
        store.has_settled("large") && store.get("/api/jobs/large").1["version"] == 3
    });
    store.wait_for(large, || column("amount", "large"));
    let refusal = store.refusal("job reset large --from 1", "");
    assert!(
        refusal.contains("would write rows a second time"),
        "{refusal}"
    );

    // The stored aggregates give this column.
    let columns = "total: sum(amount), mean: sum(amount) / count(*), half: total / 2";
    let table = job(
        "totals",
        &format!("group_by: [shop], aggregate: {{ {columns} }}"),
    );
    store.wait_for(true, || store.has_settled("totals"));
    let applied = store.run("apply -f -", &table).stderr;
    assert!(applied.contains("continues with its state"), "{applied}");
    store.wait_for(r#"{"x":65}"#, || column("half", "totals"));
}

#[test]
fn results_that_the_source_has_lost_are_kept_unless_forced() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-refused", 1);
    let table = |condition: &str| {
        job(
            "totals",
            &format!("where: {condition}, aggregate: {{ total: sum(amount) }}"),
        )
    };
    store.succeed("produce orders", &order(0, "a", 10).repeat(100));
    store.succeed("apply -f -", &table("amount > 0"));
    let total = || store.query("SELECT total FROM totals").concat();
    store.wait_for(r#"{"total":1000}"#, total);
    delete_records(&store, "orders", 90);

    let (cause, edited) = (
        "the oldest records of source 'orders' were deleted",
        table("amount > 1"),
    );
    for line in ["apply -f -", "apply -f - --from earliest"] {
        let refusal = store.refusal(line, &edited);
        let names = [cause, "--from latest", "--force"].map(|it| refusal.contains(it));
        assert_eq!(names, [true; 3], "{refusal}");
    }
    for line in ["job reset totals --from earliest", "job delete totals"] {
        let refusal = store.refusal(line, "");
        assert!(
            refusal.contains(cause) && refusal.contains("--force"),
            "{refusal}"
        );
    }
    let (status, refusal) = store.call("POST", "/api/jobs", &json!({ "declaration": edited }));
    assert!(status == 400 && refusal.contains(cause), "{refusal}");
    let (status, refusal) = store.call("DELETE", "/api/jobs/totals", &json!({}));
    assert!(status == 409 && refusal.contains(cause), "{refusal}");
    assert_eq!(total(), r#"{"total":1000}"#);

    let forced = json!({ "declaration": edited, "force": true });
    assert_eq!(store.call("POST", "/api/jobs", &forced).0, 200);
    store.wait_for(r#"{"total":100}"#, total);
    // Now the source has all that the table has counted.
    store.wait_for(true, || store.has_settled("totals"));
    store.succeed("apply -f -", &table("amount > 10"));
    store.wait_for(0, || {
        store
            .succeed("topic rows totals", "")
            .matches("100")
            .count()
    });
}

#[test]
fn a_total_of_windows_follows_their_edit() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-downstream", 1);
    let windows = |sum: &str| {
        let time = "time: { field: t, idle_timeout: 200ms }, window: { tumbling: 1m }";
        job("minutes", &format!("{time}, aggregate: {{ n: {sum} }}"))
    };
    store.succeed(
        "produce orders",
        &[order(0, "a", 5), order(70, "a", 10)].concat(),
    );
    store.succeed("apply -f -", &windows("sum(amount)"));
    store.succeed(
        "apply -f -",
        "{ topic: total, from: { topic: minutes }, aggregate: { n: sum(n) } }",
    );
    let total = || store.query("SELECT n FROM total").concat();
    store.wait_for(r#"{"n":15}"#, total);
    store.succeed("apply -f -", &windows("sum(amount * 2)"));
    store.wait_for(r#"{"n":30}"#, total);
}

/// A query of the same kind for each `kind`, with random details.
fn random_query(kind: u64, random: &mut Random) -> String {
    let condition = format!("amount > {}", random.below(60));
    let group = random.one_of(&["shop", "shop, { odd: amount % 2 }"]);
    let columns = random.one_of(&[
        "x: sum(amount)",
        "x: sum(amount), y: sum(amount) / count(*)",
        "x: max(amount)",
    ]);
    let time = "time: { field: t, idle_timeout: 200ms }";
    let query = match kind {
        0 => format!("group_by: [{group}], aggregate: {{ {columns} }}"),
        1 => {
            let window = format!("window: {{ tumbling: {}m }}", 1 + random.below(2));
            format!("{time}, {window}, group_by: [{group}], aggregate: {{ {columns} }}")
        }
        2 => "select: [t, shop, amount]".to_owned(),
        _ => {
            let sum = "sum(amount) OVER (PARTITION BY shop ORDER BY t) AS x";
            return format!(
                "partitions: 3, {time}, sql: 'SELECT t, shop, {sum} FROM orders WHERE {condition}'"
            );
        }
    };
    format!("from: {{ topic: orders }}, partitions: 3, where: {condition}, {query}")
}

#[test]
fn random_edits_resets_late_records_and_kills_give_the_results_of_a_new_job() {
    if only_streamgauge("jobs") {
        return;
    }
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |it| it.parse().unwrap());
    let (mut store, mut random) = (open("edits-random", 2), Random::new(seed));
    let (mut queries, mut seconds) = (BTreeMap::new(), Vec::from_iter(0..600));
    for round in 0..8 {
        let orders = (0..20).map(|_| {
            let second = seconds.swap_remove(random.below(seconds.len() as u64) as usize);
            order(
                second,
                random.one_of(&["a", "b", "c"]),
                random.below(100) as i64,
            )
        });
        store.succeed("produce orders", &String::from_iter(orders));
        for kind in 0..4 {
            if round > 0 && random.one_in(3) {
                store.succeed(&format!("job reset edited_{kind} --from earliest"), "");
            } else if round == 0 || !random.one_in(3) {
                let query = random_query(kind, &mut random);
                store.succeed(
                    "apply -f -",
                    &format!("{{ topic: edited_{kind}, {query} }}"),
                );
                queries.insert(kind, query);
            }
        }
        if random.one_in(3) {
            store.0.kill_and_restart();
        }
    }
    for (kind, query) in &queries {
        store.succeed("apply -f -", &format!("{{ topic: new_{kind}, {query} }}"));
        store.wait_for(true, || store.has_settled(&format!("edited_{kind}")));
        let rows = |topic: &str| store.query(&format!("SELECT * FROM {topic}_{kind}"));
        let differing = || {
            let (edited, new) = (rows("edited"), rows("new"));
            (new.is_empty() || edited != new).then_some((seed, query, edited, new))
        };
        store.wait_for(None, differing);
    }
}

#[test]
fn rows_of_unknown_sources_are_not_deleted_unasked() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-unknown", 1);
    let filter = |source: &str, least: i64| {
        job("large", &format!("where: amount > {least}")).replace("orders", source)
    };
    store.succeed("topic create sales --partitions 1", "");
    store.succeed("produce orders", &order(0, "a", 10));
    store.succeed("apply -f -", &filter("orders", 0));
    store.wait_for(1, || store.query("SELECT amount FROM large").len());
    let refused = |declaration: String, cause: &str| {
        let refusal = store.refusal("apply -f -", &declaration);
        assert!(refusal.contains(cause), "{refusal}");
    };
    let state = || store.get("/api/jobs/large").1["state"].clone();
    store.succeed("job pause large", "");
    store.wait_for("paused", state);
    refused(filter("orders", 1), "the job is paused");
    store.succeed("job resume large", "");
    store.wait_for("running", state);
    refused(filter("sales", 0), "no longer read 'orders'");
    store.succeed("apply -f - --from latest", &filter("sales", 0));
    store.wait_for(true, || store.has_settled("large"));
    refused(filter("sales", 1), "rows of earlier versions");
    assert_eq!(store.query("SELECT amount FROM large").len(), 1);

    let windows = job(
        "minutes",
        "time: { field: t }, window: { tumbling: 1m }, aggregate: { n: count(*) }",
    );
    store.succeed(
        "apply -f -",
        &windows.replace("window:", "allowed_lateness: 0s, window:"),
    );
    store.succeed("produce orders", &order(70, "a", 10));
    store.wait_for(false, || store.query("SELECT n FROM minutes").is_empty());
    store.succeed("job pause minutes", "");
    store.wait_for("paused", || {
        store.get("/api/jobs/minutes").1["state"].clone()
    });
    let applied = store.run("apply -f -", &windows).stderr;
    assert!(applied.contains("a new version takes over"), "{applied}");
}

#[test]
fn a_table_that_gets_a_window_leaves_no_row() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-window", 1);
    let table = "group_by: [shop], aggregate: { total: sum(amount) }";
    store.succeed("apply -f -", &job("totals", table));
    let totals = || store.query("SELECT total FROM totals").concat();
    for (second, total) in [(0, 5), (70, 10)] {
        store.succeed("produce orders", &order(second, "a", 5));
        store.wait_for(format!(r#"{{"total":{total}}}"#), totals);
    }
    let windows = "time: { field: t, idle_timeout: 200ms }, window: { tumbling: 1m }";
    store.succeed("apply -f -", &job("totals", &format!("{table}, {windows}")));
    store.wait_for(r#"{"total":5}{"total":5}"#, totals);
}
