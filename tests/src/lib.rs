//! Tests that cross crates: real clients, whole processes, faults.
//!
//! Every test starts a broker process of its own (or shares one with the tests of its file), on its
//! own port and in its own directory, and runs clients that others wrote against it. The first run
//! fetches those clients (`fetch`) and keeps them under `target/e2e-cache`. These environment
//! variables are read:
//!
//! - `STREAMGAUGE_BIN`: a binary to test instead of the one that `cargo build` makes;
//! - `STREAMGAUGE_TEST_PEER=kafka`: run the same tests against Apache Kafka, to see that a test is
//!   right;
//! - `STREAMGAUGE_TEST_JAVA_LOG`: log level of Kafka's clients: `error` (the default), `info`,
//!   `debug`;
//! - `STREAMGAUGE_TEST_CACHE`: where fetched clients are kept;
//! - `CONFLUENT_KAFKA_PYTHON`: a checkout of that client, whose share consumer tests then run;
//! - `CLUSTER_SECONDS`: how long the cluster's histories go on with randomly chosen faults;
//!   `CLUSTER_SEED` is the seed of that choice;
//! - `CLUSTER_FAULTS`: names of the faults to choose from, as the output shows them, separated by
//!   commas;
//! - `CLUSTER_CLIENTS`: `librdkafka`, `java`, `librdkafka-transactions` or `java-transactions`,
//!   instead of the clients that a history would use;
//! - `CI`: a missing runtime (Java, Python, kcat, a mount namespace) then fails the test instead of
//!   skipping it.

pub mod capped;
pub mod cluster;
pub mod guide;
pub mod minio;
pub mod seed_case;

pub mod broker;
pub mod kafka_go;
pub mod small_disk;

pub mod fetch;
pub mod http;
pub mod transactions;

pub mod history;
pub mod link;
mod ports;
pub mod process;
pub mod random;
pub mod replica;
pub mod requests;
pub mod web_server;
pub mod wire;
