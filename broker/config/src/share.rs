//! The settings of share groups (KIP-932) in typed form: those of the broker, and those in force
//! for one group.

use super::broker::Reader;
use super::group::{self, Bounded, OffsetReset};
use super::settings::{BrokerLayers, ConfigImage, ConfigMap, StaticSettings, dynamic_long};

/// A broker's settings for share groups. Building this parses text, so callers should cache it.
#[derive(Clone, Debug)]
pub struct ShareConfig {
    /// The maximum number of members in one group.
    pub group_size_max: usize,
    /// The maximum number of share sessions on this broker.
    pub sessions_max: usize,
    pub state_topic_partitions: i32,
    pub state_topic_replication_factor: i16,
    pub state_topic_min_isr: i32,
    pub state_topic_segment_bytes: i32,
    pub state_write_timeout_ms: i64,
    node_id: i32,
    session_timeout: Limits,
    heartbeat_interval: Limits,
    assignment_interval: Limits,
    record_lock_duration: Limits,
    delivery_count_limit: Limits,
    record_locks: Limits,
}

/// The settings in force for one share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareGroupConfig {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    /// The minimum time between two assignments.
    pub assignment_interval_ms: i32,
    pub record_lock_duration_ms: i32,
    pub delivery_count_limit: i16,
    /// How far past a partition's start offset records may be acquired.
    pub partition_max_record_locks: i32,
    pub auto_offset_reset: OffsetReset,
    pub reads_committed: bool,
    pub may_renew: bool,
    /// The group's dead-letter topic. It has not been validated against the [`DeadLetterPolicy`] or
    /// the topic's own settings.
    pub dead_letter_topic: Option<String>,
    /// Whether a dead letter has the key and the value of its record.
    pub copies_dead_letters: bool,
}

/// The broker's requirements for dead-letter topics (KIP-1191).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterPolicy {
    /// The required prefix of the topic name. Empty allows any name.
    pub topic_prefix: String,
    pub creates_topics: bool,
}

/// The broker's default and bounds for a numeric group setting.
#[derive(Clone, Copy, Debug)]
struct Limits {
    name: &'static str,
    default: i32,
    min: i32,
    max: i32,
}

impl Limits {
    /// The group's value or the default. As in Kafka, the group's value is clamped to the bounds,
    /// which may have changed since it was set.
    fn value(self, overrides: &ConfigMap) -> i32 {
        let own = group::own_value(overrides, self.name);
        own.map_or(self.default, |own| own.min(self.max).max(self.min))
    }
}

impl ShareConfig {
    /// The effective settings of a group. This is cheap enough to call for each request.
    pub fn of_group(&self, image: &dyn ConfigImage, group_id: &str) -> ShareGroupConfig {
        let none = ConfigMap::new();
        let overrides = image.group_overrides().get(group_id).unwrap_or(&none);
        let mut config = self.resolve(overrides);
        let own = overrides.get(self.assignment_interval.name);
        let dynamic = dynamic_long(image, self.node_id, group::ASSIGNMENT_INTERVAL.default);
        if let (None, Some(Ok(interval_ms))) = (own, dynamic.map(i32::try_from)) {
            config.assignment_interval_ms = interval_ms;
        }
        config
    }

    /// The settings of a group with these overrides, on a broker without dynamic settings.
    pub fn resolve(&self, overrides: &ConfigMap) -> ShareGroupConfig {
        let text = |name: &str| overrides.get(name).map(|text| text.trim());
        let flag = |name: &str| text(name).map(|text| text.eq_ignore_ascii_case("true"));
        let delivery_count_limit = self.delivery_count_limit.value(overrides);
        let reset = text(group::AUTO_OFFSET_RESET).and_then(OffsetReset::parse);
        let dead_letter_topic = text(group::DEAD_LETTER_TOPIC).filter(|name| !name.is_empty());
        ShareGroupConfig {
            session_timeout_ms: self.session_timeout.value(overrides),
            heartbeat_interval_ms: self.heartbeat_interval.value(overrides),
            assignment_interval_ms: self.assignment_interval.value(overrides),
            record_lock_duration_ms: self.record_lock_duration.value(overrides),
            delivery_count_limit: i16::try_from(delivery_count_limit).unwrap_or(i16::MAX),
            partition_max_record_locks: self.record_locks.value(overrides),
            auto_offset_reset: reset.unwrap_or(OffsetReset::Latest),
            reads_committed: text(group::ISOLATION_LEVEL) == Some("read_committed"),
            may_renew: flag(group::RENEW_ENABLE).unwrap_or(true),
            dead_letter_topic: dead_letter_topic.map(str::to_owned),
            copies_dead_letters: flag(group::DEAD_LETTER_COPY).unwrap_or(false),
        }
    }
}

