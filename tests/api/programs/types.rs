//! Matches on the enums that programs are likely to meet, without a wildcard arm.

use streamgauge::controller::record::MetadataRecord;
use streamgauge::coordinator::machine::LogRecord;
use streamgauge::group::records::{CoordinatorRecord, OffsetCommitKey};
use streamgauge_aggregator::accumulator::AggregateFunction;
use streamgauge_aggregator::accumulator::extreme::{Maximum, Minimum};
use streamgauge_aggregator::codec::Reader;
use streamgauge_aggregator::decimal::Decimal;
use streamgauge_aggregator::declaration::Format;
use streamgauge_aggregator::decode::{DecodeError, Decoder, Projection, Schemas};
use streamgauge_aggregator::value::Value;
use streamgauge_protocol::guard::{GuardError, check_request};
use streamgauge_protocol::versions;

#[test]
fn a_value_keeps_its_variant_through_its_encoding() {
    let show = |value: &Value| match value {
        Value::Null => "null".to_owned(),
        Value::Bool(truth) => truth.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Decimal(number) => format!("{}e-{}", number.mantissa(), number.scale()),
        Value::Double(number) => format!("{number:e}"),
        Value::String(text) => format!("'{text}'"),
        Value::Bytes(bytes) => format!("{} bytes", bytes.len()),
        Value::List(json) | Value::Object(json) => json.to_string(),
        Value::Timestamp(time_ms) => format!("{time_ms} ms"),
    };
    for (value, expected) in [
        (Value::Null, "null"),
        (Value::Bool(true), "true"),
        (Value::Int(7), "7"),
        (Value::Decimal(Decimal::parse("1.25").unwrap()), "125e-2"),
        (Value::Double(1e300), "1e300"),
        (Value::String("north".into()), "'north'"),
        (Value::Bytes(vec![1, 2].into()), "2 bytes"),
        (Value::List("[1]".into()), "[1]"),
        (Value::Object("{}".into()), "{}"),
        (Value::Timestamp(5), "5 ms"),
    ] {
        let mut bytes = Vec::new();
        value.encode(&mut bytes);
        assert_eq!(show(&Value::decode(&mut &bytes[..]).unwrap()), expected);
    }
}

#[test]
fn an_aggregate_function_says_whether_it_needs_numbers() {
    use AggregateFunction::*;
    let is_arithmetic = |function| match function {
        Sum | Avg | SumDistinct | AvgDistinct | Increase | Rate => true,
        VarPop | VarSamp | StddevPop | StddevSamp | Percentile(_) | ApproxPercentile(_) => true,
        Count | CountDistinct | ApproxCountDistinct | TopK { k: _ } | ApproxTopK { k: _ } => false,
        Min | Max | MinBy | MaxBy | FirstValue | LastValue => false,
        ArrayAgg { limit: _ } | ListBy { limit: _, order: _ } | Collect | Combined(_) => false,
    };
    for function in [Sum, Rate, VarPop, Count, Max, TopK { k: 3 }] {
        assert_eq!(function.needs_numbers(), is_arithmetic(function));
    }
}

/// A macro defines these methods, so the list of public items lacks them.
#[test]
fn a_minimum_and_a_maximum_merge_and_survive_their_encoding() {
    macro_rules! of_3_and_5 {
        ($accumulator:ident) => {{
            let (mut first, mut second) = ($accumulator::default(), $accumulator::default());
            first.add(&Value::Int(3));
            second.add(&Value::Int(5));
            first.merge(second);
            assert_eq!(first.heap_bytes(), 0);
            let mut bytes = Vec::new();
            first.encode(&mut bytes);
            let decoded = $accumulator::decode(&mut Reader::new("extreme", &bytes)).unwrap();
            decoded.result().to_json()
        }};
    }
    assert_eq!([of_3_and_5!(Minimum), of_3_and_5!(Maximum)], ["3", "5"]);
}

