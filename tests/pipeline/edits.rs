//! After `apply`, a changed job has the results of a new job, or the change is refused.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_protocol::messages::IncrementalAlterConfigsRequest;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge};
use streamgauge_tests::http::send;
use streamgauge_tests::random::Random;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use crate::recompute::delete_records;
use crate::table_readers::Store;

const START_MS: i64 = 1_767_225_600_000;
const MINUTES: &str = "time: { field: t, idle_timeout: 200ms }, window: { tumbling: 1m }";
const TOTAL: &str = "{ topic: total, from: { topic: large }, aggregate: { x: sum(x) } }";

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

    /// The values of the column `x`, sorted as texts.
    fn xs(&self, topic: &str) -> String {
        let rows = self.query(&format!("SELECT x FROM {topic}"));
        let values = rows.iter().map(|it| &it[5..it.len() - 1]);
        Vec::from_iter(values).join(" ")
    }

    fn state(&self, topic: &str) -> Value {
        self.get(&format!("/api/jobs/{topic}")).1["state"].clone()
    }

    fn create_again(&self, topic: &str) {
        self.succeed(&format!("topic delete {topic}"), "");
        self.succeed(&format!("topic create {topic} --partitions 1"), "");
    }

    /// Each value that the column `x` has had.
    fn history(&self, topic: &str) -> Vec<i64> {
        let line = format!("consume {topic} --from-beginning --timeout 300ms");
        let value = |line: &str| serde_json::from_str::<Value>(line).ok()?["x"].as_i64();
        Vec::from_iter(
            self.succeed(&line, "")
                .lines()
                .map(|it| value(it).unwrap_or(-1)),
        )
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

#[test]
fn windows_with_other_keys_replace_the_earlier_ones_window_by_window() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-staged", 1);
    let orders = (0..40).map(|minute| order(60 * minute, ["a", "b"][minute as usize % 2], 1));
    store.succeed("produce orders", &String::from_iter(orders));
    let total = |topic: &str| {
        store
            .query(&format!("SELECT sum(x) AS x FROM {topic}"))
            .concat()
    };
    for key in ["window", "group"] {
        let (topic, reader) = (format!("by_{key}"), format!("total_{key}"));
        let apply = |rest: &str, factor: i64| {
            let sum = format!("aggregate: {{ x: sum(amount * {factor}) }}");
            let query = format!("partitions: 1, {MINUTES}, key: {key}, {sum}, {rest}");
            store.succeed("apply -f -", &job(&topic, &query));
        };
        apply("group_by: [shop]", 1);
        store.wait_for(r#"{"x":40}"#, || total(&topic));
        let follower = TOTAL.replace("total", &reader).replace("large", &topic);
        store.succeed("apply -f -", &follower);
        store.wait_for("40", || store.xs(&reader));
        let before = store.history(&topic).len();
        apply("group_by: [amount]", 2);
        store.wait_for(true, || store.has_settled(&topic));
        store.wait_for(r#"{"x":80}"#, || total(&topic));
        store.wait_for("80", || store.xs(&reader));
        // A tombstone counts as -1, and a new result as 2.
        let mut surplus = 0;
        for value in &store.history(&topic)[before..] {
            surplus += value.signum();
            assert!((-1..=1).contains(&surplus), "{key}: {surplus}");
        }

        // The key stays, but loses its last window.
        apply(
            &format!("group_by: [amount], where: t < {}", START_MS + 60_000),
            3,
        );
        store.wait_for(r#"{"x":3}"#, || total(&topic));
        store.wait_for("3", || store.xs(&reader));
        store.wait_for(true, || store.has_settled(&topic));
        let warnings = store.run("sql", &format!("SELECT x FROM {topic}")).stderr;
        assert!(!warnings.contains("incomplete"), "{warnings}");
    }
    assert_eq!(store.history("by_group").last(), Some(&3));
    let query = format!("{MINUTES}, key: group, aggregate: {{ x: sum(amount) }}");
    store.succeed("apply -f -", &job("by_window", &query));
    store.wait_for(true, || store.has_settled("by_window"));
    store.wait_for("40", || store.xs("total_window"));
    store.succeed("produce orders", &order(39 * 60, "a", 2));
    store.wait_for("42", || store.xs("total_window"));
    let sessions = query.replace("tumbling", "session");
    let refusal = store.refusal("apply -f -", &job("by_window", &sessions));
    assert!(refusal.contains("several windows for one"), "{refusal}");
    store.succeed("topic alter by_group --config cleanup.policy=compact", "");
    let refusal = store.refusal("apply -f -", &job("by_group", &query));
    assert!(refusal.contains("count them twice"), "{refusal}");
}

/// The jobs over the filter and the windows of [`random_query`], each with the kind of its source.
const FOLLOWERS: [(u64, u64, &str); 4] = [
    (4, 2, "group_by: [shop], aggregate: { x: sum(amount) }"),
    (5, 2, "select: [t, amount]"),
    (
        6,
        2,
        "time: { field: t, idle_timeout: 200ms }, window: { tumbling: 1m }, \
         aggregate: { x: sum(amount) }",
    ),
    (7, 1, "group_by: [shop], aggregate: { x: sum(x) }"),
];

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
            let key = random.one_of(&["window", "group"]);
            format!("{time}, {window}, key: {key}, group_by: [{group}], aggregate: {{ {columns} }}")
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
                // The topics grow.
                let partitions = format!("partitions: {}", 3 + round / 3);
                let query = random_query(kind, &mut random).replace("partitions: 3", &partitions);
                store.succeed(
                    "apply -f -",
                    &format!("{{ topic: edited_{kind}, {query} }}"),
                );
                queries.insert(kind, query);
            }
        }
        for (kind, source, query) in FOLLOWERS.iter().filter(|_| round == 0) {
            let query = format!("from: {{ topic: edited_{source} }}, {query}");
            store.succeed(
                "apply -f -",
                &format!("{{ topic: edited_{kind}, {query} }}"),
            );
            queries.insert(*kind, query.replace("edited", "new"));
        }
        if random.one_in(3) {
            store.0.kill_and_restart();
        }
    }
    // Such a job has revised only the newest window of each group.
    if queries[&1].contains("key: group") {
        store.succeed("job reset edited_1 --from earliest", "");
    }
    for (kind, query) in &queries {
        store.succeed("apply -f -", &format!("{{ topic: new_{kind}, {query} }}"));
        store.wait_for(true, || store.has_settled(&format!("edited_{kind}")));
        // How often a window was written depends on when its records arrived.
        let without_revision = |line: &String| {
            let mut row: serde_json::Map<String, Value> = serde_json::from_str(line).unwrap();
            row.retain(|column, _| column != "revision");
            Value::from(row).to_string()
        };
        let rows = |topic: &str| {
            let lines = store.query(&format!("SELECT * FROM {topic}_{kind}"));
            let mut rows = Vec::from_iter(lines.iter().map(without_revision));
            rows.sort();
            rows
        };
        let differing = || {
            let (edited, new) = (rows("edited"), rows("new"));
            (new.is_empty() || edited != new).then_some((seed, query, edited, new))
        };
        store.wait_for(None, differing);
    }
}

