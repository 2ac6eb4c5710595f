//! The same requests go to Apache Kafka, with the folder store of its own tests, and to
//! Streamgauge. The answers must be equal, except for those in [`DIFFERENCES`].

use std::collections::BTreeMap;
use std::fs;

use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{CreateTopicsRequest, IncrementalAlterConfigsRequest};
use streamgauge_tests::broker::{Broker, Peer, empty_directory, only_streamgauge};
use streamgauge_tests::fetch::tiered_kafka;
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::text;

use super::{
    Client, EARLIEST, EARLIEST_LOCAL, FIRST_MS, LATEST, SETTINGS, Store, TIME_MAX, fetch_request,
};

/// Each with Streamgauge's offset.
const DIFFERENCES: [(&str, i64); 4] = [
    // Kafka looks for the largest timestamp only in its local segments.
    ("all remote: ListOffsets -3", 299),
    ("empty policy: ListOffsets -3", 299),
    // Kafka goes on naming the last offset that it has uploaded, also once that is deleted.
    ("deleted to 300: ListOffsets -5", -1),
    ("deleted to 350: ListOffsets -5", -1),
];

const KAFKAS_STORE: [&str; 7] = [
    "remote.log.storage.manager.class.name=\
     org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
    "remote.log.metadata.manager.listener.name=PLAINTEXT",
    "rlmm.config.remote.log.metadata.topic.replication.factor=1",
    "rlmm.config.remote.log.metadata.topic.min.isr=1",
    "rlmm.config.remote.log.metadata.topic.num.partitions=1",
    "log.initial.task.delay.ms=100",
    "remote.fetch.max.wait.ms=30000",
];

/// Old records leave the disk at once, and recent ones stay in the active segment. So both brokers
/// have their border at the same offset, although they upload different pieces.
const TIERED: &str = "ON retention.ms=-1 local.retention.ms=3600000";

/// The configs of a new topic, and a change of them. `ON` stands for `remote.storage.enable=true`,
/// and a name without a value is deleted.
#[rustfmt::skip]
const CONFIGS: [(&str, &str); 28] = [
    ("ON cleanup.policy=compact", ""),
    ("ON cleanup.policy=compact,delete", ""),
    ("cleanup.policy=compact", "ON"),
    ("cleanup.policy=compact", "ON cleanup.policy=delete"),
    ("ON", "cleanup.policy=compact"),
    ("ON", "cleanup.policy="),
    ("ON", "remote.storage.enable=false"),
    ("ON", "remote.storage.enable"),
    ("ON", "remote.storage.enable=false remote.log.delete.on.disable=true"),
    ("ON", "remote.storage.enable=false remote.log.delete.on.disable=true cleanup.policy=compact"),
    ("ON remote.log.delete.on.disable=true", "remote.storage.enable=false"),
    ("ON", "remote.log.copy.disable=true"),
    ("ON local.retention.ms=6", "remote.log.copy.disable=true"),
    ("ON local.retention.bytes=6", "remote.log.copy.disable=true"),
    ("ON retention.ms=6 local.retention.ms=6", "remote.log.copy.disable=true"),
    ("ON local.retention.ms=6 remote.log.copy.disable=true", ""),
    ("local.retention.ms=6 remote.log.copy.disable=true", ""),
    ("ON retention.ms=5 local.retention.ms=6", ""),
    ("ON retention.ms=5 local.retention.ms=-1", ""),
    ("ON retention.ms=-1 local.retention.ms=6", ""),
    ("ON retention.ms=-1 local.retention.ms=-1", ""),
    ("ON retention.bytes=5 local.retention.bytes=6", ""),
    ("ON retention.bytes=5 local.retention.bytes=-1", ""),
    ("ON local.retention.ms=6", "retention.ms=5"),
    ("retention.ms=5 local.retention.ms=6", "ON"),
    ("retention.ms=5 local.retention.ms=6", ""),
    ("ON local.retention.ms=-3", ""),
    ("remote.storage.enable=maybe", ""),
];

const CONFIGS_WITHOUT_STORE: [(&str, &str); 5] = [
    ("ON", ""),
    ("", "ON"),
    ("local.retention.ms=5", ""),
    ("remote.log.copy.disable=true", ""),
    ("remote.log.delete.on.disable=true", ""),
];