impl DeadLetterPolicy {
    /// Reads the current policy. Both of its settings can change at run time.
    pub fn of(image: &dyn ConfigImage, node_id: i32, settings: &StaticSettings) -> Self {
        let layers = BrokerLayers::new(image, node_id, settings);
        let prefix = layers.value("errors.deadletterqueue.topic.name.prefix");
        let creates = layers.value("errors.deadletterqueue.auto.create.topics.enable");
        Self {
            topic_prefix: prefix.map(|it| it.to_string()).unwrap_or_default(),
            creates_topics: creates.and_then(|it| it.as_bool()) == Some(true),
        }
    }
}

impl Reader<'_> {
    pub(super) fn share(&self) -> ShareConfig {
        let limits = |bounded: Bounded| Limits {
            name: bounded.name,
            default: self.number(bounded.default),
            min: self.number(bounded.min),
            max: self.number(bounded.max),
        };
        ShareConfig {
            group_size_max: self.number("group.share.max.size"),
            sessions_max: self.number("group.share.max.share.sessions"),
            state_topic_partitions: self.number("share.coordinator.state.topic.num.partitions"),
            state_topic_replication_factor: self
                .number("share.coordinator.state.topic.replication.factor"),
            state_topic_min_isr: self.number("share.coordinator.state.topic.min.isr"),
            state_topic_segment_bytes: self.number("share.coordinator.state.topic.segment.bytes"),
            state_write_timeout_ms: self.number("share.coordinator.write.timeout.ms"),
            node_id: self.number("node.id"),
            session_timeout: limits(group::SHARE_SESSION_TIMEOUT),
            heartbeat_interval: limits(group::SHARE_HEARTBEAT_INTERVAL),
            assignment_interval: limits(group::ASSIGNMENT_INTERVAL),
            record_lock_duration: limits(group::RECORD_LOCK_DURATION),
            delivery_count_limit: limits(group::DELIVERY_COUNT_LIMIT),
            record_locks: limits(group::RECORD_LOCKS),
        }
    }
}

