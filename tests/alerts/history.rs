//! The alert history says what it lacks.

use std::time::Duration;

use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_protocol::messages::{DeleteRecordsRequest, TopicName};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;
use streamgauge_tests::wire::Wire;

use super::shop::{Shop, TOPIC};

#[test]
fn the_history_counts_what_it_omits_and_says_where_it_has_expired() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut shop = Shop::open("alerts-history", "  {}\n");
    for state in ["firing", "resolved", "firing", "resolved"] {
        shop.write("amber", state, &[]);
    }
    let listed = ["alert", "history", "--format", "json", "--hours", "10000"];
    shop.until(&listed, &["\"complete_from\":null"]);
    let address = shop.broker.http_address();
    let history = poll(Duration::from_secs(30), || {
        let history = get_json(address, "/api/alerts/history?limit=1&points=1");
        (history["more"] == 3).then_some(history)
    });
    let history = history.expect("one of four changes is listed");
    assert_eq!(history["lanes"][0]["periods"][0]["count"], 2, "{history}");

    // This moves the start of the log, as retention does.
    let all = |index| {
        DeleteRecordsPartition::default()
            .with_partition_index(index)
            .with_offset(-1)
    };
    let topic = DeleteRecordsTopic::default()
        .with_name(TopicName(StrBytes::from_static_str(TOPIC)))
        .with_partitions(vec![all(0), all(1)]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(60_000);
    let answer = Wire::connect(shop.broker.address()).ask(1, &request);
    let partitions = &answer.expect("the broker answers").topics[0].partitions;
    assert!(partitions.iter().any(|it| it.low_watermark == 4));
    shop.broker.kill_and_restart();
    let long = ["alert", "history", "--hours", "10000"];
    shop.until(&long, &["have expired or were dropped"]);
    let recent = shop.run(&["alert", "history"], "");
    assert!(!recent.stderr.contains("expired"), "{}", recent.stderr);
}
