//! Reads `global`, `templates` and `receivers` of an `alertmanager.yml`.
//!
//! Each integration becomes a receiver of the notifier, with its own groups and retries. An
//! unsupported setting is an error if delivery depends on it, and a warning otherwise. A problem
//! that Alertmanager detects only when sending, such as a missing file, is the integration's
//! *fault*: it causes a warning on load, and fails every delivery attempt.

mod connection;
mod keys;
mod templates;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use lettre::message::Mailboxes;
use streamgauge_common::yaml::{Kind, Node, items};
use streamgauge_physical_plan::template::Library;

use super::file::{Flag, IMPLICIT_TLS_PORT, PAGERDUTY_URL, RECEIVERS_MAX, Span, heartbeat_of};
use super::files::Files;
use super::settings::{ConfigError, Notes, Settings, scalar};
use super::{Email, PagerDuty, Receiver, Receivers, Slack, Target};
use crate::integration::Integration;
use crate::policy::{Manner, Policy};
use crate::routing::Integrations;
use keys::Keys;

const SLACK_APP_URL: &str = "https://slack.com/api/chat.postMessage";
const PAGERDUTY_V1_PATH: &str = "/generic/2010-04-15/create_event.json";

struct Reader<'f> {
    files: &'f mut dyn Files,
    notes: &'f mut Notes,
    global: Settings<'f>,
    library: Arc<Library>,
    /// The integration currently being parsed.
    integration: Integration,
}

/// An integration's settings, falling back to the `global` settings that begin with `prefix`.
#[derive(Clone, Copy)]
struct Scope<'f> {
    node: &'f Node,
    own: Settings<'f>,
    global: Settings<'f>,
    prefix: &'static str,
}

impl<'f> Scope<'f> {
    /// Returns a setting without falling back to `global`. An empty string counts as missing.
    fn own(&self, name: &str) -> Option<&'f Node> {
        self.own.get(name).filter(|node| scalar(node) != Some(""))
    }

    fn get(&self, name: &str) -> Option<&'f Node> {
        let global = self.global.get(&format!("{}{name}", self.prefix));
        self.own(name)
            .or(global.filter(|it| scalar(it) != Some("")))
    }

    fn text(&self, name: &str) -> Result<Option<String>, ConfigError> {
        self.read(name)
    }

    fn read<T: serde::de::DeserializeOwned>(&self, name: &str) -> Result<Option<T>, ConfigError> {
        self.get(name)
            .map(|it| super::settings::read(name, it))
            .transpose()
    }

    fn flag(&self, name: &str, default: bool) -> Result<bool, ConfigError> {
        Ok(self.read(name)?.map_or(default, |Flag(flag)| flag))
    }

    fn missing(&self, what: &str) -> ConfigError {
        ConfigError::at(self.node, format!("needs {what}"))
    }
}

/// Parses the integrations into `receivers`, and returns their names by receiver. The result
/// includes receivers that have errors.
pub(super) fn read<'f>(
    file: Settings<'f>,
    receivers: &mut Receivers,
    files: &'f mut dyn Files,
    notes: &'f mut Notes,
) -> Integrations {
    let mut seen = BTreeSet::new();
    for (key, _) in file.0.iter().filter(|(key, _)| !seen.insert(&key.text)) {
        let (line, reason) = (
            key.line,
            format!("{} is defined twice; merge them", key.text),
        );
        notes.refuse(ConfigError { line, reason });
    }
    if file.written("route").is_none() {
        let reason = "a list of receivers makes this an alertmanager.yml, which needs \
                      `route: { receiver: NAME }`; otherwise write a mapping, as in \
                      `receivers: { ops: { webhook: URL } }`";
        let reason = reason.to_owned();
        notes.refuse(ConfigError { line: 1, reason });
    }
    let mut reader = Reader {
        library: Arc::new(templates::library(file.items("templates"), files, notes)),
        files,
        notes,
        global: Settings(&[]),
        integration: Integration::default(),
    };
    if let Some(node) = file.get("global") {
        reader.global = reader.scope(node, &keys::GLOBAL).own;
    }
    match reader.global.read("resolve_timeout") {
        Ok(span) => receivers.resolve_timeout_ms = span.map(|Span(span_ms)| span_ms),
        Err(config_error) => reader.notes.refuse(config_error),
    }
    let mut all = Integrations::new();
    for node in file.items("receivers") {
        if receivers.by_name.len() >= RECEIVERS_MAX {
            let reason = format!("there are more than {RECEIVERS_MAX} receivers and integrations");
            reader.notes.refuse(ConfigError::at(node, reason));
            break;
        }
        let scope = reader.scope(node, &keys::RECEIVER);
        match scope.own("name").and_then(scalar) {
            Some(name) if all.contains_key(name) => {
                let reason = format!("receiver {name} is defined twice; rename one");
                reader.notes.refuse(ConfigError::at(node, reason));
            }
            Some(name) => _ = all.insert(name.to_owned(), reader.receiver(name, scope, receivers)),
            None => reader
                .notes
                .refuse(scope.missing("a name; 'null' needs quotes")),
        }
    }
    all
}

