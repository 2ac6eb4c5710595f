//! Warnings about settings that are valid and do not do what their user expects. The broker logs
//! them, the command line prints them.

use super::broker::BrokerConfig;
use super::broker_table::{broker_definition, has_effect};
use super::definition::Definition;
use super::remote::{SYSTEM_ENABLE, URL};
use super::security::{HTTPS, is_public};
use streamgauge_security::Principal;
use streamgauge_security::sasl::Mechanism;

use super::settings::ConfigMap;
use super::topic_table::topic_definition;

const NO_CLEANER: &str = "log.cleaner.enable is false or log.cleaner.threads is 0, so this broker \
     compacts nothing: compacted topics, and the offsets of consumer groups, grow without bound here";
const TWO_REPLICAS: &str = "a topic with 2 replicas stops when either of its brokers does, until a \
     third broker is its witness; that happens by itself once the cluster has three brokers";

/// Advice about the settings that a broker is started with.
pub fn on_broker(config: &BrokerConfig) -> Vec<String> {
    let said = config.settings.all();
    let said = said.map(|(name, value)| (name, value.text.as_str()));
    let mut advice: Vec<String> = without_effect(said, broker_definition)
        .into_iter()
        .collect();
    advice.extend(config.settings.unused.iter().cloned());
    advice.extend(on_security(config));
    for name in ["log.flush.interval.messages", "log.flush.interval.ms"] {
        if config.settings.get(name).is_some_and(|it| it.text != "1") {
            advice.push(format!(
                "{name} is set, so writes are acknowledged before they are synced, and a power \
                 failure can lose them"
            ));
        }
    }
    advice.extend(on_remote_store(config));
    if !config.log_cleaner_enable || config.log_cleaner_threads == 0 {
        advice.push(NO_CLEANER.to_owned());
    }
    for (name, replicas) in [
        (
            "default.replication.factor",
            config.default_replication_factor,
        ),
        (
            "offsets.topic.replication.factor",
            config.offsets_topic_replication_factor,
        ),
        (
            "transaction.state.log.replication.factor",
            config.transaction_state_log_replication_factor,
        ),
    ] {
        if replicas == 2 && config.voters().len() < 3 {
            advice.push(format!("{name} is 2, but {TWO_REPLICAS}"));
        }
    }
    advice
}

/// Warns about a tiered storage setting that has no effect without a remote store URL.
fn on_remote_store(config: &BrokerConfig) -> Option<String> {
    let remote = config.remote();
    if remote.is_enabled && remote.store.is_none() {
        return Some(format!(
            "{SYSTEM_ENABLE} is true, but no topic can be tiered without {URL}"
        ));
    }
    let names = ["log.local.retention.bytes", "log.local.retention.ms"].into_iter();
    let mut set = names.filter(|name| config.settings.get(name).is_some_and(|it| it.text != "-2"));
    let name = set.next().filter(|_| remote.store.is_none())?;
    Some(format!("{name} has no effect without {URL}"))
}

/// Warns of ports that other machines can reach and that are not protected.
fn on_security(config: &BrokerConfig) -> Vec<String> {
    let security = &config.security;
    let is_open = security.authorizer.as_ref().is_none_or(|authorizer| {
        authorizer.allows_without_acl || authorizer.super_users.contains(&Principal::anonymous())
    });
    let kafka = config
        .listeners
        .iter()
        .zip(&security.listeners)
        .map(|(listener, secured)| {
            let sends_secrets = secured
                .mechanisms
                .keys()
                .any(|one| !matches!(one, Mechanism::Scram(_)));
            (
                listener,
                secured.admits_strangers(),
                sends_secrets && secured.tls.is_none(),
            )
        });
    let http = (config.http_listeners.iter()).chain(&config.ingest.otlp_grpc_listeners);
    let http = http.map(|listener| {
        (
            listener,
            !security.http_login_required,
            listener.name != HTTPS,
        )
    });
    let mut advice = Vec::new();
    for (listener, admits_strangers, shows_secrets) in kafka.chain(http) {
        let danger = match is_public(&listener.host) {
            true if admits_strangers && is_open => {
                "has no security: whoever reaches it may read and change data"
            }
            true if shows_secrets => "has no TLS: passwords and tokens can be read on their way",
            _ => continue,
        };
        advice.push(format!(
            "{listener} {danger}; see docs/operations/security.md"
        ));
    }
    if let Some(address) = config.open_peer_address() {
        advice.push(format!(
            "whoever reaches {address} can impersonate a broker; set streamgauge.peer.certs.dir"
        ));
    }
    if security.authorizer.is_none() && config.settings.get("super.users").is_some() {
        advice.push(
            "super.users is set, but without authorizer.class.name all users may do everything"
                .to_owned(),
        );
    }
    advice
}