#[test]
fn a_field_in_another_letter_case_is_refused_unless_a_record_has_it() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-letter-case", 1);
    let total = |field: &str| job("total", &format!("aggregate: {{ x: sum({field}) }}"));
    store.succeed(
        "produce orders",
        r#"{"amount":1,"cart":{"itemCount":2},"p":3,"P":4}"#,
    );
    for (field, meant) in [
        ("Amount", "`amount`"),
        ("cart.itemcount", "`cart.itemCount`"),
    ] {
        let refusal = store.refusal("apply -f -", &total(field));
        assert!(
            refusal.contains(meant) && refusal.contains("--force"),
            "{refusal}"
        );
        let (status, refusal) =
            store.call("POST", "/api/jobs", &json!({ "declaration": total(field) }));
        assert!(status == 400 && refusal.contains(meant), "{refusal}");
    }
    store.succeed("apply -f -", &total("P"));
    store.wait_for("4", || store.xs("total"));
    store.succeed("apply -f - --force", &total("Amount"));

    // The job names the columns of CSV, and reads the rows of change events.
    for (source, settings, records) in [
        (
            "csv",
            "format: { csv: [shop, Op: number] }",
            "Shop,op\na,1\nb,2\n",
        ),
        (
            "db",
            "changelog: debezium",
            r#"{"op":"c","after":{"Op":3}}"#,
        ),
    ] {
        store.succeed(&format!("produce {source}"), records);
        let of_source = total("Op").replace("orders", &format!("{source}, {settings}"));
        store.succeed(
            "apply -f -",
            &of_source.replace("total", &format!("of_{source}")),
        );
    }
}

