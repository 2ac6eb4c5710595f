//! Computes a mirror's configs. In order of precedence, they come from the link's `configs`, from
//! an operator's changes to the mirror, and from the effective values on the source.
//!
//! The metadata records the values that the link has set, so any other value was set by an
//! operator.

use streamgauge_client::admin::ConfigEntry;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::mirrors::ManagedConfigs;
use streamgauge_config::{
    AGGREGATION, BrokerLayers, ConfigMap, ConfigValue, RETENTION_CLOCK, TOPIC_DEFINITIONS,
    inherited_value, is_job_setting, topic_definition,
};

/// The configs that determine which records a mirror keeps. They are set even if both clusters have
/// the same default, so that a change of this cluster's default does not affect the mirror.
const ALWAYS_SET: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Configs that are never copied from the source: only the link's `configs` or an operator can
/// enable tiering or backups for a mirror.
const TIERING_SWITCHES: [&str; 4] = [
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
    REMOTE_ENABLE,
    streamgauge_config::remote::BACKUP,
];
const REMOTE_ENABLE: &str = "remote.storage.enable";

/// Configs whose broker defaults are not copied from the source, since they suit only its disks.
const OF_TIERED_TOPICS: [&str; 3] = [
    "file.delete.delay.ms",
    "local.retention.bytes",
    "local.retention.ms",
];

/// Copied only on promotion: it is a guarantee to producers, and on a mirror could only stall the
/// link.
const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// The inputs from which a mirror's configs are computed.
#[derive(Clone, Copy)]
pub struct Layers<'a> {
    /// The source topic's configs; `None` if the source does not describe them.
    pub source: Option<&'a [ConfigEntry]>,
    /// The `configs` of the link; `None` if no pattern matches the topic any more.
    pub link: Option<&'a ConfigMap>,
    pub current: &'a ConfigMap,
    pub managed: Option<&'a ManagedConfigs>,
    /// See [`defaults`].
    pub defaults: &'a ConfigMap,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Mirroring,
    Promotion,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    pub configs: ConfigMap,
    pub managed: Option<ManagedConfigs>,
    /// A message for each config in which an operator's value overrides the source's.
    pub overridden: Vec<String>,
    /// A message for each other config that differs from the source's.
    pub different: Vec<String>,
}

/// This cluster's default values for topic configs.
pub fn defaults(node: &Node) -> ConfigMap {
    node.controller.read(|image| {
        let layers = BrokerLayers::new(image, node.id(), &node.config.settings);
        let values = TOPIC_DEFINITIONS.iter().filter_map(|it| {
            let value = inherited_value(it, &layers).ok()?;
            Some((it.definition.name.to_owned(), value.to_string()))
        });
        values.collect()
    })
}

pub fn plan(layers: Layers<'_>, phase: Phase) -> Plan {
    let before = layers.managed.cloned().unwrap_or_default();
    let link = layers.link.unwrap_or(&before.from_link);
    let (mut wanted, mut different) = match layers.source {
        Some(entries) => take(entries, layers.defaults, phase),
        None => (before.from_source.clone(), Vec::new()),
    };
    let mut own = layers.current.clone();
    own.retain(|name, value| {
        let is_in = |configs: &ConfigMap| configs.get(name) == Some(value);
        let is_managed = match layers.managed {
            Some(it) => is_in(&it.from_source) || is_in(&it.from_link),
            // An earlier release copied configs only once, and an operator may have changed them
            // since. So follow the source only where that deletes no records that the current value
            // keeps.
            None => wanted
                .get(name)
                .is_some_and(|it| may_replace(name, value, it)),
        };
        !is_managed && !is_in(&wanted) && !link.contains_key(name)
    });
    let mut overridden = Vec::new();
    for entry in layers.source.unwrap_or_default() {
        let (name, Some(there)) = (&entry.name, &entry.value) else {
            continue;
        };
        let differs = |here: &&String| parse(name, here) != parse(name, there);
        let message = |here| format!("{name} is {here} here and {there} on the source");
        if let Some(here) = link.get(name).filter(differs) {
            different.push(format!("{}, since the link sets it", message(here)));
        } else if let Some(here) = own.get(name).filter(differs) {
            overridden.push(format!(
                "{}, since it is set on the mirror; delete it there to follow the source",
                message(here)
            ));
        }
    }
    wanted.retain(|name, _| !own.contains_key(name) && !link.contains_key(name));
    let tiering = link.get(REMOTE_ENABLE).or(own.get(REMOTE_ENABLE));
    if tiering.is_some_and(|it| parse(REMOTE_ENABLE, it) == parse(REMOTE_ENABLE, "true")) {
        overridden.extend(leave_out_compaction(&mut wanted));
    }
    let configs = [&wanted, &own, link].into_iter().flatten();
    let configs = ConfigMap::from_iter(configs.map(|(name, value)| (name.clone(), value.clone())));
    let mut managed = ManagedConfigs::default();
    (managed.from_source, managed.from_link) = (wanted, link.clone());
    Plan {
        configs,
        managed: (layers.source.is_some() || layers.managed.is_some()).then_some(managed),
        overridden,
        different,
    }
}