impl<'f> Reader<'f> {
    /// Creates the scope for a mapping, and reports its unknown and unsupported settings.
    fn scope(&mut self, node: &'f Node, keys: &Keys) -> Scope<'f> {
        Scope {
            node,
            own: keys.check(node, self.notes),
            global: if keys.prefix.is_empty() {
                Settings(&[])
            } else {
                self.global
            },
            prefix: keys.prefix,
        }
    }

    fn fault(&mut self, node: &Node, reason: &str) {
        let receiver = &self.integration.receiver;
        let warning = format!("receiver {receiver} cannot send: {reason}");
        self.notes.warn(ConfigError::at(node, warning));
        let fault = format!("line {} of the receivers file: {reason}", node.place.line);
        self.integration.fault.get_or_insert(fault);
    }

    /// Parses a receiver's integrations into `all`, and returns their names. As in Alertmanager, a
    /// name includes the kind and index, so that after an edit no integration inherits another
    /// kind's state.
    fn receiver(&mut self, name: &str, scope: Scope<'f>, all: &mut Receivers) -> Vec<String> {
        let mut found = Vec::new();
        for (key, list) in scope.own.0 {
            let kind = key.text.trim_end_matches("_configs");
            let Some(keys) = keys::of_kind(kind) else {
                continue;
            };
            for (at, node) in items(list).iter().enumerate() {
                let id = format!("{name}/{kind}[{at}]");
                self.integration = Integration {
                    receiver: name.to_owned(),
                    library: Arc::clone(&self.library),
                    ..Integration::default()
                };
                let scope = self.scope(node, keys);
                self.content(kind, scope, keys);
                match self.integration(&id, kind, scope, all) {
                    Ok(receiver) => found.push((id, receiver)),
                    Err(it) => self.notes.refuse(it.within(&format!("receiver {name}"))),
                }
            }
        }
        if found.is_empty() {
            let (manner, target) = (Manner::Discarded, Target::Discard);
            let policy = Policy {
                manner,
                ..Policy::default()
            };
            found.push((name.to_owned(), Receiver { policy, target }));
        }
        let ids = found.into_iter().map(|(id, receiver)| {
            if all.by_name.insert(id.clone(), receiver).is_some() {
                let reason = format!("receiver {id} is defined twice; rename one");
                self.notes.refuse(ConfigError::at(scope.node, reason));
            }
            id
        });
        ids.collect()
    }

    fn integration(
        &mut self,
        id: &str,
        kind: &str,
        scope: Scope<'f>,
        all: &mut Receivers,
    ) -> Result<Receiver, ConfigError> {
        let target = match kind {
            "webhook" => Target::Webhook(self.endpoint(scope, "url", None)?),
            "slack" => Target::Slack(self.slack(scope)?),
            "pagerduty" => Target::PagerDuty(self.pagerduty(scope)?),
            "email" => Target::Email(self.email(scope)?),
            _ => Target::Teams(self.endpoint(scope, "webhook_url", None)?),
        };
        let mut integration = std::mem::take(&mut self.integration);
        if let Some(node) = scope.get("max_alerts") {
            let wrong = |_| ConfigError::at(node, "max_alerts must be a number, or 0 for all");
            integration.max_alerts = node.place.text.parse().map_err(wrong)?;
        }
        if let Some(span) = scope
            .read("heartbeat")?
            .filter(|_| integration.fault.is_none())
        {
            let every =
                heartbeat_of(&span, &target).map_err(|it| ConfigError::at(scope.node, it))?;
            all.heartbeats.insert(id.to_owned(), every);
        }
        all.integrations.insert(id.to_owned(), integration.into());
        let policy = Policy {
            send_resolved: scope.flag("send_resolved", !matches!(kind, "slack" | "email"))?,
            ..Policy::default()
        };
        Ok(Receiver { policy, target })
    }

    fn slack(&mut self, scope: Scope<'f>) -> Result<Slack, ConfigError> {
        let token = match scope.own("api_url").or(scope.own("api_url_file")) {
            Some(_) => None,
            None => self.secret(scope, "app_token")?,
        };
        let endpoint = match token {
            Some(token) => {
                let mut endpoint = self.endpoint(scope, "app_url", Some(SLACK_APP_URL))?;
                endpoint.authorization = self.header(scope, format!("Bearer {token}"));
                endpoint
            }
            None => self.endpoint(scope, "api_url", None)?,
        };
        Ok(Slack {
            endpoint,
            channel: None,
        })
    }

    fn pagerduty(&mut self, scope: Scope<'f>) -> Result<PagerDuty, ConfigError> {
        let mut endpoint = self.endpoint(scope, "url", Some(PAGERDUTY_URL))?;
        let (name, key) = match self.secret(scope, "service_key")? {
            Some(key) => {
                let url = endpoint
                    .url
                    .to_string()
                    .replace("/v2/enqueue", PAGERDUTY_V1_PATH);
                endpoint.url = url.parse().unwrap_or(endpoint.url);
                ("service_key", Some(key))
            }
            None => ("routing_key", self.secret(scope, "routing_key")?),
        };
        let routing_key = key.ok_or_else(|| scope.missing("routing_key or service_key"))?;
        self.address(name, &routing_key, scope);
        Ok(PagerDuty {
            endpoint,
            routing_key,
        })
    }

    fn email(&mut self, scope: Scope<'f>) -> Result<Email, ConfigError> {
        let server = scope.text("smarthost")?.unwrap_or_default();
        let no_server = || scope.missing("smarthost or global.smtp_smarthost, as host:port");
        let (host, port) = server.rsplit_once(':').ok_or_else(no_server)?;
        let port = port.parse().unwrap_or_else(|_| {
            let node = scope.get("smarthost").unwrap_or(scope.node);
            self.fault(node, "the port of smarthost must be a number");
            0
        });
        for (name, needed) in [("to", "to"), ("from", "from or global.smtp_from")] {
            let text = scope.text(name)?.ok_or_else(|| scope.missing(needed))?;
            self.address(name, &text, scope);
            if !text.contains("{{") && text.trim().trim_matches(',').parse::<Mailboxes>().is_err() {
                let reason = format!("{name}: {text:?} is not an address such as name@host");
                self.fault(scope.get(name).unwrap_or(scope.node), &reason);
            }
        }
        let (user, password) = (
            scope.text("auth_username")?,
            self.secret(scope, "auth_password")?,
        );
        if user.is_some() && password.is_none() {
            let reason = "auth_username has no auth_password, so there is no login";
            self.notes.warn(ConfigError::at(scope.node, reason));
        }
        let hello = scope.text("hello")?.unwrap_or("localhost".to_owned());
        if hello.contains(char::is_control) {
            return Err(scope.missing("a host name in hello"));
        }
        Ok(Email {
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            // `from` and `to` are rendered from their templates for each message.
            from: String::new(),
            to: Vec::new(),
            login: user.zip(password),
            require_tls: scope.flag("require_tls", true)?,
            implicit_tls: scope.flag("force_implicit_tls", port == IMPLICIT_TLS_PORT)?,
            hello: Some(hello),
            trust: self.trust(scope)?,
        })
    }
}

/// Whether the file is an `alertmanager.yml`, the only format in which `receivers` is a list.
pub(super) fn is_its_file(file: Settings<'_>) -> bool {
    file.get("receivers")
        .is_some_and(|node| matches!(node.kind, Kind::List(_)))
}
