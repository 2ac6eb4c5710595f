//! Decides which topics may be tiered or backed up, and how tiering may end (KIP-405, KIP-950).

use streamgauge_config::remote::{BACKUP, SYSTEM_ENABLE, URL};
use streamgauge_config::topic::{is_true, job_in};
use streamgauge_config::{BrokerConfig, BrokerLayers, ConfigMap, TopicConfig};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::{SCHEMAS_TOPIC, TRANSACTION_STATE_TOPIC, is_internal, job_of};

use crate::controller::decide::Refusal;
use crate::controller::image::Image;
use crate::controller::job_cleanup::default_cleanup_policy;
use crate::controller::record::MetadataRecord;

const ENABLE: &str = "remote.storage.enable";

/// Validates the tiering and backup configs that a client sets. `old` is `None` for a new topic.
pub fn check_tiering(
    image: &Image,
    config: &BrokerConfig,
    topic: &str,
    old: Option<&ConfigMap>,
    new: &ConfigMap,
) -> Result<(), String> {
    let tiered = check_change(image, config, topic, old, new)?;
    tiered.map_or(Ok(()), |resolved| check_limits(&resolved))
}

/// Whether the topic is backed up if its resolved configs enable backup. The brokers' default does
/// not apply to a job's output topic, since save points already contain its results.
pub fn takes_backup(image: &Image, name: &str) -> bool {
    let is_in_points = |it: &ConfigMap| job_in(it).is_some() && !is_true(it, BACKUP);
    !is_never_backed_up(name)
        && image
            .topic(name)
            .is_some_and(|it| !is_in_points(&it.configs))
}

fn is_never_backed_up(topic: &str) -> bool {
    topic == TRANSACTION_STATE_TOPIC || job_of(topic).is_some()
}

/// Enables tiering for a topic that has remote records, but whose restored metadata predates its
/// tiering. Retention becomes unlimited, because it may have been raised since. Returns whether the
/// configs changed.
pub fn keep_tiering(configs: &mut ConfigMap) -> bool {
    let is_on = |text: &String| text.trim().eq_ignore_ascii_case("true");
    if configs.get(ENABLE).is_some_and(is_on) {
        return false;
    }
    for (name, value) in [
        (ENABLE, "true"),
        ("retention.bytes", "-1"),
        ("retention.ms", "-1"),
    ] {
        configs.insert(name.to_owned(), value.to_owned());
    }
    true
}

/// The warning for the operator when [`keep_tiering`] has changed a topic.
pub const TIERING_KEPT: &str = "the metadata lacks the change that has tiered this topic; it is \
    tiered again, with unlimited retention, so check its settings";

/// Validates the configs that a link sets on its mirrors. Retention limits are not checked: the
/// source may lower its retention below the local one, and the lower limit then applies.
pub(super) fn check_mirrors(
    image: &Image,
    config: &BrokerConfig,
    records: Vec<MetadataRecord>,
) -> Result<Vec<MetadataRecord>, Refusal> {
    for record in &records {
        let (name, old, new) = match record {
            MetadataRecord::Topic { name, configs, .. } => (name, None, configs),
            MetadataRecord::TopicConfigs { topic_id, configs } => {
                let Some(topic) = image.topic_by_id(*topic_id) else {
                    continue;
                };
                (&topic.name, Some(&*topic.configs), configs)
            }
            _ => continue,
        };
        check_change(image, config, name, old, new)
            .map_err(|reason| Refusal::new(ErrorCode::InvalidConfig, reason))?;
    }
    Ok(records)
}

/// Validates a change of tiering or backup. Returns the resolved configs if tiering will be on.
fn check_change(
    image: &Image,
    config: &BrokerConfig,
    topic: &str,
    old: Option<&ConfigMap>,
    new: &ConfigMap,
) -> Result<Option<TopicConfig>, String> {
    let layers = BrokerLayers::new(image, config.node_id, &config.settings);
    let resolve = |configs| TopicConfig::resolve_valid(configs, &layers).0;
    let was_enabled = old.is_some_and(|old| resolve(old).tiering.is_enabled);
    let resolved = resolve(new);
    if is_true(new, BACKUP) && !old.is_some_and(|old| is_true(old, BACKUP)) {
        check_backup(config, topic)?;
    }
    if !resolved.tiering.is_enabled {
        // Nothing else checks the user's consent: leaders delete the remote objects once tiering is
        // off.
        return match was_enabled && !resolved.tiering.deletes_on_disable {
            true => Err(format!(
                "To switch {ENABLE} off, also set remote.log.delete.on.disable=true, which deletes \
                 the records in the remote store. To keep them, leave it on and set \
                 remote.log.copy.disable=true."
            )),
            false => Ok(None),
        };
    }
    if !was_enabled {
        check_start(config, topic)?;
    }
    // Compute the cleanup policy that the topic would have without tiering, including the one that
    // its job implies.
    let stored = image
        .topic(topic)
        .map(|it| it.configs.clone())
        .unwrap_or_default();
    let mut untiered = stored.replaced_by(new.clone());
    untiered.remove(ENABLE);
    let before = old.map(|old| stored.replaced_by(old.clone()));
    default_cleanup_policy(before.as_ref(), &mut untiered);
    match resolve(&untiered).cleanup_policy.compact {
        true => Err(format!(
            "A compacted topic cannot have {ENABLE}=true. That includes the topic of a job that \
             updates its results."
        )),
        false => Ok(Some(resolved)),
    }
}

