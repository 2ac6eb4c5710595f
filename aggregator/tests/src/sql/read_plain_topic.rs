//! Tests `read/plain_topic` with whole jobs.

use streamgauge_catalog::documents::Documents;

#[test]
fn a_document_with_settings_and_no_query_is_a_plain_topic() {
    let text = "topic: s\npartitions: 3\nconfigs: { retention.ms: 5 }\n---\n\
                topic: t\npartitions: 2\nsql: SELECT count(*) AS n FROM s\n";
    let (documents, topics) = Documents::parse_with_topics(text, "f").unwrap();
    assert_eq!(documents.declarations[0].topic, "t");
    let [topic] = &topics[..] else {
        panic!("{topics:?}")
    };
    assert_eq!((&*topic.topic, topic.partitions), ("s", Some(3)));
    assert_eq!(topic.configs["retention.ms"], "5");
    assert!(Documents::parse(text, "f").is_err());
}

#[test]
fn errors_name_their_field() {
    for (text, field) in [
        ("topic: s", "from"),
        ("partitions: 1", "topic"),
        ("topic: s\npartitions: 0", "partitions"),
        ("topic: s\npartitions: 1\nreplicas: 3", "replicas"),
        (
            "topic: s\nconfigs: { aggregation: x }",
            "configs.aggregation",
        ),
    ] {
        let errors = Documents::parse_with_topics(text, "f").unwrap_err();
        assert!(errors.iter().any(|it| it.field == field), "{errors:?}");
    }
}
