//! The layout of every response, in wire order, in the versions that are served.
//!
//! The fields match those of the `kafka_protocol` structs, in the same order. Only sizes matter, so
//! `I8` is also used for a boolean, and `I64` for a float.

use super::schema::{Field, array, blob, fixed, nullable, numbers, structure, text, texts};

/// The layout of the response of the API with this name in `versions::APIS`.
pub(super) fn fields(api_name: &str) -> Option<&'static [Field]> {
    let (_, fields) = LAYOUTS.iter().find(|(name, _)| *name == api_name)?;
    Some(fields)
}

#[rustfmt::skip]
const LAYOUTS: &[(&str, &[Field])] = &[
    ("Produce", &[
        array(&[
            TEXT.until(12), UUID.since(13),
            array(&[
                I32, I16, I64, I64, I64.since(5),
                array(&[I32, TEXT]).since(8),
                TEXT.since(8),
                structure(&[I32, I32]).since(10).tag(0),
            ]),
        ]),
        I32,
        array(&[I32, TEXT, I32, TEXT]).since(10).tag(0),
    ]),
    ("Fetch", &[
        I32, I16.since(7), I32.since(7),
        array(&[
            TEXT.until(12), UUID.since(13),
            array(&[
                I32, I16, I64, I64, I64.since(5),
                structure(&[I32, I64]).since(12).tag(0),
                structure(&[I32, I32]).since(12).tag(1),
                structure(&[I64, I32]).since(12).tag(2),
                array(&[I64, I64]),
                I32.since(11), BLOB,
            ]),
        ]),
        array(&[I32, TEXT, I32, TEXT]).since(16).tag(0),
    ]),
    ("ListOffsets", &[I32.since(2), array(&[TEXT, array(&[I32, I16, I64, I64, I32.since(4)])])]),
    ("Metadata", &[
        I32.since(3),
        array(&[I32, TEXT, I32, TEXT.since(1)]),
        TEXT.since(2), I32.since(1),
        array(&[
            I16, TEXT, UUID.since(10), I8.since(1),
            array(&[I16, I32, I32, I32.since(7), I32S, I32S, I32S.since(5)]),
            I32.since(8),
        ]),
        I32.since(8).until(10), I16.since(13),
    ]),
    ("OffsetCommit", &[I32.since(3), array(&[TEXT.until(9), UUID.since(10), array(&[I32, I16])])]),
    ("OffsetFetch", &[
        I32.since(3),
        array(&[TEXT, array(&[I32, I64, I32.since(5), TEXT, I16])]).until(7),
        I16.since(2).until(7),
        array(&[
            TEXT,
            array(&[TEXT.until(9), UUID.since(10), array(&[I32, I64, I32, TEXT, I16])]),
            I16,
        ]).since(8),
    ]),
    ("FindCoordinator", &[
        I32.since(1), I16.until(3), TEXT.since(1).until(3), I32.until(3), TEXT.until(3),
        I32.until(3),
        array(&[TEXT, I32, TEXT, I32, I16, TEXT]).since(4),
    ]),
    ("JoinGroup", &[
        I32.since(2), I16, I32, TEXT.since(7), TEXT, TEXT, I8.since(9), TEXT,
        array(&[TEXT, TEXT.since(5), BLOB]),
    ]),
    ("Heartbeat", &[I32.since(1), I16]),
    ("LeaveGroup", &[I32.since(1), I16, array(&[TEXT, TEXT, I16]).since(3)]),
    ("SyncGroup", &[I32.since(1), I16, TEXT.since(5), TEXT.since(5), BLOB]),
    ("DescribeGroups", &[
        I32.since(1),
        array(&[
            I16, TEXT.since(6), TEXT, TEXT, TEXT, TEXT,
            array(&[TEXT, TEXT.since(4), TEXT, TEXT, BLOB, BLOB]),
            I32.since(3),
        ]),
    ]),
    ("ListGroups", &[I32.since(1), I16, array(&[TEXT, TEXT, TEXT.since(4), TEXT.since(5)])]),
    ("SaslHandshake", &[I16, TEXTS]),
    ("ApiVersions", &[
        I16,
        array(&[I16, I16, I16]),
        I32.since(1),
        array(&[TEXT, I16, I16]).since(3).tag(0),
        I64.since(3).tag(1),
        array(&[TEXT, I16, I16]).since(3).tag(2),
        I8.since(3).tag(3),
    ]),
    ("CreateTopics", &[
        I32,
        array(&[
            TEXT, UUID.since(7), I16, TEXT, I16.since(5).tag(0), I32.since(5), I16.since(5),
            array(&[TEXT, TEXT, I8, I8, I8]).since(5),
        ]),
    ]),
    ("DeleteTopics", &[I32, array(&[TEXT, UUID.since(6), I16, TEXT.since(5)])]),
    ("DeleteRecords", &[I32, array(&[TEXT, array(&[I32, I64, I16])])]),
    ("InitProducerId", &[I32, I16, I64, I16]),
    ("OffsetForLeaderEpoch", &[I32, array(&[TEXT, array(&[I16, I32, I32, I64])])]),
    ("AddPartitionsToTxn", &[
        I32, I16.since(4),
        array(&[TEXT, array(&[TEXT, array(&[I32, I16])])]).since(4),
        array(&[TEXT, array(&[I32, I16])]).until(3),
    ]),
    ("AddOffsetsToTxn", &[I32, I16]),
    ("EndTxn", &[I32, I16, I64.since(5), I16.since(5)]),
    ("WriteTxnMarkers", &[array(&[I64, array(&[TEXT, array(&[I32, I16])])])]),
    ("TxnOffsetCommit", &[I32, array(&[TEXT.until(5), UUID.since(6), array(&[I32, I16])])]),
    ("DescribeAcls", &[I32, I16, TEXT, array(&[I8, TEXT, I8, array(&[TEXT, TEXT, I8, I8])])]),
    ("CreateAcls", &[I32, array(&[I16, TEXT])]),
    ("DeleteAcls", &[
        I32,
        array(&[I16, TEXT, array(&[I16, TEXT, I8, TEXT, I8, TEXT, TEXT, I8, I8])]),
    ]),
    ("DescribeConfigs", &[
        I32,
        array(&[
            I16, TEXT, I8, TEXT,
            array(&[TEXT, TEXT, I8, I8, I8, array(&[TEXT, TEXT, I8]), I8.since(3), TEXT.since(3)]),
        ]),
    ]),
    ("AlterConfigs", &[I32, array(&[I16, TEXT, I8, TEXT])]),
    ("DescribeLogDirs", &[
        I32, I16.since(3),
        array(&[
            I16, TEXT,
            array(&[TEXT, array(&[I32, I64, I64, I8])]),
            I64.since(4), I64.since(4), I8.since(5),
        ]),
    ]),
    ("SaslAuthenticate", &[I16, TEXT, BLOB, I64.since(1)]),
    ("CreatePartitions", &[I32, array(&[TEXT, I16, TEXT])]),
    ("DeleteGroups", &[I32, array(&[TEXT, I16, TEXT.since(3)])]),
    ("ElectLeaders", &[I32, I16.since(1), array(&[TEXT, array(&[I32, I16, TEXT])])]),
    ("IncrementalAlterConfigs", &[I32, array(&[I16, TEXT, I8, TEXT])]),
    ("AlterPartitionReassignments", &[
        I32, I8.since(1), I16, TEXT,
        array(&[TEXT, array(&[I32, I16, TEXT])]),
    ]),
    ("ListPartitionReassignments", &[
        I32, I16, TEXT,
        array(&[TEXT, array(&[I32, I32S, I32S, I32S])]),
    ]),
    ("OffsetDelete", &[I16, I32, array(&[TEXT, array(&[I32, I16])])]),
    ("DescribeClientQuotas", &[
        I32, I16, TEXT,
        array(&[array(&[TEXT, TEXT]), array(&[TEXT, I64])]),
    ]),
    ("AlterClientQuotas", &[I32, array(&[I16, TEXT, array(&[TEXT, TEXT])])]),
    ("DescribeUserScramCredentials", &[
        I32, I16, TEXT,
        array(&[TEXT, I16, TEXT, array(&[I8, I32])]),
    ]),
    ("AlterUserScramCredentials", &[I32, array(&[TEXT, I16, TEXT])]),
    ("DescribeQuorum", &[
        I16, TEXT.since(2),
        array(&[
            TEXT,
            array(&[
                I32, I16, TEXT.since(2), I32, I32, I64,
                array(&[I32, UUID.since(2), I64, I64.since(1), I64.since(1)]),
                array(&[I32, UUID.since(2), I64, I64.since(1), I64.since(1)]),
            ]),
        ]),
        array(&[I32, array(&[TEXT, TEXT, I16])]).since(2),
    ]),
    ("UpdateFeatures", &[I32, I16, TEXT, array(&[TEXT, I16, TEXT]).until(1)]),
    ("DescribeCluster", &[
        I32, I16, TEXT, I8.since(1), TEXT, I32,
        array(&[I32, TEXT, I32, TEXT, I8.since(2)]),
        I32,
    ]),
    ("DescribeProducers", &[
        I32,
        array(&[TEXT, array(&[I32, I16, TEXT, array(&[I64, I32, I32, I64, I32, I64])])]),
    ]),
    ("UnregisterBroker", &[I32, I16, TEXT]),
    ("DescribeTransactions", &[
        I32,
        array(&[I16, TEXT, TEXT, I32, I64, I64, I16, array(&[TEXT, I32S])]),
    ]),
    ("ListTransactions", &[I32, I16, TEXTS, array(&[TEXT, I64, TEXT])]),
    ("ConsumerGroupHeartbeat", &[
        I32, I16, TEXT, TEXT, I32, I32,
        nullable(&[array(&[UUID, I32S])]),
    ]),
    ("ConsumerGroupDescribe", &[
        I32,
        array(&[
            I16, TEXT, TEXT, TEXT, I32, I32, TEXT,
            array(&[
                TEXT, TEXT, TEXT, I32, TEXT, TEXT, TEXTS, TEXT,
                structure(&[array(&[UUID, TEXT, I32S])]),
                structure(&[array(&[UUID, TEXT, I32S])]),
                I8.since(1),
            ]),
            I32,
        ]),
    ]),
    ("GetTelemetrySubscriptions", &[I32, I16, UUID, I32, numbers(1), I32, I32, I8, TEXTS]),
    ("PushTelemetry", &[I32, I16]),
    ("ListConfigResources", &[I32, I16, array(&[TEXT, I8.since(1)])]),
    ("DescribeTopicPartitions", &[
        I32,
        array(&[
            I16, TEXT, UUID, I8,
            array(&[I16, I32, I32, I32, I32S, I32S, I32S, I32S, I32S]),
            I32,
        ]),
        nullable(&[TEXT, I32]),
    ]),
    ("ShareGroupHeartbeat", &[
        I32, I16, TEXT, TEXT, I32, I32,
        nullable(&[array(&[UUID, I32S])]),
    ]),
    ("ShareGroupDescribe", &[
        I32,
        array(&[
            I16, TEXT, TEXT, TEXT, I32, I32, TEXT,
            array(&[TEXT, TEXT, I32, TEXT, TEXT, TEXTS, structure(&[array(&[UUID, TEXT, I32S])])]),
            I32,
        ]),
    ]),
    ("ShareFetch", &[
        I32, I16, TEXT, I32,
        array(&[
            UUID,
            array(&[
                I32, I16, TEXT, I16, TEXT, structure(&[I32, I32]), BLOB,
                array(&[I64, I64, I16]),
            ]),
        ]),
        array(&[I32, TEXT, I32, TEXT]),
    ]),
    ("ShareAcknowledge", &[
        I32, I16, TEXT, I32.since(2),
        array(&[UUID, array(&[I32, I16, TEXT, structure(&[I32, I32])])]),
        array(&[I32, TEXT, I32, TEXT]),
    ]),
    ("AddRaftVoter", &[I32, I16, TEXT]),
    ("RemoveRaftVoter", &[I32, I16, TEXT]),
    ("DescribeShareGroupOffsets", &[
        I32,
        array(&[
            TEXT,
            array(&[TEXT, UUID, array(&[I32, I64, I32, I64.since(1), I16, TEXT])]),
            I16, TEXT,
        ]),
    ]),
    ("AlterShareGroupOffsets", &[I32, I16, TEXT, array(&[TEXT, UUID, array(&[I32, I16, TEXT])])]),
    ("DeleteShareGroupOffsets", &[I32, I16, TEXT, array(&[TEXT, UUID, I16, TEXT])]),
    ("Monitoring", &[I16, BLOB]),
];

const I8: Field = fixed(1);
const I16: Field = fixed(2);
const I32: Field = fixed(4);
const I64: Field = fixed(8);
const UUID: Field = fixed(16);
const I32S: Field = numbers(4);
const TEXT: Field = text();
const TEXTS: Field = texts();
const BLOB: Field = blob();