#[test]
fn a_total_may_declare_that_it_adds_up_revisions() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-appended", 1);
    store.succeed("produce orders", &order(0, "a", 5));
    let sessions = MINUTES.replace("tumbling", "session");
    let query = format!("{sessions}, key: group, aggregate: {{ x: sum(amount) }}");
    store.succeed("apply -f -", &job("large", &query));
    let sum = "SELECT sum(x) AS x FROM large";
    let refusal = store.refusal("sql", sum);
    assert!(refusal.contains("'changelog.mode' = 'append'"), "{refusal}");
    let declared = format!("CREATE TABLE large WITH ('changelog.mode' = 'append'); {sum}");
    store.wait_for(r#"{"x":5}"#, || store.query(&declared).concat());
    let refusal = store.refusal("apply -f -", TOTAL);
    assert!(refusal.contains("changelog: append"), "{refusal}");
    store.succeed(
        "apply -f -",
        &TOTAL.replace("large", "large, changelog: append"),
    );
    store.wait_for("5", || store.xs("total"));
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
    refused(filter("sales", 0), "no longer read 'orders'");
    store.succeed("apply -f - --from latest", &filter("sales", 0));
    store.wait_for(true, || store.has_settled("large"));
    refused(filter("sales", 1), "an earlier source 'orders'");
    assert_eq!(store.query("SELECT amount FROM large").len(), 1);

    // A change of `allowed_lateness` alone need not be refused.
    let windows = job(
        "minutes",
        &format!("{MINUTES}, aggregate: {{ n: count(*) }}"),
    );
    let strict = windows.replace("window:", "allowed_lateness: 0s, window:");
    store.succeed("apply -f -", &strict);
    store.wait_for(false, || store.query("SELECT n FROM minutes").is_empty());
    store.succeed("topic alter orders --config cleanup.policy=compact", "");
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

#[test]
fn windows_of_a_source_that_was_created_again_are_kept_unless_forced() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-created-again", 1);
    let windows = |factor: i64| {
        let sum = format!("aggregate: {{ x: sum(amount * {factor}) }}");
        job("minutes", &format!("{MINUTES}, {sum}"))
    };
    let orders = [order(0, "a", 1), order(70, "a", 2), order(130, "a", 3)];
    store.succeed("produce orders", &orders.concat());
    store.succeed("apply -f -", &windows(1));
    store.wait_for("1 2 3", || store.xs("minutes"));
    store.create_again("orders");
    let orders = [order(71, "a", 4), order(190, "a", 5)];
    store.succeed("produce orders", &orders.concat());
    store.wait_for("failed", || store.state("minutes"));

    for (factor, expected) in [(10, "1 2 3 50"), (11, "1 2 3 55")] {
        let said = store.run("apply -f -", &windows(factor)).stderr;
        store.wait_for(true, || store.has_settled("minutes"));
        store.wait_for(expected, || store.xs("minutes"));
        assert!(said.contains("an earlier source 'orders'"), "{said}");
    }
    let refusal = store.refusal("job delete minutes", "");
    assert!(refusal.contains("an earlier source 'orders'"), "{refusal}");

    // The first window is before all records, so it stays even then.
    store.succeed("apply -f - --force", &windows(10));
    store.wait_for("1 40 50", || store.xs("minutes"));
    store.succeed("apply -f -", &windows(11));
    store.wait_for("1 44 55", || store.xs("minutes"));
    store.refusal("job delete minutes", "");

    store.succeed("topic create sales --partitions 1", "");
    let refusal = store.refusal("apply -f -", &windows(11).replace("orders", "sales"));
    assert!(refusal.contains("no longer read 'orders'"), "{refusal}");
}