/// By question: the error code, and what else the answer says.
type Answers = BTreeMap<String, Vec<i64>>;

struct Scenario {
    client: Client,
    /// The timestamp that offset 0 would have among the recent records.
    recent_ms: i64,
    answers: Answers,
}

fn pairs(configs: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    configs
        .split_whitespace()
        .map(|it| match it.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None if it == "ON" => ("remote.storage.enable", Some("true")),
            None => (it, None),
        })
}

impl Scenario {
    fn offsets(&mut self) {
        let (client, recent_ms) = (self.client, self.recent_ms);
        assert_eq!(self.create("plain", "retention.ms=-1"), 0);
        assert_eq!(self.create("kept", &format!("{TIERED} cleanup.policy=")), 0);
        for topic in ["events", "recent", "ending"] {
            assert_eq!(self.create(topic, TIERED), 0);
        }
        client.await_offset("events", LATEST, 0);
        self.look("empty", "events");
        client.write_at("recent", 0..400, recent_ms);
        // Kafka refuses a search by time until it has loaded the partition's remote metadata.
        client.await_offset("recent", recent_ms, 0);
        self.look("all local", "recent");
        for topic in ["plain", "kept", "events", "ending"] {
            client.write(topic, 0..300);
        }
        self.look("not tiered", "plain");
        for topic in ["kept", "events", "ending"] {
            client.await_offset(topic, EARLIEST_LOCAL, 300);
        }
        self.look("empty policy", "kept");
        self.delete("kept", 100);
        self.look("all remote", "events");

        client.write_at("events", 300..400, recent_ms);
        self.look("both tiers", "events");
        for offset in [401, 150, 100, 300, 350] {
            self.delete("events", offset);
            self.look(&format!("deleted to {offset}"), "events");
        }

        client.write_at("ending", 300..400, recent_ms);
        let no_copies = "remote.log.copy.disable=true local.retention.ms=-2";
        assert_eq!(self.alter("ending", no_copies), 0);
        self.look("no copies", "ending");
        let off = "remote.storage.enable=false remote.log.delete.on.disable=true";
        assert_eq!(self.alter("ending", off), 0);
        client.await_offset("ending", EARLIEST, 300);
        self.look("switched off", "ending");
    }

    fn configs(&mut self, cases: &[(&str, &str)]) {
        for (number, (first, change)) in cases.iter().enumerate() {
            let topic = format!("configs-{number}");
            let mut codes = vec![self.create(&topic, first)];
            codes.extend((!change.is_empty()).then(|| self.alter(&topic, change)));
            self.answers
                .insert(format!("[{first}], then [{change}]"), codes);
        }
    }

    /// Asks for all kinds of offsets, and fetches below, at and above each start and the end.
    fn look(&mut self, stage: &str, topic: &str) {
        let old = [123_001, 299_000, 299_001].map(|it| FIRST_MS + it);
        let recent = [360_000, 399_001].map(|it| self.recent_ms + it);
        for timestamp in (-6..=0).chain(old).chain(recent) {
            // Now and then, Kafka lets a search time out that needs no waiting.
            let found = poll(TIME_MAX, || {
                let found = self.client.list_offset(topic, timestamp);
                found.filter(|it| it.error_code != ErrorCode::RequestTimedOut.code())
            });
            let found = found.expect("an answer to ListOffsets");
            let answer = vec![found.error_code.into(), found.offset, found.timestamp];
            self.answers
                .insert(format!("{stage}: ListOffsets {timestamp}"), answer);
        }
        let end = self.client.offset(topic, LATEST).unwrap();
        for offset in [-1, 0, 149, 150, 299, 300, 349, 350, 400, 401] {
            let wait_ms = if offset < end { 60_000 } else { 0 };
            let request = fetch_request(&[topic], offset, wait_ms);
            let mut response = self.client.wire().ask(11, &request).unwrap();
            let data = response.responses.remove(0).partitions.remove(0);
            let mut answer = vec![i64::from(data.error_code)];
            if data.error_code == 0 {
                answer.extend([data.log_start_offset, data.high_watermark]);
                // How many more batches come depends on the segments and the objects.
                let first = BatchIter::new(data.records.unwrap_or_default()).next();
                answer.extend(first.map(|it| it.unwrap().0.base_offset));
            }
            self.answers
                .insert(format!("{stage}: Fetch {offset}"), answer);
        }
    }

