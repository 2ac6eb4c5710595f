//! Gives restored topics the retention that they had, whatever the new brokers' settings are.

use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_config::topic::is_true;
use streamgauge_config::{
    BrokerLayers, CleanupPolicy, ConfigImage, ConfigMap, ConfigValue, Origin, StaticSettings,
    broker_definition, inherited_value, topic_definition,
};
use streamgauge_process::ids::to_base64;

use crate::heartbeat::{Heartbeat, RETENTION_CONFIGS};

const POLICY: &str = "cleanup.policy";

/// The default retention settings of topics in the lost cluster.
pub struct SavedRetention {
    /// The lost cluster's defaults, keyed by topic config name. Absent if the store has no value.
    lost: ConfigMap,
    /// The entries of `lost` for which a new broker may have a different default.
    differing: ConfigMap,
}

impl SavedRetention {
    /// Derives the lost cluster's defaults from its image and heartbeats. `own` has the settings of
    /// the new controller.
    pub fn new(image: &Image, heartbeats: &[Heartbeat], own: &StaticSettings) -> Self {
        let mut brokers = Vec::new();
        for broker in image.brokers() {
            let id = to_base64(broker.directory_id);
            let of_broker = heartbeats.iter().filter(|it| it.directory_id == id);
            brokers.extend(of_broker.map(|it| (broker.node_id, settings_of(&it.settings))));
        }
        let (none, no_overrides) = (StaticSettings::default(), ConfigMap::new());
        // The config layers after the restore, which keeps the cluster-wide dynamic defaults.
        let restored = |fixed| BrokerLayers {
            dynamic_default: image.broker_overrides(None).unwrap_or(&no_overrides),
            ..BrokerLayers::of_static(fixed)
        };
        let (mut lost, mut differing) = (ConfigMap::new(), ConfigMap::new());
        for config in RETENTION_CONFIGS.into_iter().filter_map(topic_definition) {
            let value = |layers: BrokerLayers<'_>| inherited_value(config, &layers).ok();
            let values = brokers
                .iter()
                .filter_map(|(id, it)| value(BrokerLayers::new(image, *id, it)));
            let is_dynamic = !restored(&none)
                .said(config.synonyms.iter().map(|it| it.name))
                .is_empty();
            let dynamic = || value(restored(&none)).filter(|_| is_dynamic);
            let Some(old) = values.max_by_key(leniency).or_else(dynamic) else {
                continue;
            };
            let name = config.definition.name;
            lost.insert(name.to_owned(), old.to_string());
            if [own, &none]
                .into_iter()
                .any(|it| value(restored(it)).as_ref() != Some(&old))
            {
                differing.insert(name.to_owned(), old.to_string());
            }
        }
        SavedRetention { lost, differing }
    }

    /// Whether the topic was compacted in the lost cluster. An unknown policy counts as `delete`.
    pub fn was_compacted(&self, topic: &Topic) -> bool {
        let policy = topic.configs.get(POLICY).or(self.lost.get(POLICY));
        policy.is_some_and(|it| CleanupPolicy::parse(it).compact)
    }

    /// Overrides the defaults that would change, and returns a warning if there are any.
    pub fn keep(&self, configs: &mut ConfigMap) -> Option<String> {
        let kept = add_missing(configs, self.differing.clone());
        (!kept.is_empty()).then(|| {
            format!(
                "the topic keeps the defaults of the lost brokers: {}",
                kept.join(" ")
            )
        })
    }

    /// Disables retention for a topic where the lost cluster's settings are unknown. Returns a
    /// warning if it changed any config.
    pub fn suspend_unknown(&self, topic: &str, configs: &mut ConfigMap) -> Option<String> {
        let policy = configs.get(POLICY).or(self.lost.get(POLICY));
        if policy.is_some_and(|it| !CleanupPolicy::parse(it).delete) {
            return None;
        }
        // Leave a tiered topic's policy: it cannot have been compacted, and local retention needs
        // `delete`.
        let is_tiered = is_true(configs, "remote.storage.enable");
        let mut limits = vec![("retention.ms", "-1"), ("retention.bytes", "-1")];
        limits.extend((!is_tiered).then_some((POLICY, "")));
        limits.retain(|(name, _)| !self.lost.contains_key(*name) && !configs.contains_key(*name));
        let flags = String::from_iter(
            limits
                .iter()
                .map(|(name, _)| format!(" --delete-config {name}")),
        );
        let set = add_missing(
            configs,
            limits.iter().map(|it| (it.0.to_owned(), it.1.to_owned())),
        );
        (!set.is_empty()).then(|| {
            format!(
                "the store lacks the retention settings of the lost brokers, so the topic has {} \
                 and can grow without limit. Set these configs, or confirm this cluster's \
                 defaults: streamgauge topic alter {topic}{flags}",
                set.join(" ")
            )
        })
    }
}

/// Adds the entries of `more` that `configs` lacks, and returns them as `name=value`.
fn add_missing(
    configs: &mut ConfigMap,
    more: impl IntoIterator<Item = (String, String)>,
) -> Vec<String> {
    let mut added = Vec::new();
    for (name, value) in more {
        configs.entry(name).or_insert_with_key(|name| {
            added.push(format!("{name}={value}"));
            value
        });
    }
    added
}

/// Ranks a retention setting: higher values delete less. If the brokers differed, the highest wins.
fn leniency(value: &ConfigValue) -> u64 {
    let policy = CleanupPolicy::parse(&value.to_string());
    let of_policy = 2 * u64::from(!policy.delete) + u64::from(!policy.compact);
    value
        .as_integer()
        .map_or(of_policy, |it| u64::try_from(it).unwrap_or(u64::MAX))
}

fn settings_of(saved: &ConfigMap) -> StaticSettings {
    let mut settings = StaticSettings::default();
    for (name, text) in saved {
        if let Some(definition) = broker_definition(name) {
            // Ignore errors, since the broker that saved the value had validated it.
            let _ = settings.set(definition, text, Origin::Program);
        }
    }
    settings
}