#[test]
fn a_paused_job_is_recomputed_unless_its_source_was_created_again() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-paused", 1);
    let filter = |factor: i64| job("large", &format!("select: {{ x: amount * {factor} }}"));
    let pause = || {
        store.succeed("job pause large", "");
        store.wait_for("paused", || store.state("large"));
    };
    store.succeed("produce orders", &order(0, "a", 1));
    store.succeed("apply -f -", &filter(1));
    store.wait_for("1", || store.xs("large"));
    pause();
    store.succeed("apply -f -", &filter(2));
    store.succeed("job resume large", "");
    store.wait_for("2", || store.xs("large"));
    store.wait_for(true, || store.has_settled("large"));

    pause();
    store.create_again("orders");
    store.succeed("produce orders", &order(0, "a", 3));
    let refusal = store.refusal("apply -f -", &filter(3));
    assert!(refusal.contains("an earlier source 'orders'"), "{refusal}");
    // The remedy of the failed job keeps its rows, and repeats none.
    store.succeed("job resume large", "");
    store.wait_for("failed", || store.state("large"));
    store.succeed("job reset large --from earliest", "");
    store.wait_for("2 6", || store.xs("large"));
    let warnings = store.run("sql", "SELECT x FROM large").stderr;
    assert!(!warnings.contains("incomplete"), "{warnings}");
}

#[test]
fn a_table_shows_no_partial_total_and_is_served_while_it_is_recomputed() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-partial", 1);
    // A table with a TTL holds back no backlog, and neither does one with a pace.
    let totals = |factor: i64| {
        let query = format!("partitions: 1, aggregate: {{ x: sum(amount * {factor}) }}");
        let expiring = job(
            "expiring",
            &format!("{query}, group_by: [shop], forget_after: 1d"),
        );
        let paced = job("paced", &format!("{query}, emit: {{ every: 300ms }}"));
        format!("{expiring}\n---\n{paced}")
    };
    let wide = format!(
        "{}\n",
        json!({ "shop": "a", "amount": 1, "note": "n".repeat(2_000) })
    );
    store.succeed("produce orders", &wide.repeat(4_000));
    store.succeed("apply -f -", &totals(1));
    let before = ["expiring", "paced"].map(|topic| {
        store.wait_for("4000", || store.xs(topic));
        (topic, store.history(topic).len())
    });
    store.succeed("apply -f -", &totals(2));
    for (topic, before) in before {
        store.wait_for("8000", || store.xs(topic));
        assert_eq!(store.history(topic)[before..], [8_000], "{topic}");
    }

    // The new version cannot catch up until its second source exists.
    let count = |rows: &str, partitions: usize| {
        let sql = format!("SELECT shop, count(*) AS x FROM {rows} GROUP BY shop");
        format!("{{ topic: counts, partitions: {partitions}, sql: '{sql}' }}")
    };
    store.succeed("apply -f -", &count("orders", 1));
    store.wait_for("4000", || store.xs("counts"));
    let both = "(SELECT shop FROM orders UNION ALL SELECT shop FROM sales)";
    store.succeed("apply -f -", &count(both, 3));
    for (shop, counts) in [("a", "4001"), ("b", "1 4001"), ("c", "1 1 4001")] {
        store.succeed("produce orders", &order(0, shop, 1));
        store.wait_for(counts, || store.xs("counts"));
    }
    store.succeed("produce sales", &order(0, "b", 1));
    store.wait_for("1 2 4001", || store.xs("counts"));
    store.wait_for(false, || {
        let topics = store.succeed("topic list --internal", "");
        topics.contains("02-counts")
    });
}