#[test]
fn a_decode_error_says_what_to_do() {
    let remedy = |error| match error {
        DecodeError::NeedsSchema { id: _ } => "fetch the schema",
        DecodeError::NoValue | DecodeError::NoData => "skip it",
        DecodeError::NoSchemaId
        | DecodeError::UnknownSchema
        | DecodeError::InvalidSchema
        | DecodeError::NotOfSchema => "check the format",
        DecodeError::NotUtf8 { position: _ }
        | DecodeError::Malformed {
            position: _,
            reason: _,
        }
        | DecodeError::NotAnObject
        | DecodeError::TooDeep
        | DecodeError::Unfit(_)
        | DecodeError::NotOfType(_) => "fix the producer",
    };
    let decoder = Decoder::new(&Format::Avro, Projection::default(), &Schemas::default());
    let remedy_for = |value: &[u8]| remedy(decoder.to_json(value).unwrap_err());
    assert_eq!(remedy_for(&[0, 0, 0, 0, 7, 2]), "fetch the schema");
    assert_eq!(remedy_for(b"{}"), "check the format");
}

#[test]
fn a_guard_error_says_whether_more_bytes_could_help() {
    let is_incomplete = |error| match error {
        GuardError::Truncated | GuardError::Length(_) => true,
        GuardError::Text(_) | GuardError::Elements | GuardError::Memory => false,
        GuardError::Varint | GuardError::Tag(_) | GuardError::UnknownTags => false,
        GuardError::NoLayout(_) => false,
    };
    let metadata = versions::lookup(3).unwrap();
    let check = |version, body: &[u8]| check_request(metadata, version, body);
    assert_eq!(check(1, &[0, 0, 0, 0]), Ok(()));
    assert!(is_incomplete(check(1, &[0, 0, 0, 9]).unwrap_err()));
    assert!(!is_incomplete(check(12, &[0xff; 8]).unwrap_err()));
}

#[test]
fn a_metadata_record_is_decoded_and_classified() {
    use MetadataRecord::*;
    let subject = |record| match record {
        Cluster { .. } | Level { .. } | Snapshot { .. } | ProducerIds { .. } => "cluster",
        Broker(_) | BrokerRemoved { .. } | BrokerConfigs { .. } | Voters { .. } => "broker",
        Topic { .. } | TopicRemoved { .. } | TopicConfigs { .. } | Mirror { .. } => "topic",
        DirectoryReplaced { .. } | BrokerReadmitted { .. } => "broker",
        StoreClaim { .. } => "cluster",
        Gaps { .. } => "link",
        PartitionsAdded { .. } | PartitionReassigning { .. } | PartitionReassigned { .. } => {
            "partition"
        }
        AggregationProducer { .. } | JobVersions { .. } | Owner { .. } | Dashboard { .. } => "job",
        JobGaps { .. } => "job",
        ClientMetricsConfigs { .. } | GroupConfigs { .. } | Policy { .. } => "client",
    };
    let record = MetadataRecord::decode(br#"{"type":"broker-removed","node_id":4}"#).unwrap();
    assert_eq!(record, BrokerRemoved { node_id: 4 });
    assert_eq!(MetadataRecord::decode(&record.encode()).unwrap(), record);
    assert_eq!(subject(record), "broker");
}

#[test]
fn a_coordinator_record_names_its_group() {
    let group_of = |record| match record {
        CoordinatorRecord::OffsetCommit { key, value: _ } => key.group_id,
        CoordinatorRecord::GroupMetadata { group_id, value: _ }
        | CoordinatorRecord::Consumer {
            group_id,
            record: _,
        } => group_id,
    };
    let key = OffsetCommitKey {
        group_id: "billing".to_owned(),
        topic: "orders".to_owned(),
        partition: 0,
    };
    let tombstone = CoordinatorRecord::OffsetCommit { key, value: None };
    let decoded = CoordinatorRecord::decode(&tombstone.encode_key(), None).unwrap();
    assert_eq!(decoded.map(group_of).as_deref(), Some("billing"));
}
