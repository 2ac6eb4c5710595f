//! The workloads: input records, and the queries for Streamgauge and for the column engines.

use crate::events::{PLAIN, START_MS, Stream, TOPIC, VARIED, mix};

pub struct Load {
    pub name: &'static str,
    pub inputs: &'static [Input],
    /// A SELECT, or the YAML fields of a job that SQL cannot express.
    pub query: &'static str,
    /// The same for DuckDB and ClickHouse, which group by the minute instead of a window.
    pub batch_sql: &'static str,
}

/// A topic, and the file with the same values.
pub struct Input {
    pub topic: &'static str,
    /// The fields that the queries read, with their types in ClickHouse.
    pub columns: &'static str,
    pub size: Size,
    /// The value with this number and event time.
    pub value: fn(usize, i64) -> Vec<u8>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Size {
    /// A stream with this interval between records, in milliseconds.
    Every(usize),
    /// A table with a row for each of so many shops.
    Table(usize),
}

const MANY_SHOPS: usize = 100_000;
/// Each of these shops has an event every six seconds.
const TAKING_TURNS: Stream = Stream {
    shops: 6_000,
    is_even: true,
    ..PLAIN
};

const EVENTS: Input = Input {
    topic: TOPIC,
    columns: "shop String, amount Double, ts Int64",
    size: Size::Every(1),
    value: |number, time_ms| PLAIN.json(number, time_ms),
};

const OF_MANY_SHOPS: Input = Input {
    value: |number, time_ms| {
        let shops = MANY_SHOPS;
        Stream { shops, ..PLAIN }.json(number, time_ms)
    },
    ..EVENTS
};

const AUDITS: Input = Input {
    topic: "audits",
    columns: "shop String, team Int64, ts Int64",
    size: Size::Every(10),
    value: |number, time_ms| {
        let (shop, team) = (mix(number) % TAKING_TURNS.shops as u64, mix(!number) % 100);
        format!(r#"{{"id":{number},"shop":"u-{shop}","team":{team},"ts":{time_ms}}}"#).into_bytes()
    },
};

const IN_TURN: Input = Input {
    value: |number, time_ms| TAKING_TURNS.json(number, time_ms),
    ..EVENTS
};

/// Every tenth event repeats one of the last second, with a later time.
const WITH_REPEATS: Input = Input {
    columns: "id Int64, shop String, amount Double, ts Int64",
    value: |number, time_ms| {
        let id = match number % 10 {
            9 => number.saturating_sub(mix(number) as usize % 1_000) / 10 * 10,
            _ => number,
        };
        PLAIN.json(id, time_ms)
    },
    ..EVENTS
};

/// Each payment has the id of an event of the last 20 seconds.
const PAYMENTS: Input = Input {
    topic: "payments",
    columns: "id Int64, team Int64, ts Int64",
    size: Size::Every(2),
    value: |number, time_ms| {
        let id = 2 * number as i64 - (mix(number) % 20_000) as i64;
        let team = mix(!number) % 100;
        format!(r#"{{"id":{id},"team":{team},"ts":{time_ms}}}"#).into_bytes()
    },
};

static LOADS: [Load; 13] = [
    Load {
        name: "sums",
        inputs: &[EVENTS],
        query: "SELECT shop, count(*) AS n, sum(amount) AS total, min(amount) AS lowest, \
              max(amount) AS highest FROM events GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE), shop",
        batch_sql: "SELECT shop, count(*) AS n, sum(amount) AS total, min(amount) AS lowest, \
                    max(amount) AS highest FROM events GROUP BY ts - ts % 60000, shop",
    },
    Load {
        name: "logs",
        inputs: &[Input {
            topic: "logs",
            columns: "route String, status Int64, ms Int64, visitor Nullable(String), ts Int64",
            size: Size::Every(1),
            value: log_line,
        }],
        query: "SELECT route, count(*) FILTER (WHERE status >= 500) AS errors, \
              percentile(ms, 0.99) AS p99, count(DISTINCT visitor) AS visitors \
              FROM logs GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE), route",
        batch_sql: "SELECT route, count(*) FILTER (WHERE status >= 500) AS errors, \
                    quantile_cont(ms, 0.99) AS p99, count(DISTINCT visitor) AS visitors \
                    FROM logs GROUP BY ts - ts % 60000, route",
    },
    Load {
        name: "filter",
        inputs: &[Input {
            columns: "id Int64, shop String, amount Double",
            value: |number, time_ms| VARIED.json(number, time_ms),
            ..EVENTS
        }],
        query: FILTER,
        batch_sql: FILTER,
    },
    Load {
        name: "lookup",
        inputs: &[
            OF_MANY_SHOPS,
            Input {
                topic: "shops",
                columns: "shop String, region String",
                size: Size::Table(MANY_SHOPS),
                value: |number, time_ms| {
                    let region = mix(number) % 50;
                    format!(r#"{{"shop":"u-{number}","region":"r-{region}","ts":{time_ms}}}"#)
                        .into_bytes()
                },
            },
        ],
        query: "SELECT s.region, count(*) AS n, sum(e.amount) AS total FROM events e \
              JOIN shops FOR SYSTEM_TIME AS OF e.ts AS s ON e.shop = s.key \
              GROUP BY TUMBLE(e.ts, INTERVAL '1' MINUTE), s.region",
        batch_sql: "SELECT s.region AS region, count(*) AS n, sum(e.amount) AS total \
                    FROM events e JOIN shops s ON e.shop = s.shop \
                    GROUP BY e.ts - e.ts % 60000, s.region",
    },
    Load {
        name: "interval",
        inputs: &[IN_TURN, AUDITS],
        query: "SELECT a.shop, count(*) AS n, sum(e.amount) AS total FROM audits a JOIN events e \
              ON a.shop = e.shop AND e.ts BETWEEN a.ts - INTERVAL '30' SECOND AND a.ts \
              GROUP BY TUMBLE(a.ts, INTERVAL '1' MINUTE), a.shop",
        // Without the equal periods, both engines would compare all records of a shop.
        batch_sql: "SELECT a.shop AS shop, count(*) AS n, sum(e.amount) AS total FROM events e \
                    JOIN (SELECT *, ts - ts % 30000 AS period FROM audits \
                    UNION ALL SELECT *, ts - ts % 30000 - 30000 FROM audits) a \
                    ON a.shop = e.shop AND a.period = e.ts - e.ts % 30000 \
                    WHERE e.ts BETWEEN a.ts - 30000 AND a.ts GROUP BY a.ts - a.ts % 60000, a.shop",
    },
    Load {
        name: "rekeyed",
        inputs: &[IN_TURN, AUDITS],
        query: "SELECT a.team, count(*) AS n, sum(e.amount) AS total FROM audits a JOIN events e \
              ON a.shop = e.shop AND e.ts BETWEEN a.ts - INTERVAL '30' SECOND AND a.ts \
              GROUP BY TUMBLE(a.ts, INTERVAL '1' MINUTE), a.team",
        batch_sql: "SELECT a.team AS team, count(*) AS n, sum(e.amount) AS total FROM events e \
                    JOIN (SELECT *, ts - ts % 30000 AS period FROM audits \
                    UNION ALL SELECT *, ts - ts % 30000 - 30000 FROM audits) a \
                    ON a.shop = e.shop AND a.period = e.ts - e.ts % 30000 \
                    WHERE e.ts BETWEEN a.ts - 30000 AND a.ts GROUP BY a.ts - a.ts % 60000, a.team",
    },
    Load {
        name: "unique",
        inputs: &[WITH_REPEATS, PAYMENTS],
        query: "SELECT p.team, count(*) AS n, sum(e.amount) AS total FROM payments p JOIN events e \
              ON p.id = e.id AND e.ts BETWEEN p.ts - INTERVAL '30' SECOND AND p.ts \
              GROUP BY TUMBLE(p.ts, INTERVAL '1' MINUTE), p.team",
        batch_sql: "SELECT p.team AS team, count(*) AS n, sum(e.amount) AS total FROM events e \
                    JOIN payments p ON p.id = e.id WHERE e.ts BETWEEN p.ts - 30000 AND p.ts \
                    GROUP BY p.ts - p.ts % 60000, p.team",
    },
    Load {
        name: "top",
        inputs: &[EVENTS],
        query: "SELECT shop, n FROM (SELECT *, ROW_NUMBER() OVER \
              (PARTITION BY window_start, window_end ORDER BY n DESC, shop) AS place \
              FROM (SELECT window_start, window_end, shop, count(*) AS n \
              FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) \
              GROUP BY window_start, window_end, shop)) WHERE place <= 10",
        batch_sql: "SELECT shop, n FROM (SELECT *, ROW_NUMBER() OVER \
                    (PARTITION BY period ORDER BY n DESC, shop) AS place \
                    FROM (SELECT ts - ts % 60000 AS period, shop, count(*) AS n \
                    FROM events GROUP BY period, shop)) WHERE place <= 10",
    },
    Load {
        name: "hopping",
        inputs: &[EVENTS],
        query: "SELECT shop, n FROM (SELECT *, ROW_NUMBER() OVER \
              (PARTITION BY window_start, window_end ORDER BY n DESC, shop) AS place \
              FROM (SELECT window_start, window_end, shop, count(*) AS n FROM \
              TABLE(HOP(TABLE events, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND)) \
              GROUP BY window_start, window_end, shop)) WHERE place <= 3",
        // The engines count by pane first, as the job does.
        batch_sql: "SELECT shop, n FROM (SELECT *, ROW_NUMBER() OVER \
                    (PARTITION BY period ORDER BY n DESC, shop) AS place \
                    FROM (SELECT pane - 2000 * generate_series AS period, shop, sum(part) AS n \
                    FROM (SELECT ts - ts % 2000 AS pane, shop, count(*) AS part \
                    FROM events GROUP BY pane, shop) p CROSS JOIN generate_series(0, 4) s \
                    GROUP BY period, shop)) WHERE place <= 3",
    },
    Load {
        name: "distinct",
        inputs: &[WITH_REPEATS],
        query: "from: { topic: events }\ndistinct: { by: [id], within: 5m }\n\
              window: { tumbling: 1m }\ngroup_by: [shop]\n\
              aggregate: { n: count(*), total: sum(amount) }",
        // All repeats are within five minutes, and differ only in their time.
        batch_sql: "SELECT shop, count(*) AS n, sum(amount) AS total FROM \
                    (SELECT shop, amount, min(ts) AS t FROM events GROUP BY id, shop, amount) \
                    GROUP BY t - t % 60000, shop",
    },
    Load {
        name: "deduplication",
        inputs: &[OF_MANY_SHOPS],
        query: FIRST,
        batch_sql: FIRST,
    },
    Load {
        name: "running",
        inputs: &[EVENTS],
        query: RUNNING,
        batch_sql: RUNNING,
    },
    Load {
        name: "pattern",
        inputs: &[EVENTS],
        query: "SELECT shop, amount FROM events MATCH_RECOGNIZE (PARTITION BY shop ORDER BY ts \
              MEASURES B.amount AS amount AFTER MATCH SKIP TO NEXT ROW PATTERN (A B) \
              WITHIN INTERVAL '1' MINUTE DEFINE A AS A.amount < 100, B AS B.amount >= 400)",
        batch_sql: "SELECT shop, amount FROM (SELECT shop, amount, lag(amount, 1, 100) OVER \
                    (PARTITION BY shop ORDER BY ts) AS earlier FROM events) \
                    WHERE earlier < 100 AND amount >= 400",
    },
];

pub fn named(name: &str) -> &'static Load {
    let load = LOADS.iter().find(|load| load.name == name);
    load.unwrap_or_else(|| panic!("the parts are {}", crate::PARTS))
}

pub fn is_yaml(query: &str) -> bool {
    query.starts_with("from:")
}

const FILTER: &str = "SELECT id, shop, amount * 2 AS doubled FROM events WHERE amount < 250";
const FIRST: &str = "SELECT shop, amount FROM (SELECT shop, amount, ROW_NUMBER() OVER \
                     (PARTITION BY shop ORDER BY ts) AS place FROM events) WHERE place = 1";
const RUNNING: &str = "SELECT shop, sum(amount) OVER (PARTITION BY shop ORDER BY ts \
                       ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW) AS total FROM events";

impl Size {
    pub fn records(self, events: usize) -> usize {
        match self {
            Size::Every(step) => events / step,
            Size::Table(rows) => rows,
        }
    }

    pub fn time_ms(self, number: usize) -> i64 {
        match self {
            Size::Every(step) => START_MS + (number * step) as i64,
            Size::Table(_) => START_MS - 1,
        }
    }

    pub fn key(self, number: usize) -> Option<String> {
        matches!(self, Size::Table(_)).then(|| format!("u-{number}"))
    }
}

/// About 270 bytes, with six optional fields, two orders of keys, and escapes.
fn log_line(number: usize, time_ms: i64) -> Vec<u8> {
    const MESSAGES: [&str; 4] = [
        "request completed",
        r#"cache miss for key \"cart\", loading it from the database"#,
        r"upstream timed out\n\tat Client.send(Client.java:212)",
        "order accepted for Zoë from Köln",
    ];
    let (hash, choice) = (mix(number), mix(!number));
    let status = [200, 200, 200, 200, 200, 304, 404, 503][hash as usize % 8];
    let mut members = vec![
        format!(r#""ts":{time_ms}"#),
        format!(
            r#""level":"{}""#,
            if status < 500 { "info" } else { "error" }
        ),
        format!(r#""route":"/api/v1/resource-{}""#, (hash >> 8) % 40),
        format!(r#""status":{status}"#),
        format!(r#""ms":{}"#, (hash >> 16) % 40 * ((hash >> 24) % 40)),
        format!(r#""msg":"{}""#, MESSAGES[(hash >> 32) as usize % 4]),
        format!(r#""host":"web-{}""#, (hash >> 36) % 12),
    ];
    let optional = [
        format!(r#""visitor":"v-{}""#, (hash >> 40) % 20_000),
        format!(r#""trace_id":"{hash:016x}{choice:016x}""#),
        r#""http":{"method":"GET","version":"1.1"}"#.to_owned(),
        r#""referrer":"https:\/\/shop.example\/items""#.to_owned(),
        r#""tags":["eu","canary"]"#.to_owned(),
        format!(r#""bytes":{}"#, (choice >> 32) % 100_000),
    ];
    for (at, member) in optional.into_iter().enumerate() {
        if (choice >> (2 * at)) % 4 > 0 {
            members.insert(2 + at, member);
        }
    }
    if (choice >> 16) % 3 == 0 {
        members.sort();
    }
    format!("{{{}}}", members.join(",")).into_bytes()
}
