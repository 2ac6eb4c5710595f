//! Support for Kafka's configuration: its settings that Streamgauge does not have, its controller
//! listener, and the variables of its container images.

mod ignored;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;

use super::broker::Listener;
use super::broker_table::broker_definition;
use super::load::ConfigProblem;
use super::security::is_public;
use super::settings::{Origin, StaticSettings, StaticValue, scope_of};

pub(super) use ignored::{IGNORED, is_critical, may_ignore};

const VOTERS: &str = "controller.quorum.voters";
const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
const CONTROLLER_NAMES: &str = "controller.listener.names";
const INTER_BROKER_NAME: &str = "inter.broker.listener.name";
const ROLES: &str = "process.roles";
const PEER_LISTENER: &str = "streamgauge.peer.listener";
const MECHANISMS: &str = "sasl.enabled.mechanisms";
const ZOOKEEPER: &str = "zookeeper.connect";
const PLAINTEXT: &str = "PLAINTEXT";

/// The setting that a variable of Kafka's or Bitnami's image stands for.
pub(super) fn setting_of(variable: &str) -> Option<String> {
    if matches!(variable, "CLUSTER_ID" | "KAFKA_KRAFT_CLUSTER_ID") {
        return Some("cluster.id".to_owned());
    }
    let name = variable.strip_prefix("KAFKA_")?;
    let name = name.strip_prefix("CFG_").unwrap_or(name).replace('_', ".");
    Some(name.replace("...", "-").replace("..", "_").to_lowercase())
}

/// Whether Kubernetes generated this environment variable for a Service in the pod's namespace.
pub(super) fn is_service_link(variable: &str, value: &str) -> bool {
    static LINK: LazyLock<Regex> = LazyLock::new(|| {
        let link = "(_SERVICE_(HOST|PORT(_.+)?)|_PORT_[0-9]+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$";
        Regex::new(link).expect("a valid pattern")
    });
    LINK.is_match(variable) || variable.ends_with("_PORT") && value.contains("://")
}

/// The Kafka settings that were given, but that a broker can run without; see [`may_ignore`].
#[derive(Debug, Default)]
pub(super) struct KafkaSettings(BTreeMap<String, StaticValue>);

/// Kafka's controller listener, as it is bound and as it is advertised.
struct ControllerListener {
    bound: Listener,
    host: String,
    port: u16,
}

impl KafkaSettings {
    /// The names of the settings that have no effect.
    pub fn ignored(&self) -> impl Iterator<Item = &str> {
        let names = self.0.keys().map(String::as_str);
        names.filter(|name| ![CONTROLLER_NAMES, BOOTSTRAP_SERVERS, ROLES].contains(name))
    }

    /// Records a setting for which [`may_ignore`] holds.
    pub fn insert(&mut self, name: &str, value: StaticValue, settings: &mut StaticSettings) {
        // Enable no mechanisms, so that a listener meant for Kerberos does not fall back to others.
        if let Some(prefix) = name.strip_suffix(MECHANISMS) {
            let settings = match prefix.strip_prefix("listener.name.") {
                Some(listener) => settings.scope(scope_of(listener.trim_end_matches('.'))),
                None => settings,
            };
            set(settings, MECHANISMS, "", value.origin.clone());
        }
        self.0.insert(name.to_owned(), value);
    }

    /// Forgets an ignored value, because a later one has replaced it.
    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Turns the controller listener into the peer listener. Returns the address to bind for it, if
    /// that is not the one at which other brokers connect.
    pub fn apply(
        &self,
        settings: &mut StaticSettings,
        hostname: &str,
    ) -> Result<Option<String>, ConfigProblem> {
        let roles = self.list(ROLES);
        if !roles.is_empty() && !roles.iter().any(|role| role == "BROKER") {
            let reason = "must include broker: there are no dedicated controllers, and the brokers \
                          in controller.quorum.voters elect one among themselves";
            return Err(self.conflict(ROLES, reason));
        }
        let controller = self.take_controller_listener(settings, hostname);
        if settings.get(VOTERS).is_none() {
            self.found_alone(settings, controller.as_ref())?;
        }
        let node_id = text(settings, "node.id");
        let voters = elements(&text(settings, VOTERS));
        let is_own = |voter: &&String| voter.split('@').next().map(str::trim) == Some(&node_id);
        let own = voters.iter().find(is_own);
        if voters.iter().any(|voter| !is_own(&voter)) {
            self.check_peer_security(settings, CONTROLLER_NAMES)?;
            self.check_peer_security(settings, INTER_BROKER_NAME)?;
        }
        let Some(controller) = controller.filter(|_| !voters.is_empty()) else {
            return Ok(None);
        };
        if own.is_none() && settings.get(PEER_LISTENER).is_none() {
            self.set(settings, PEER_LISTENER, &controller.address());
        }
        let reached_at = own.map_or_else(|| text(settings, PEER_LISTENER), Clone::clone);
        let reached_at = reached_at.rsplit('@').next().unwrap_or_default();
        let Listener { host, port, .. } = &controller.bound;
        // If peers connect through loopback, do not bind any other interface.
        let is_local = reached_at
            .strip_suffix(&format!(":{port}"))
            .is_some_and(|host| !is_public(host));
        if !is_local {
            self.check_peer_security(settings, CONTROLLER_NAMES)?;
        }
        let host = if host.is_empty() { "0.0.0.0" } else { host };
        Ok((!is_local).then(|| address(host, *port)))
    }

