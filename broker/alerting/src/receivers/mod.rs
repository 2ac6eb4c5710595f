//! The receivers of alerts, from the file that the setting `alert.receivers.file` names.
//!
//! Only the operator controls the file, and a declaration can only name a receiver. Otherwise any
//! client that may create topics could make the broker request arbitrary URLs and read files.

mod alertmanager;
mod file;
mod files;
mod intervals;
mod lenient;
mod routes;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::header::HeaderValue;
use streamgauge_process::logging;
use streamgauge_transport::tls::Trust;
use streamgauge_transport::tls::http::Proxy;
use tokio::sync::watch;

use super::alert::Change;
use super::integration::Integration;
use super::matcher::Dialect;
use super::message::Message;
use super::notification::Notification;
use super::policy::Policy;
use super::recipients::{Recipients, imagined_in};
use super::routing::Routing;
use super::state::{Delivery, Failure, Policies, State};
use super::template::Templates;

/// The interval for reloading the receivers file and the files that it references.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
const RESOLVE_TIMEOUT_MS_DEFAULT: i64 = 5 * 60_000;

/// Sends a notification in place of its receiver's [`Target`].
type Sender = Arc<dyn Fn(Delivery) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync>;

/// The parsed contents of the receivers file.
#[derive(Clone, Default)]
pub struct Receivers {
    /// The receivers by name. For an `alertmanager.yml`, the integrations, such as `ops/slack[0]`.
    pub by_name: BTreeMap<String, Receiver>,
    /// Additional alert topics, which other programs write in Streamgauge's record format.
    pub topics: Vec<String>,
    /// The base URL of the web UI, or empty if there is none.
    pub external_url: String,
    pub(crate) routing: Arc<Routing>,
    /// The message templates, keyed by receiver name.
    templates: BTreeMap<String, Templates>,
    /// The integrations of an `alertmanager.yml`, by their names in `by_name`.
    integrations: BTreeMap<String, Arc<Integration>>,
    dialect: Dialect,
    resolve_timeout_ms: Option<i64>,
    warnings: Vec<String>,
    /// The heartbeat interval of each receiver that has one.
    pub(crate) heartbeats: BTreeMap<String, Duration>,
    pub(crate) sender: Option<Sender>,
    /// A hash of the receivers file and the files that it references, to detect changes.
    digest: u64,
}

#[derive(Clone)]
pub struct Receiver {
    pub policy: Policy,
    pub target: Target,
}

/// The destination of a receiver's messages.
#[derive(Clone)]
pub enum Target {
    Webhook(Endpoint),
    Alertmanager(Endpoint),
    Slack(Slack),
    PagerDuty(PagerDuty),
    Email(Email),
    Teams(Endpoint),
    /// Discards all messages, for routes that should notify nobody.
    Discard,
}

/// An HTTP endpoint to which messages are posted.
#[derive(Clone)]
pub struct Endpoint {
    pub url: Uri,
    /// The value of the `Authorization` header.
    pub authorization: Option<HeaderValue>,
    pub trust: Trust,
    pub proxy: Proxy,
}

#[derive(Clone)]
pub struct Slack {
    pub endpoint: Endpoint,
    pub channel: Option<String>,
}

#[derive(Clone)]
pub struct PagerDuty {
    pub endpoint: Endpoint,
    pub routing_key: String,
}

#[derive(Clone)]
pub struct Email {
    pub host: String,
    pub port: u16,
    pub from: String,
    pub to: Vec<String>,
    /// User and password.
    pub login: Option<(String, String)>,
    /// Whether to refuse to send without TLS, which would expose messages and passwords.
    pub require_tls: bool,
    /// Whether the connection starts with a TLS handshake instead of using STARTTLS.
    pub implicit_tls: bool,
    /// The host name to send in EHLO. Defaults to this machine's name.
    pub hello: Option<String>,
    pub trust: Trust,
}

impl Target {
    /// Returns the human-readable name of the target's type.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            Self::Alertmanager(_) => "Alertmanager",
            Self::Slack(_) => "Slack",
            Self::PagerDuty(_) => "PagerDuty",
            Self::Email(_) => "e-mail",
            Self::Teams(_) => "Teams",
            Self::Discard => "discards",
        }
    }
}

impl Receivers {
    /// Creates a configuration without receivers, so that nobody is notified.
    pub fn none(page_url: String) -> Receivers {
        Receivers {
            external_url: page_url,
            ..Receivers::default()
        }
    }

    /// Loads the receivers file. `page_url` is the default for `external_url`. The error lists all
    /// problems, one per line.
    pub fn load(path: &Path, page_url: &str) -> Result<Receivers, String> {
        let mut directory = files::Directory {
            path: path.parent().unwrap_or(Path::new("")),
            hasher: DefaultHasher::new(),
        };
        let text = files::read(path)?;
        text.hash(&mut directory.hasher);
        let mut receivers = file::parse(&path.display().to_string(), &text, &mut directory)
            .map_err(|config_errors| config_errors.join("\n"))?;
        receivers.digest = directory.hasher.finish();
        if receivers.external_url.is_empty() {
            receivers.external_url = page_url.to_owned();
        }
        Ok(receivers)
    }

