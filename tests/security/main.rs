//! TLS, SASL, ACLs and quotas: with real clients, beside Apache Kafka, and under attack.

mod acls;
mod attacks;
mod certificates;
mod clients;
mod http;
mod ingest;
mod issuer;
mod parsers;
mod quotas;
mod rebalance;
mod registry;
mod routes;
mod secured;
mod table;

#[test]
fn every_step_of_the_guide_works() {
    streamgauge_tests::guide::follow("operations/security.md");
}