    /// Removes the controller listeners from `listeners` and `advertised.listeners`. As in Kafka,
    /// the first name is the one that other nodes use.
    fn take_controller_listener(
        &self,
        settings: &mut StaticSettings,
        hostname: &str,
    ) -> Option<ControllerListener> {
        let names = self.list(CONTROLLER_NAMES);
        let [bound, advertised] = ["listeners", "advertised.listeners"].map(|setting| {
            let StaticValue { text, origin } = settings.get(setting)?.clone();
            let (mut taken, mut kept) = (Vec::new(), Vec::new());
            for element in elements(&text) {
                match Listener::parse(&element) {
                    Ok(listener) if names.contains(&listener.name) => taken.push(listener),
                    _ => kept.push(element),
                }
            }
            if !taken.is_empty() {
                settings.remove(setting);
                set(settings, setting, &kept.join(","), origin);
            }
            taken.into_iter().find(|it| names.first() == Some(&it.name))
        });
        let bound = bound?;
        let advertised = advertised.unwrap_or_else(|| bound.clone());
        let host = match advertised.is_on_every_interface() {
            true => hostname.to_owned(),
            false => advertised.host,
        };
        let port = advertised.port;
        Some(ControllerListener { bound, host, port })
    }

    /// Makes this broker the only voter. Fails if the bootstrap servers name another node, whose id
    /// is unknown: Kafka gets the voters of a dynamic quorum from `kafka-storage format`.
    fn found_alone(
        &self,
        settings: &mut StaticSettings,
        controller: Option<&ControllerListener>,
    ) -> Result<(), ConfigProblem> {
        let is_own = |server: &String| {
            controller.is_some_and(|own| {
                let local = ["localhost", "127.0.0.1"].map(|host| address(host, own.bound.port));
                let mut addresses = local.into_iter().chain([own.address()]);
                addresses.any(|address| address.eq_ignore_ascii_case(server))
            })
        };
        if !self.list(BOOTSTRAP_SERVERS).iter().all(is_own) {
            let reason = "names another node, but not its id; help: set controller.quorum.voters \
                          to the id@host:port of the cluster's first brokers";
            return Err(self.conflict(BOOTSTRAP_SERVERS, reason));
        }
        if self.list(ROLES) == ["BROKER"] {
            let reason =
                "says that other nodes are the controllers; help: set controller.quorum.voters";
            return Err(self.conflict(ROLES, reason));
        }
        if let Some(controller) = controller.filter(|controller| controller.port != 0) {
            let voter = format!("{}@{}", text(settings, "node.id"), controller.address());
            self.set(settings, VOTERS, &voter);
        } else if !self.list(ZOOKEEPER).is_empty() {
            // Reject a ZooKeeper setup: each of its brokers would otherwise form a cluster of its
            // own.
            return Err(ConfigProblem::Conflict {
                origin: self.origin(ZOOKEEPER),
                reason: format!(
                    "unknown setting {ZOOKEEPER}: brokers find each other without ZooKeeper; help: \
                     set {VOTERS}, or remove it for a single broker"
                ),
            });
        }
        Ok(())
    }

    /// Fails if inter-broker traffic would be plaintext here, but protected by TLS or SASL in
    /// Kafka.
    fn check_peer_security(
        &self,
        settings: &StaticSettings,
        setting: &str,
    ) -> Result<(), ConfigProblem> {
        let protocols = elements(&text(settings, "listener.security.protocol.map"));
        let is_protected = |name: &String| {
            let mut pairs = protocols.iter().filter_map(|pair| pair.split_once(':'));
            pairs.any(|(listener, protocol)| {
                listener.trim().eq_ignore_ascii_case(name) && protocol.trim() != PLAINTEXT
            })
        };
        let has_certificates = settings.get("streamgauge.peer.certs.dir").is_some();
        match has_certificates || !self.list(setting).iter().any(is_protected) {
            true => Ok(()),
            false => Err(self.conflict(
                setting,
                "names a listener with TLS or SASL, but traffic between brokers is protected only \
                 by streamgauge.peer.certs.dir; help: set that",
            )),
        }
    }

    /// The elements of a list, in upper case.
    fn list(&self, name: &str) -> Vec<String> {
        let value = self.0.get(name).map(|value| value.text.to_uppercase());
        elements(&value.unwrap_or_default())
    }

    fn origin(&self, name: &str) -> Option<Origin> {
        self.0.get(name).map(|value| value.origin.clone())
    }

    /// Sets a setting that is derived from the controller listener, with that listener's origin.
    fn set(&self, settings: &mut StaticSettings, name: &str, text: &str) {
        let origin = self.origin(CONTROLLER_NAMES).unwrap_or(Origin::Program);
        set(settings, name, text, origin);
    }

    fn conflict(&self, name: &str, reason: &str) -> ConfigProblem {
        ConfigProblem::Conflict {
            origin: self.origin(name),
            reason: format!("{name} {reason}"),
        }
    }
}

impl ControllerListener {
    fn address(&self) -> String {
        address(&self.host, self.port)
    }
}

fn address(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

fn elements(list: &str) -> Vec<String> {
    let elements = list.split(',').map(str::trim);
    Vec::from_iter(elements.filter(|it| !it.is_empty()).map(str::to_owned))
}

fn text(settings: &StaticSettings, name: &str) -> String {
    let value = settings.value(name).map(|value| value.to_string());
    value.unwrap_or_default()
}

/// Sets a broker setting unless the value is invalid. An empty list thus leaves the default.
fn set(settings: &mut StaticSettings, name: &str, text: &str, origin: Origin) {
    if let Some(definition) = broker_definition(name) {
        drop(settings.set(definition, text, origin));
    }
}

#[cfg(test)]
mod tests;
