//! Tests the guide, docs/operations/links.md.

use streamgauge_tests::guide::follow_with;

use crate::kafka::Kafka;
use crate::local::ANY_HTTP_PORT;

pub fn every_step_works(kafka: &Kafka) {
    let serve = format!("streamgauge serve --set {ANY_HTTP_PORT}");
    let replacements = [
        ("127.0.0.1:9092", kafka.brokers[0].plain.as_str()),
        ("streamgauge serve", &serve),
    ];
    follow_with("operations/links.md", &replacements);
}
