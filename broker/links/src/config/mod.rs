//! The operator's links, from `streamgauge.links.file` and `streamgauge.mirror`.

mod file;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use regex::Regex;
use streamgauge_client::{ClientSecurity, Transport};
use streamgauge_config::{BrokerConfig, ConfigMap};
use streamgauge_replica::topics::SCHEMAS_TOPIC;

/// The name of the link that `streamgauge.mirror` defines.
const SHORT_FORM_LINK: &str = "main";

pub type LinkConfigs = BTreeMap<String, LinkConfig>;

#[derive(Debug, Default)]
pub struct LinkConfig {
    pub(crate) bootstrap_servers: String,
    pub(crate) security: ClientSecurity,
    pub(crate) mirror: Vec<MirrorRule>,
    /// Patterns for the source topics that are never mirrored, even if a rule matches them.
    pub(crate) exclude: Vec<Pattern>,
    /// The prefix for the topic names of new mirrors.
    pub(crate) prefix: String,
    pub(crate) groups: Vec<Pattern>,
    pub(crate) export: BTreeSet<String>,
    pub(crate) notify: Vec<String>,
    pub(crate) alert_after: Option<Duration>,
    pub(crate) warnings: Vec<String>,
    /// A hash of the link's fields and of the files that they name, for detecting changes.
    pub(crate) digest: u64,
    pub(crate) connector: Option<Arc<dyn Connector>>,
}

/// Connects to a source cluster without sockets, for the simulator.
pub trait Connector: std::fmt::Debug + Send + Sync {
    fn connect(&self, address: &str) -> Arc<dyn Transport>;
}

#[derive(Debug, Default)]
pub(crate) struct MirrorRule {
    pub topics: Vec<Pattern>,
    pub from_latest: bool,
    pub follow_start_offset: bool,
    pub replication_factor: Option<i16>,
    pub configs: ConfigMap,
}

/// A regular expression that must match a whole name.
#[derive(Debug)]
pub(crate) struct Pattern {
    pub text: String,
    regex: Regex,
}

impl Pattern {
    pub fn new(text: &str) -> Result<Pattern, String> {
        let regex = Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$")));
        let regex = regex.map_err(|_| {
            let hint = match text.contains("(?!") {
                true => "to leave topics out, use the link's field `exclude`",
                false => ".* stands for any text, as in orders.*",
            };
            format!("'{text}' is no regular expression; {hint}")
        })?;
        Ok(Pattern {
            text: text.to_owned(),
            regex,
        })
    }

    pub fn matches(&self, name: &str) -> bool {
        self.regex.is_match(name)
    }
}

impl LinkConfig {
    pub fn set_connector(&mut self, connector: Arc<dyn Connector>) {
        self.connector = Some(connector);
    }

    /// The first mirror rule that matches a source topic; `None` for an excluded or reserved topic.
    pub(crate) fn rule_for(&self, topic: &str) -> Option<&MirrorRule> {
        let is_reserved = |name: &str| {
            name.starts_with("__") || name == SCHEMAS_TOPIC || self.export.contains(name)
        };
        if is_reserved(topic) || is_reserved(&self.mirror_name(topic)) || self.excludes(topic) {
            return None;
        }
        self.mirror
            .iter()
            .find(|rule| rule.topics.iter().any(|it| it.matches(topic)))
    }

    pub(crate) fn excludes(&self, topic: &str) -> bool {
        self.exclude.iter().any(|it| it.matches(topic))
    }

    /// The name that a new mirror of a source topic gets.
    pub(crate) fn mirror_name(&self, topic: &str) -> String {
        format!("{}{topic}", self.prefix)
    }

    pub(crate) fn copies_group(&self, group: &str) -> bool {
        self.groups.iter().any(|it| it.matches(group))
    }
}

/// Loads the configured links, with blocking file I/O. The error has a line for each validation
/// error.
pub fn load(config: &BrokerConfig) -> Result<LinkConfigs, String> {
    let mut links = match config.links_file() {
        Some(path) => file::load(&path)?,
        None => LinkConfigs::new(),
    };
    if let Some(text) = config.mirror() {
        let link = short_form(&text).map_err(|reason| format!("--mirror: {reason}"))?;
        if links.insert(SHORT_FORM_LINK.to_owned(), link).is_some() {
            return Err(format!(
                "--mirror and streamgauge.links.file both define the link {SHORT_FORM_LINK}; move \
                 the topics into the file"
            ));
        }
    }
    Ok(links)
}

fn short_form(text: &str) -> Result<LinkConfig, String> {
    let parts = text.rsplit_once('/');
    let parts =
        parts.filter(|(servers, topics)| !servers.ends_with('/') && !split(topics).is_empty());
    let (servers, topics) =
        parts.ok_or("expected HOST:PORT/TOPICS, such as kafka-1:9092/orders,clicks")?;
    Ok(LinkConfig {
        bootstrap_servers: addresses(split(servers))?,
        mirror: vec![MirrorRule {
            topics: patterns(split(topics))?,
            ..MirrorRule::default()
        }],
        ..LinkConfig::default()
    })
}

/// Splits at commas, except those in the braces of a regular expression.
fn split(text: &str) -> Vec<&str> {
    let mut is_in_braces = false;
    let parts = text.split(|letter| {
        is_in_braces = letter == '{' || is_in_braces && letter != '}';
        letter == ',' && !is_in_braces
    });
    parts
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect()
}

fn patterns(texts: Vec<&str>) -> Result<Vec<Pattern>, String> {
    texts.into_iter().map(Pattern::new).collect()
}

/// Validates and joins bootstrap addresses. Strips any listener name, as Kafka's clients do.
fn addresses(mut servers: Vec<&str>) -> Result<String, String> {
    if servers.iter().any(|server| server.contains('@')) {
        return Err("a login belongs in the file that command.config names".to_owned());
    }
    for server in &mut servers {
        *server = server
            .split_once("://")
            .map_or(*server, |(_, address)| address);
        let is_valid = |(host, port): (&str, &str)| {
            !host.is_empty() && !host.contains([' ', ';']) && port.parse::<u16>().is_ok()
        };
        if !server.rsplit_once(':').is_some_and(is_valid) {
            return Err(format!("'{server}' is no address such as kafka-1:9092"));
        }
    }
    match servers.is_empty() {
        true => Err("expected an address such as kafka-1:9092".to_owned()),
        false => Ok(servers.join(",")),
    }
}