/// Warnings about a topic. `own` has the settings made on the topic itself, and `voters` counts its
/// replicas and its witness.
pub fn on_topic(own: &ConfigMap, voters: usize) -> Vec<String> {
    let said = own
        .iter()
        .map(|(name, text)| (name.as_str(), text.as_str()));
    let definition = |name: &str| topic_definition(name).map(|topic| &topic.definition);
    let mut advice = Vec::new();
    if voters == 2 {
        advice.push(TWO_REPLICAS.to_owned());
    }
    advice.extend(without_effect(said, definition));
    let is = |name: &str, value: &str| {
        let text = own.get(name)?;
        Some(text.trim().eq_ignore_ascii_case(value))
    };
    for name in ["local.retention.bytes", "local.retention.ms"] {
        if is(name, "-2") == Some(false) && is("remote.storage.enable", "true") != Some(true) {
            advice.push(format!(
                "{name} has no effect without remote.storage.enable=true"
            ));
        }
    }
    advice
}

/// Advice about topic defaults that are set while brokers run.
pub fn on_defaults(set: &ConfigMap) -> Vec<String> {
    let said = set
        .iter()
        .map(|(name, text)| (name.as_str(), text.as_str()));
    without_effect(said, broker_definition)
        .into_iter()
        .collect()
}

/// Names the settings that differ from their defaults and have no effect, in one sentence.
fn without_effect<'a>(
    said: impl Iterator<Item = (&'a str, &'a str)>,
    definition: impl Fn(&str) -> Option<&'static Definition>,
) -> Option<String> {
    let names: Vec<&str> = said
        .filter(|(name, text)| {
            definition(name).is_some_and(|definition| {
                let default = definition.default.map(|default| definition.parse(default));
                !has_effect(definition) && Some(definition.parse(text)) != default
            })
        })
        .map(|(name, _)| name)
        .collect();
    match names.as_slice() {
        [] => None,
        [name] => Some(format!(
            "this setting has no effect in this version: {name}"
        )),
        names => {
            let names = names.join(", ");
            Some(format!(
                "these settings have no effect in this version: {names}"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ConfigLoader;
    use super::*;

    fn broker(yaml: &str) -> Vec<String> {
        let mut loader = ConfigLoader::new();
        loader.yaml("s.yaml", yaml);
        on_broker(&loader.finish("here").unwrap())
    }

    fn topic(own: &[(&str, &str)], replicas: usize) -> Vec<String> {
        let own: ConfigMap = own
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        on_topic(&own, replicas)
    }

    #[test]
    fn settings_without_effect_are_named_once_if_they_were_changed() {
        assert_eq!(
            broker(
                "log.preallocate: true\nlog.local.retention.ms: -2\n\
                 compression.lz4.level: 1\nlog.retention.ms: 1\n"
            ),
            [
                "these settings have no effect in this version: compression.lz4.level, \
              log.preallocate"
            ]
        );
        assert_eq!(broker("num.partitions: 7"), [""; 0]);
        assert_eq!(
            topic(
                &[("preallocate", "true"), ("compression.lz4.level", "9")],
                1
            ),
            ["this setting has no effect in this version: preallocate"]
        );
    }

    #[test]
    fn a_broker_without_cleaner_is_told_what_that_means() {
        for setting in ["log.cleaner.enable: false", "log.cleaner.threads: 0"] {
            assert_eq!(broker(setting), [NO_CLEANER]);
        }
    }

    #[test]
    fn two_voters_are_advised_against_and_other_numbers_are_not() {
        let advised = |replicas| !topic(&[], replicas).is_empty();
        assert_eq!([1, 2, 3, 4].map(advised), [false, true, false, false]);
        let advice = broker("default.replication.factor: 2");
        assert!(
            advice[0].starts_with("default.replication.factor is 2"),
            "{advice:?}"
        );
        assert!(advice[0].contains("a third broker"), "{advice:?}");
    }
}