#[test]
fn the_jobs_over_a_filter_follow_its_edit() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-followers", 1);
    let filter = |least: i64| job("large", &format!("where: amount > {least}"));
    let over = |source: &str, topic: &str, query: &str| {
        format!("{{ topic: {topic}, from: {{ topic: {source} }}, {query} }}")
    };
    let minutes = |sum: &str| {
        let query = format!("{MINUTES}, aggregate: {{ x: sum({sum}) }}");
        over("large", "minutes", &query)
    };
    let orders = [order(0, "a", 1), order(70, "a", 2), order(130, "a", 3)];
    store.succeed("produce orders", &orders.concat());
    let jobs = [
        filter(0),
        minutes("amount"),
        over("large", "amounts", "select: { x: amount }"),
        over(
            "amounts",
            "total",
            "partitions: 1, aggregate: { x: sum(x) }",
        ),
        over("minutes", "of_minutes", "aggregate: { x: sum(x) }"),
    ];
    store.succeed("apply -f -", &jobs.join("\n---\n"));
    let topics = ["minutes", "amounts", "total", "of_minutes"];
    let results = || topics.map(|it| store.xs(it));
    store.wait_for(["1 2 3", "1 2 3", "6", "6"], results);
    let before = store.history("total").len();

    store.succeed("apply -f -", &filter(1));
    store.wait_for(["2 3", "2 3", "5", "5"], results);
    assert_eq!(store.history("total")[before..], [5]);
    // The rows that the filter has replaced are no loss for a later edit.
    store.wait_for(true, || topics.iter().all(|it| store.has_settled(it)));
    let doubled = over("large", "amounts", "select: { x: amount * 2 }");
    let edits = format!("{doubled}\n---\n{}", minutes("amount * 2"));
    store.succeed("apply -f -", &edits);
    store.wait_for(["4 6", "4 6", "10", "10"], results);

    // By force, the filter loses a row. The window of that row keeps its result.
    store.wait_for(true, || topics.iter().all(|it| store.has_settled(it)));
    delete_records(&store, "orders", 2);
    store.succeed("apply -f - --force", &filter(0));
    store.wait_for(["4 6", "6", "6", "10"], results);
}

#[test]
fn a_user_who_may_not_describe_the_source_is_asked_before_a_deletion() {
    if only_streamgauge("jobs") {
        return;
    }
    let settings = [
        NO_DISK_ALERT,
        "authorizer.class.name=StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
    ];
    let store = Store(Broker::start_with("edits-hidden", &settings));
    store.succeed("produce orders", &order(0, "a", 1));
    store.succeed("apply -f -", &job("large", "select: { x: amount }"));
    store.wait_for("1", || store.xs("large"));
    store.succeed("acl add --topic orders alice all", "");
    let refusal = store.refusal("job delete large", "");
    let names = ["may not describe source 'orders'", "--force"].map(|it| refusal.contains(it));
    assert_eq!(names, [true; 2], "{refusal}");
    store.succeed("job delete large --force", "");
}

#[test]
fn a_forced_reset_needs_the_right_to_alter_the_jobs_that_follow() {
    if only_streamgauge("jobs") {
        return;
    }
    let settings = [
        NO_DISK_ALERT,
        "authorizer.class.name=StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
    ];
    let store = Store(Broker::start_with("edits-of-others", &settings));
    store.succeed("produce orders", &order(0, "a", 1));
    store.succeed("apply -f -", &job("large", "select: { x: amount }"));
    store.succeed("apply -f -", TOTAL);
    store.wait_for("1", || store.xs("total"));
    store.succeed("acl add --topic total alice all", "");
    let refusal = store.refusal("job reset large --from earliest --force", "");
    let names = ["AlterConfigs", "total"].map(|it| refusal.contains(it));
    assert_eq!(names, [true; 2], "{refusal}");
}

#[test]
fn one_request_cannot_reset_a_filter_and_change_its_reader() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = open("edits-together", 1);
    store.succeed("produce orders", &order(0, "a", 1));
    store.succeed("apply -f -", &job("large", "select: { x: amount }"));
    store.succeed("apply -f -", TOTAL);
    store.wait_for("1", || store.xs("total"));
    let set = |(topic, name, value): (&str, &str, &str)| {
        let config = AlterableConfig::default().with_name(text(name));
        AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(topic))
            .with_configs(vec![config.with_value(Some(text(value)))])
    };
    let edited = TOTAL.replace("aggregate", "description: all, aggregate");
    let reset = set(("large", "aggregation.reset", "replace earliest"));
    let edit = set(("total", "aggregation", &edited));
    for resources in [vec![reset.clone(), edit.clone()], vec![edit, reset]] {
        let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
        let answer = Wire::connect(store.0.address()).ask(1, &request.with_validate_only(true));
        let responses = answer.expect("an answer").responses;
        let reason = responses[1].error_message.as_deref().unwrap_or_default();
        assert_eq!(responses[0].error_code, 0, "{responses:?}");
        assert!(reason.contains("a request of its own"), "{responses:?}");
    }
}
