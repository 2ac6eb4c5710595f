//! The CPU of other jobs in units of W: that of a windowed count over the same records.

use streamgauge_benches::nexmark::jobs::each;
use streamgauge_benches::server::{Server, settle};
use streamgauge_client::{Consumer, ConsumerOptions, TopicPartition};

use crate::backlog::merges_at;
use crate::events::{CLOSING_MS, PLAIN, TOPIC, mix};
use crate::jobs::{POLL_INTERVAL, connect, create};
use crate::loads::{Input, Size, named};
use crate::{Bench, topics};

const PARTITIONS: i32 = 4;
const USERS: usize = 100_000;

const INPUTS: [Input; 2] = [
    Input {
        topic: TOPIC,
        columns: "",
        size: Size::Every(1),
        value: |number, time_ms| {
            let user = format!("{{\"usr\":\"u-{}\",", (mix(!number) >> 16) % USERS as u64);
            [user.as_bytes(), &PLAIN.json(number, time_ms)[1..]].concat()
        },
    },
    Input {
        topic: "users",
        columns: "",
        size: Size::Table(USERS),
        value: |number, time_ms| {
            format!(r#"{{"region":"r-{}","ts":{time_ms}}}"#, mix(number) % 50).into_bytes()
        },
    },
];

const WINDOW: &str =
    "SELECT shop, count(*) AS n FROM events GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE), shop";
const WINDOW_BY_USER: &str =
    "SELECT usr, count(*) AS n FROM events GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE), usr";
const FILTER: &str = "SELECT id, shop, amount FROM events WHERE amount < 250";
const NESTED_FILTER: &str =
    "SELECT id, shop, amount FROM (SELECT id, shop, amount FROM events) WHERE amount < 250";
const LOOKUP: &str = "SELECT u.region, count(*) AS n, sum(e.amount) AS total FROM events e \
                      JOIN users FOR SYSTEM_TIME AS OF e.ts AS u ON e.usr = u.key \
                      GROUP BY TUMBLE(e.ts, INTERVAL '1' MINUTE), u.region";
const NESTED_LOOKUP: &str = "SELECT region, count(*) AS n, sum(amount) AS total FROM \
                             (SELECT u.region, e.amount, e.ts FROM events e \
                             JOIN users FOR SYSTEM_TIME AS OF e.ts AS u ON e.usr = u.key) \
                             GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE), region";
const TOTALS: &str = "SELECT usr, count(*) AS n, sum(amount) AS total FROM events GROUP BY usr";

struct Cost {
    seconds: f64,
    results: i64,
    state_bytes: i64,
}

async fn filled_server(bench: &Bench) -> Server {
    let server = bench.server();
    for input in &INPUTS {
        create(server.address(), input.topic, PARTITIONS, &[]).await;
        topics::fill(
            &[server.address(); PARTITIONS as usize],
            input,
            bench.events,
        );
    }
    settle();
    server
}

/// The CPU of jobs that declare no bound on disorder, and so hold the watermark over the backlog.
pub async fn of_history(bench: &mut Bench) {
    let server = filled_server(bench).await;
    for round in 0..bench.repeats {
        for (name, sql) in [
            ("shops", WINDOW),
            ("users", WINDOW_BY_USER),
            ("lookup", LOOKUP),
        ] {
            let with = cost(&server, &format!("{name}_{round}"), (sql, topics::BOUND)).await;
            let without = cost(&server, &format!("{name}_held_{round}"), (sql, "")).await;
            assert_eq!(with.results, without.results, "{name} without a bound");
            bench.add(&format!("{name} with a bound, CPU s"), with.seconds);
            let row = format!("{name} without a bound, against with");
            bench.add(&row, without.seconds / with.seconds);
        }
    }
}

pub async fn against_a_window(bench: &mut Bench) {
    let server = filled_server(bench).await;
    for round in 0..bench.repeats {
        let run = async |name: &str, sql: &str| {
            cost(&server, &format!("{name}_{round}"), (sql, topics::BOUND)).await
        };
        let window = run("window", WINDOW).await.seconds;
        bench.add("count by shop and minute (W), CPU s", window);
        let top = run("top", named("top").query).await;
        bench.add("top ten of that count, W", top.seconds / window);
        for (name, flat, nested) in [
            ("filter", FILTER, NESTED_FILTER),
            ("lookup", LOOKUP, NESTED_LOOKUP),
        ] {
            let flat = run(name, flat).await;
            let nested = run(&format!("nested_{name}"), nested).await;
            assert_eq!(flat.results, nested.results, "{name} with a subquery");
            bench.add(&format!("{name}, W"), flat.seconds / window);
            let row = format!("{name} with a subquery, against without");
            bench.add(&row, nested.seconds / flat.seconds);
        }
        let totals = run("totals", TOTALS).await;
        bench.add("totals by user, W", totals.seconds / window);
        bench.add("results per user", totals.results as f64 / USERS as f64);
        let bytes = totals.state_bytes as f64 / USERS as f64;
        bench.add("bytes of state per user", bytes);
    }
}

/// Runs a job until it has read the backlog, and its topic has stopped growing.
async fn cost(server: &Server, topic: &str, job: (&str, &str)) -> Cost {
    let mut consumer = Consumer::new(connect(server.address()).await, ConsumerOptions::default());
    let before = server.cpu_seconds();
    topics::start(server.address(), job, topic, PARTITIONS).await;
    let merges = merges_at(server.address(), topic, CLOSING_MS - 1_001).await;
    let mut results = -1;
    loop {
        let mut written = 0;
        for partition in 0..PARTITIONS {
            let partition = TopicPartition::new(topic, partition);
            written += consumer.end_offset(&partition).await.expect("an offset");
        }
        if std::mem::replace(&mut results, written) == written {
            break;
        }
        tokio::time::sleep(5 * POLL_INTERVAL).await;
    }
    let seconds = server.cpu_seconds() - before;
    topics::delete(server.address(), topic).await;
    Cost {
        seconds,
        results,
        state_bytes: each(&merges, "state_bytes").flatten().sum(),
    }
}
