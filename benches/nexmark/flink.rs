//! Nexmark's tables and queries for Apache Flink.

use std::fs;

use streamgauge_benches::flink::Flink;
use streamgauge_benches::nexmark::jobs::{declarations, file};
use streamgauge_benches::server::Server;

const TABLES: [(&str, &str); 3] = [
    (
        "person",
        "id BIGINT, name STRING, email_address STRING, credit_card STRING, city STRING, \
         state STRING",
    ),
    (
        "auction",
        "id BIGINT, item_name STRING, description STRING, initial_bid BIGINT, reserve BIGINT, \
         expires BIGINT, seller BIGINT, category BIGINT",
    ),
    (
        "bid",
        "auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING",
    ),
];

/// The queries whose declared statement Flink gets as it is.
const SAME_TEXT: [&str; 13] = [
    "q0", "q1", "q2", "q3", "q5", "q7", "q8", "q10", "q11", "q20", "q21", "q22", "rising",
];

/// The query for Flink; `None` if it runs in the broker alone.
pub fn select(query: &str) -> Option<String> {
    match SAME_TEXT.contains(&query) {
        true => Some(declarations(query).pop()?.sql?.text),
        false => fs::read_to_string(file(&format!("flink/{query}.sql"))).ok(),
    }
}

/// Declares the tables, with the events before a time.
pub fn declare_tables(flink: &mut Flink, server: &Server, until_ms: i64) {
    for (table, columns) in TABLES {
        let columns = format!(
            "{columns}, date_time BIGINT, extra STRING, \
             `$rowtime` TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL, \
             WATERMARK FOR `$rowtime` AS `$rowtime` - INTERVAL '0.001' SECOND"
        );
        flink.source(table, &columns, &Flink::options(server, table), until_ms);
    }
}