    fn delete(&mut self, topic: &str, offset: i64) {
        let (error_code, start) = self.client.try_delete_records(topic, offset);
        let question = format!("DeleteRecords {topic} {offset}");
        self.answers
            .insert(question, vec![error_code.into(), start]);
    }

    fn create(&self, topic: &str, configs: &str) -> i64 {
        let configs = pairs(configs).map(|(name, value)| {
            let config = CreatableTopicConfig::default().with_name(text(name));
            config.with_value(value.map(text))
        });
        let topic = CreatableTopic::default()
            .with_name(text(topic))
            .with_num_partitions(1)
            .with_replication_factor(1)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_timeout_ms(60_000)
            .with_topics(vec![topic]);
        let answer = self.client.wire().ask(5, &request).unwrap();
        answer.topics[0].error_code.into()
    }

    fn alter(&self, topic: &str, configs: &str) -> i64 {
        const TOPIC: i8 = 2;
        let configs = pairs(configs).map(|(name, value)| {
            AlterableConfig::default()
                .with_name(text(name))
                // 0 sets, and 1 deletes.
                .with_config_operation(value.is_none().into())
                .with_value(value.map(text))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(topic))
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let answer = self.client.wire().ask(1, &request).unwrap();
        answer.responses[0].error_code.into()
    }
}

fn kafka(name: &str, has_store: bool) -> Option<Broker> {
    if only_streamgauge("a comparison with it") {
        return None;
    }
    tiered_kafka()?;
    let (directory, mut settings) = (empty_directory("e2e", name), Vec::new());
    if has_store {
        let store = directory.join("store");
        fs::create_dir(&store).unwrap();
        settings.push(format!("rsm.config.dir={}", store.display()));
        settings.extend(SETTINGS.into_iter().chain(KAFKAS_STORE).map(str::to_owned));
    }
    let program = Box::new(|| tiered_kafka().unwrap());
    Some(Broker::start_in(directory, Peer::Kafka, program, settings))
}

/// Returns the questions whose answers differ, with Kafka's and Streamgauge's.
fn compare(brokers: [&Broker; 2], run: impl Fn(&mut Scenario)) -> BTreeMap<String, [Vec<i64>; 2]> {
    let recent_ms = now_ms() - 400_000;
    let [theirs, ours] = brokers.map(|broker| {
        let mut scenario = Scenario {
            client: Client(broker.address()),
            recent_ms,
            answers: Answers::new(),
        };
        run(&mut scenario);
        scenario.answers
    });
    assert!(theirs.keys().eq(ours.keys()) && !ours.is_empty());
    let both = theirs.into_iter().zip(ours.into_values());
    let different = both.filter(|((_, theirs), ours)| theirs != ours);
    BTreeMap::from_iter(different.map(|((question, theirs), ours)| (question, [theirs, ours])))
}

#[test]
fn offsets_and_errors_are_those_of_kafkas_tiered_storage() {
    let Some(kafka) = kafka("tiering-kafka", true) else {
        return;
    };
    let store = Store::new();
    let (ours, _) = store.broker("tiering-beside-kafka", &[]);
    let different = compare([&kafka, &ours], |scenario| {
        scenario.offsets();
        scenario.configs(&CONFIGS);
    });
    let offsets = different.iter().map(|(question, [_, ours])| {
        // An error has no offset.
        let offset = ours.get(1).filter(|_| ours[0] == 0);
        (question.as_str(), offset.copied())
    });
    let expected = BTreeMap::from(DIFFERENCES.map(|(question, offset)| (question, Some(offset))));
    assert_eq!(BTreeMap::from_iter(offsets), expected, "{different:#?}");
}

#[test]
fn a_broker_without_a_store_refuses_what_kafka_does() {
    let Some(kafka) = kafka("tiering-kafka-off", false) else {
        return;
    };
    let ours = Broker::start("tiering-off");
    let different = compare([&kafka, &ours], |it| it.configs(&CONFIGS_WITHOUT_STORE));
    assert_eq!(different, BTreeMap::new());
}