    /// Returns warnings, with line numbers, about settings that have no effect or an unexpected
    /// one.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the receiver names that routes and rules can refer to.
    pub fn names(&self) -> Vec<&str> {
        let names = self.by_name.keys().map(|id| self.name_of(id));
        Vec::from_iter(BTreeSet::from_iter(names))
    }

    /// The receiver that an entry of `by_name` belongs to.
    pub fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.integrations.get(id).map_or(id, |it| &it.receiver)
    }

    /// Whether a rule can notify this receiver.
    pub fn has(&self, name: &str) -> bool {
        self.by_name.contains_key(name) || self.routing.integrations.contains_key(name)
    }

    /// Returns the configuration problem, if any, that prevents sending to an entry of `by_name`.
    pub fn fault(&self, name: &str) -> Option<&str> {
        self.integrations.get(name)?.fault.as_deref()
    }

    /// Returns the time after which a posted alert without `endsAt` resolves.
    pub(crate) fn resolve_timeout_ms(&self) -> i64 {
        self.resolve_timeout_ms
            .unwrap_or(RESOLVE_TIMEOUT_MS_DEFAULT)
    }

    /// Builds a hypothetical alert like [`imagined`](super::recipients::imagined), but interprets
    /// the label `alert` in this file's dialect.
    pub fn imagine(&self, labels: &[&str], notify: &[&str], at_ms: i64) -> Result<Change, String> {
        imagined_in(self.dialect, labels, notify, at_ms)
    }

    /// Replaces the sending of notifications, for the simulator.
    pub fn set_sender(&mut self, sender: Sender) {
        self.sender = Some(sender);
    }

    /// The names of an alert's receivers: those in its `notify`, or else those of its routes.
    pub fn names_of<'a>(&'a self, change: &'a Change) -> Vec<&'a str> {
        let destinations = self.routing.destinations(change, |_| true).into_iter();
        let mut seen = BTreeSet::new();
        let names = destinations.map(|to| to.name);
        names.filter(|name| seen.insert(*name)).collect()
    }

    /// Returns who would be notified of an alert at `at_ms`, ignoring other alerts and silences.
    pub fn preview(&self, change: &Change, at_ms: i64) -> Recipients {
        (self.empty_state()).recipients(None, change, at_ms)
    }

    /// Adds the receiver's templates to a message.
    pub(crate) fn notification(&self, mut message: Message, route: Option<&str>) -> Notification {
        let templates = self.templates.get(&message.receiver).cloned();
        let integration = self.integrations.get(&message.receiver).cloned();
        if let Some(integration) = &integration {
            integration.arrange(&mut message);
        }
        Notification {
            integration,
            route_key: route.and_then(|id| Some(self.routing.route(id)?.key.clone())),
            route: route.map(str::to_owned),
            templates: templates.unwrap_or_default(),
            ..message.into()
        }
    }

    pub(crate) fn empty_state(&self) -> State {
        State::with_routing(Arc::new(self.policies()), Arc::clone(&self.routing))
    }

    #[cfg(test)]
    pub(crate) fn parse(text: &str) -> Result<Receivers, String> {
        let parsed = file::parse("r.yaml", text, &mut |_: &str| {
            Ok("https://a.example".to_owned())
        });
        parsed.map_err(|config_errors| config_errors.join("\n"))
    }

    /// Whether the notifier must run although the cluster has no alert topic.
    pub fn need_notifier(&self) -> bool {
        !self.by_name.is_empty()
    }

    pub fn policies(&self) -> Policies {
        let receivers = self.by_name.iter();
        let policies = receivers.map(|(name, receiver)| (name.clone(), receiver.policy.clone()));
        policies.collect()
    }
}

/// Periodically reloads the file and publishes changes to `receivers`. If it has errors, the
/// receivers stay unchanged, and `problem` holds the errors until they are fixed.
pub async fn follow(
    path: PathBuf,
    page_url: String,
    receivers: &watch::Sender<Arc<Receivers>>,
    problem: &watch::Sender<Option<String>>,
) {
    let warn = |file: &Receivers| file.warnings.iter().for_each(|it| logging::warn!("{it}"));
    warn(&receivers.borrow());
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let (path, page_url) = (path.clone(), page_url.clone());
        let loading = tokio::task::spawn_blocking(move || Receivers::load(&path, &page_url));
        let loaded = loading.await.unwrap_or_else(|error| Err(error.to_string()));
        let config_errors = match loaded {
            Ok(new) if new.digest == receivers.borrow().digest => None,
            // Reject a file that has lost all receivers, as an editor or a full disk can truncate
            // it.
            Ok(new) if new.by_name.is_empty() && !receivers.borrow().by_name.is_empty() => Some(
                "alert.receivers.file has no receivers; to remove them all, restart the broker"
                    .to_owned(),
            ),
            Ok(new) => {
                let count = new.by_name.len();
                logging::info!(receivers = count, "the alert receivers have changed");
                warn(&new);
                receivers.send_replace(Arc::new(new));
                None
            }
            Err(config_errors) => Some(config_errors),
        };
        if *problem.borrow() == config_errors {
            continue;
        }
        if let Some(config_errors) = &config_errors {
            logging::error!(
                "the receivers file has errors, so its previous content stays in use:\n\
                 {config_errors}"
            );
        }
        problem.send_replace(config_errors);
    }
}