/// The settings that contradict another, with the reason. Unlike in Kafka, a default
/// may lie outside the bounds, which only limit the groups' values.
pub(super) fn conflicts(settings: &StaticSettings) -> Vec<(&'static str, String)> {
    let number = |name| settings.value(name).and_then(|value| value.as_integer());
    let mut found = Vec::new();
    for Bounded { min, max, .. } in group::SHARE_NUMBERS {
        if number(min) > number(max) {
            found.push((min, format!("{min} must not be greater than {max}")));
        }
    }
    let heartbeat = group::SHARE_HEARTBEAT_INTERVAL.default;
    let session = group::SHARE_SESSION_TIMEOUT.default;
    if number(heartbeat) >= number(session) {
        let reason = format!("{heartbeat} must be less than {session}");
        found.push((heartbeat, reason));
    }
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{BrokerConfig, ConfigLoader};

    #[derive(Default)]
    struct Image {
        defaults: ConfigMap,
        groups: BTreeMap<String, ConfigMap>,
    }

    impl ConfigImage for Image {
        fn topic_overrides(&self, _: &str) -> Option<&ConfigMap> {
            None
        }

        fn broker_overrides(&self, broker: Option<i32>) -> Option<&ConfigMap> {
            broker.is_none().then_some(&self.defaults)
        }

        fn group_overrides(&self) -> &BTreeMap<String, ConfigMap> {
            &self.groups
        }
    }

    fn map(settings: &str) -> ConfigMap {
        let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    fn load(settings: &str) -> Result<BrokerConfig, String> {
        let mut loader = ConfigLoader::new();
        loader.file("server.properties", &settings.replace(' ', "\n"));
        loader.finish("here").map_err(|error| error.to_string())
    }

    #[test]
    fn a_group_without_settings_has_kafkas_defaults() {
        let share = load("").unwrap().share();
        let expected = ShareGroupConfig {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            record_lock_duration_ms: 30_000,
            delivery_count_limit: 5,
            partition_max_record_locks: 2_000,
            auto_offset_reset: OffsetReset::Latest,
            reads_committed: false,
            may_renew: true,
            dead_letter_topic: None,
            copies_dead_letters: false,
        };
        assert_eq!(share.of_group(&Image::default(), "g"), expected);
        assert_eq!((share.group_size_max, share.sessions_max), (200, 2_000));
    }

    #[test]
    fn the_settings_of_client_test_suites_are_accepted() {
        let config = load(
            "group.share.enable=true group.coordinator.rebalance.protocols=classic,consumer,share \
             group.share.min.record.lock.duration.ms=1000 group.share.record.lock.duration.ms=1000 \
             share.coordinator.state.topic.replication.factor=1 \
             share.coordinator.state.topic.min.isr=1",
        );
        let share = config.unwrap().share();
        assert_eq!(share.resolve(&map("")).record_lock_duration_ms, 1_000);
        assert_eq!(share.state_topic_replication_factor, 1);
    }

    #[test]
    fn a_groups_values_win_over_the_brokers_but_not_over_its_bounds() {
        let own = "share.assignment.interval.ms=7 share.record.lock.duration.ms=1000 \
                   share.delivery.count.limit=20 share.isolation.level=read_committed \
                   share.renew.acknowledge.enable=FALSE share.auto.offset.reset=earliest \
                   errors.deadletterqueue.topic.name=dlq.a \
                   errors.deadletterqueue.copy.record.enable=true";
        let image = Image {
            defaults: map(
                "group.share.assignment.interval.ms=3 errors.deadletterqueue.topic.name.prefix=",
            ),
            groups: BTreeMap::from([("g".to_owned(), map(own))]),
        };
        let config = load("").unwrap();
        let other = config.share().of_group(&image, "other");
        assert_eq!(other.assignment_interval_ms, 3);
        let expected = ShareGroupConfig {
            assignment_interval_ms: 7,
            record_lock_duration_ms: 15_000,
            delivery_count_limit: 10,
            auto_offset_reset: OffsetReset::Earliest,
            reads_committed: true,
            may_renew: false,
            dead_letter_topic: Some("dlq.a".to_owned()),
            copies_dead_letters: true,
            ..other
        };
        assert_eq!(config.share().of_group(&image, "g"), expected);
        let prefix = |image: &Image| DeadLetterPolicy::of(image, 1, &config.settings).topic_prefix;
        assert_eq!([prefix(&Image::default()), prefix(&image)], ["dlq.", ""]);
    }

    #[test]
    fn broker_settings_that_contradict_each_other_are_refused() {
        for (settings, reason) in [
            ("group.share.min.session.timeout.ms=60001", "greater than"),
            ("group.share.session.timeout.ms=5000", "must be less than"),
        ] {
            let error = format!("{:?}", load(settings).err());
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn group_settings_are_checked_against_the_brokers_bounds() {
        let config = load("group.share.min.session.timeout.ms=1000").unwrap();
        let check = |settings: &str| group::check(&map(settings), &config.settings);
        for valid in [
            "share.record.lock.duration.ms=15000 share.partition.max.record.locks=4000",
            "share.delivery.count.limit=2 share.assignment.interval.ms=0",
            "share.auto.offset.reset=by_duration:PT1H errors.deadletterqueue.topic.name=",
        ] {
            assert_eq!(check(valid), Ok(()), "{valid}");
        }
        for (invalid, reason) in [
            ("share.record.lock.duration.ms=14999", "from 15000"),
            ("share.partition.max.record.locks=4001", "to 4000"),
            ("share.delivery.count.limit=11", "to 10"),
            ("share.session.timeout.ms=5000", "greater than share.heart"),
            ("share.isolation.level=READ_COMMITTED", "must be one of"),
            ("share.auto.offset.reset=none", "by_duration"),
            ("share.renew.acknowledge.enable=1", "true or false"),
            ("errors.deadletterqueue.topic.name=__a", "must not start"),
            ("share.unknown=1", "Unknown group config name"),
        ] {
            let error = check(invalid).unwrap_err();
            assert!(error.contains(reason), "{invalid}: {error}");
        }
    }

    #[test]
    fn durations_are_read_as_java_reads_them() {
        let parse = |text: &str| OffsetReset::parse(&format!("by_duration:{text}"));
        for (text, ms) in [
            ("P2DT3H4M5.678S", 183_845_678),
            ("p1d", 86_400_000),
            ("PT90M", 5_400_000),
            ("PT0,5S", 500),
            ("PT0.000999999S", 0),
        ] {
            assert_eq!(parse(text), Some(OffsetReset::ByDurationMs(ms)), "{text}");
        }
        for text in ["", "P", "PT", "P1DT", "P1H", "P1W", "-PT1H", "PT1S1M"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(parse("P999999999999999999D"), None);
    }
}