fn check_start(config: &BrokerConfig, topic: &str) -> Result<(), String> {
    check_store(config, ENABLE)?;
    match is_internal(topic) || topic == SCHEMAS_TOPIC {
        true => Err(format!(
            "The brokers depend on topic '{topic}', so it cannot have {ENABLE}=true."
        )),
        false => Ok(()),
    }
}

fn check_backup(config: &BrokerConfig, topic: &str) -> Result<(), String> {
    check_store(config, BACKUP)?;
    match is_never_backed_up(topic) {
        true => Err(format!(
            "A restore keeps no transactions, and the state of jobs is saved with their results, so \
             topic '{topic}' cannot have {BACKUP}=true."
        )),
        false => Ok(()),
    }
}

fn check_store(config: &BrokerConfig, name: &str) -> Result<(), String> {
    match config.remote().store {
        Some(_) => Ok(()),
        None => Err(format!(
            "{name} needs a remote store: set {SYSTEM_ENABLE}=true and {URL} on all brokers."
        )),
    }
}

fn check_limits(config: &TopicConfig) -> Result<(), String> {
    let tiering = &config.tiering;
    for (name, local, total) in [
        (
            "retention.ms",
            tiering.local_retention_ms,
            config.retention_ms,
        ),
        (
            "retention.bytes",
            tiering.local_retention_bytes,
            config.retention_bytes,
        ),
    ] {
        if local == -2 || local == total {
            continue;
        }
        if total >= 0 && !(0..=total).contains(&local) {
            return Err(format!(
                "local.{name} is {local}, but must not keep more than {name}, which is {total}."
            ));
        }
        if tiering.is_copy_disabled {
            return Err(format!(
                "With remote.log.copy.disable=true, local.{name} must be -2 or equal to {name}."
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use streamgauge_config::ConfigLoader;

    use super::*;

    const STORE: &str = "remote.log.storage.system.enable: true\nstreamgauge.remote.url: file:///a";
    const ON: &str = "remote.storage.enable=true";

    fn check(broker: &str, topic: &str, old: &str, new: &str) -> Result<(), String> {
        let mut loader = ConfigLoader::new();
        loader.yaml("s.yaml", broker);
        let image = Image::default();
        let [old, new] = [old, new].map(|text| {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            ConfigMap::from_iter(pairs.map(|(name, value)| (name.into(), value.into())))
        });
        let config = loader.finish("here").unwrap();
        check_tiering(&image, &config, topic, Some(&old), &new)
    }

    #[test]
    fn tiering_needs_a_store_and_an_ordinary_topic() {
        assert_eq!(check(STORE, "t", "", ON), Ok(()));
        let compacting = format!("{STORE}\nlog.cleanup.policy: compact");
        for (broker, topic, reason) in [
            ("node.id: 1", "t", "needs a remote store"),
            (STORE, "__audit", "depend on"),
            (&compacting, "t", "compacted"),
        ] {
            let refusal = check(broker, topic, "", ON).unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }

    #[test]
    fn a_backup_needs_a_store_and_allows_compaction() {
        let on = format!("{BACKUP}=true cleanup.policy=compact");
        assert_eq!(check(STORE, "t", "", &on), Ok(()));
        for (broker, topic, reason) in [
            ("node.id: 1", "t", "needs a remote store"),
            (STORE, "__aggregation-t", "state of jobs"),
            (STORE, "__transaction_state", "transactions"),
        ] {
            let refusal = check(broker, topic, "", &on).unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }

    #[test]
    fn a_tiered_topic_changes_as_in_kafka() {
        for (new, is_accepted) in [
            (String::new(), false),
            ("remote.storage.enable=false".to_owned(), false),
            ("remote.log.delete.on.disable=true".to_owned(), true),
            (format!("{ON} cleanup.policy=compact,delete"), false),
            (format!("{ON} retention.ms=5 local.retention.ms=6"), false),
            (format!("{ON} retention.ms=5 local.retention.ms=-1"), false),
            (format!("{ON} retention.ms=-1 local.retention.ms=6"), true),
            (format!("{ON} remote.log.copy.disable=true"), true),
            (
                format!("{ON} remote.log.copy.disable=true local.retention.ms=6"),
                false,
            ),
        ] {
            assert_eq!(check(STORE, "t", ON, &new).is_ok(), is_accepted, "{new}");
        }
    }
}