/// Removes `compact` from the cleanup policy, since a tiered topic cannot be compacted. `compact`
/// alone becomes the empty policy, as `delete` would remove records that the source keeps. Returns
/// a warning if the policy has changed.
fn leave_out_compaction(wanted: &mut ConfigMap) -> Option<String> {
    let policy = wanted.get_mut("cleanup.policy")?;
    let has = |name: &str| policy.split(',').any(|it| it.trim() == name);
    if !has("compact") {
        return None;
    }
    let rest = if has("delete") { "delete" } else { "" };
    let there = std::mem::replace(policy, rest.to_owned());
    Some(format!(
        "cleanup.policy is '{rest}' here and '{there}' on the source, since a tiered topic cannot \
         be compacted; switch {REMOTE_ENABLE} off to follow the source"
    ))
}

/// Selects the source's configs to set on a mirror, with a message for each one that is rejected.
fn take(entries: &[ConfigEntry], defaults: &ConfigMap, phase: Phase) -> (ConfigMap, Vec<String>) {
    let (mut taken, mut left) = (ConfigMap::new(), Vec::new());
    for entry in entries {
        let (name, Some(text)) = (entry.name.as_str(), &entry.value) else {
            continue;
        };
        let mut leave = |reason: &str| {
            left.push(format!("the source's {name}={text} is not taken: {reason}"));
        };
        let Some(known) = topic_definition(name).map(|it| &it.definition) else {
            if entry.is_own {
                leave("Streamgauge has no such config");
            }
            continue;
        };
        let default = defaults.get(name).and_then(|it| parse(name, it));
        let value = known.parse(text);
        let is_default = default.is_some() && value.as_ref().ok() == default.as_ref();
        let is_unused = !known.has_effect || OF_TIERED_TOPICS.contains(&name);
        if !entry.is_own && !ALWAYS_SET.contains(&name) && (is_default || is_unused) {
            continue;
        }
        let number = |value: Option<&ConfigValue>| value.and_then(ConfigValue::as_integer);
        match (name, value) {
            _ if is_job_setting(name) => {
                left.push(format!(
                    "the source's {name} is not taken: jobs do not move"
                ));
            }
            (_, Err(invalid)) => leave(&invalid.reason),
            ("flush.messages" | "flush.ms", _) if !is_default => {
                leave("here it could defer syncs, which by default precede each acknowledgement");
            }
            _ if TIERING_SWITCHES.contains(&name) && !is_default => {
                leave("each cluster has its own remote store; set it in the link's configs");
            }
            _ if name.ends_with(".throttled.replicas") => leave("it names the source's brokers"),
            (MIN_INSYNC_REPLICAS, _) if phase == Phase::Mirroring => {}
            (MIN_INSYNC_REPLICAS, Ok(value))
                if !entry.is_own && number(Some(&value)) < number(default.as_ref()) =>
            {
                leave("this cluster's default is higher");
            }
            _ => drop(taken.insert(name.to_owned(), text.clone())),
        }
    }
    // The source retains a job's results by write time. The mirror has no job, so set that clock
    // explicitly.
    let is_job = |it: &ConfigEntry| it.name == AGGREGATION && it.is_own;
    if entries.iter().any(is_job) {
        let clock = taken.entry(RETENTION_CLOCK.to_owned()).or_default();
        if !matches!(clock.as_str(), "record" | "newest") {
            "write".clone_into(clock);
        }
    }
    (taken, left)
}

fn parse(name: &str, text: &str) -> Option<ConfigValue> {
    topic_definition(name)?.definition.parse(text).ok()
}

/// Parses a numeric limit. A negative number means no limit, and becomes `u64::MAX`.
pub fn limit(text: &str) -> Option<u64> {
    let number: i64 = text.trim().parse().ok()?;
    Some(u64::try_from(number).unwrap_or(u64::MAX))
}

/// Whether a mirror keeps at least the same records with the `new` value.
fn may_replace(name: &str, old: &str, new: &str) -> bool {
    let limits = limit(old).zip(limit(new));
    ALWAYS_SET.contains(&name) && limits.is_some_and(|(old, new)| old <= new)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Reads `name=value` pairs that are separated by spaces.
    fn map(text: &str) -> ConfigMap {
        let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
        ConfigMap::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    fn entries(own: &ConfigMap, inherited: &ConfigMap) -> Vec<ConfigEntry> {
        let all = ConfigMap::from_iter(inherited.clone().into_iter().chain(own.clone()));
        let entry = |(name, value)| ConfigEntry {
            is_own: own.contains_key(&name),
            name,
            value: Some(value),
        };
        all.into_iter().map(entry).collect()
    }

    const DEFAULTS: &str = "retention.ms=7 segment.ms=7 min.insync.replicas=2 flush.ms=7";

    fn first_plan(own: &str, inherited: &str, current: &str, phase: Phase) -> Plan {
        let layers = Layers {
            source: Some(&entries(&map(own), &map(inherited))),
            link: None,
            current: &map(current),
            managed: None,
            defaults: &map(DEFAULTS),
        };
        plan(layers, phase)
    }

    #[test]
    fn a_config_of_the_source_is_taken_or_named() {
        for (own, inherited, taken, named) in [
            (
                "segment.ms=7",
                "retention.ms=7",
                "segment.ms=7 retention.ms=7",
                "",
            ),
            (
                "",
                "segment.ms=7 flush.ms=7 message.format.version=3.0",
                "",
                "",
            ),
            ("", "segment.ms=8 preallocate=true", "segment.ms=8", ""),
            ("min.insync.replicas=1", "", "min.insync.replicas=1", ""),
            ("", "min.insync.replicas=3", "min.insync.replicas=3", ""),
            ("", "min.insync.replicas=1", "", "min.insync.replicas"),
            ("confluent.placement=x", "", "", "confluent.placement"),
            ("", "unclean.leader.election.enable=true", "", "unclean"),
            ("segment.bytes=100", "", "", "segment.bytes"),
            ("flush.ms=1000", "", "", "flush.ms"),
            ("aggregation=x", "", "retention.clock=write", "aggregation"),
            (
                "leader.replication.throttled.replicas=0:1",
                "",
                "",
                "throttled",
            ),
        ] {
            let plan = first_plan(own, inherited, "", Phase::Promotion);
            assert_eq!(plan.configs, map(taken), "{own} {inherited}");
            assert_eq!(plan.different.is_empty(), named.is_empty(), "{plan:?}");
            assert!(plan.different.concat().contains(named), "{plan:?}");
        }
        let mirroring = first_plan("min.insync.replicas=3", "", "", Phase::Mirroring);
        assert_eq!(mirroring.configs, map(""));
    }

    #[test]
    fn a_mirror_of_an_earlier_release_follows_only_where_it_loses_no_records() {
        for (source, current, follows) in [
            ("retention.ms=-1", "retention.ms=5", true),
            ("retention.ms=5", "retention.ms=-1", false),
            ("cleanup.policy=compact", "cleanup.policy=delete", false),
            ("segment.ms=9", "segment.ms=5", false),
        ] {
            let plan = first_plan(source, "", current, Phase::Mirroring);
            assert_eq!(plan.configs, map(if follows { source } else { current }));
            assert_eq!(plan.overridden.is_empty(), follows);
        }
    }

    #[test]
    fn a_tiered_mirror_leaves_compaction_out_and_warns() {
        for (there, here) in [
            ("compact", ""),
            ("compact,delete", "delete"),
            ("delete", "delete"),
        ] {
            for phase in [Phase::Mirroring, Phase::Promotion] {
                let source = format!("cleanup.policy={there}");
                let plan = first_plan(&source, "", "remote.storage.enable=true", phase);
                let expected = format!("cleanup.policy={here} remote.storage.enable=true");
                assert_eq!(plan.configs, map(&expected));
                assert_eq!(plan.overridden.is_empty(), here == there);
                let untiered = first_plan(&source, "", "", phase);
                assert_eq!(untiered.configs, map(&source));
            }
        }
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        /// Each party sets and removes values of its own range, so a value shows who has set it.
        #[test]
        fn the_link_comes_before_the_operator_and_the_operator_before_the_source(
            steps in vec((0..3usize, 0..2usize, prop::option::of(1..4usize)), 0..30),
        ) {
            const NAMES: [&str; 2] = ["retention.ms", "segment.ms"];
            let defaults = map("retention.ms=7 segment.ms=7");
            let mut parties = [(); 3].map(|()| ConfigMap::new());
            let mut state = Plan { managed: Some(ManagedConfigs::default()), ..Plan::default() };
            for (party, name, value) in steps {
                let (name, value) = (NAMES[name], value.map(|it| (100 * party + it).to_string()));
                let set = |configs: &mut ConfigMap| match &value {
                    Some(value) => configs.insert(name.to_owned(), value.clone()),
                    None => configs.remove(name),
                };
                set(&mut parties[party]);
                if party == 1 {
                    set(&mut state.configs);
                }
                let [link, operator, source] = &mut parties;
                operator.retain(|name, _| !link.contains_key(name));
                let layers = Layers {
                    source: Some(&entries(source, &defaults)),
                    link: Some(link),
                    current: &state.configs,
                    managed: state.managed.as_ref(),
                    defaults: &defaults,
                };
                let next = plan(layers, Phase::Mirroring);
                for name in NAMES {
                    let expected = [&*link, operator, source, &defaults].map(|it| it.get(name));
                    let actual = next.configs.get(name).or(defaults.get(name));
                    prop_assert_eq!(actual, expected.into_iter().flatten().next());
                }
                prop_assert_eq!(next.overridden.len(), operator.len());
                // Nothing changes if the source is silent and no pattern matches any more.
                let (current, managed) = (&next.configs, next.managed.as_ref());
                let blind = Layers { source: None, link: None, current, managed, ..layers };
                prop_assert_eq!(&plan(blind, Phase::Mirroring).configs, current);
                state = next;
            }
        }
    }
}
