//! Gathers the broker's settings from file, environment and flags, where later sources win over
//! earlier ones. Reports everything that is wrong at once. This module is given text, and reads
//! only the files of secrets (`NAME_file`).

use std::collections::BTreeSet;
use std::fmt;

use thiserror::Error;

use super::broker::BrokerConfig;
use super::broker_table::{
    ALIASES, BROKER_DEFINITIONS, WITHOUT_MEANING, broker_definition, is_dynamic_only,
    is_of_listeners,
};
use super::definition::{Definition, InvalidValue};
use super::kafka::{self, KafkaSettings};
use super::properties;
use super::settings::{Origin, StaticSettings, StaticValue, scope_of};
use super::yaml::{self, YamlProblem};

/// Environment variables with this prefix are settings: `STREAMGAUGE_LOG_DIRS` is `log.dirs`, and
/// `STREAMGAUGE_SHARDS` is `streamgauge.shards`.
pub const ENVIRONMENT_PREFIX: &str = "STREAMGAUGE_";

/// Variables with the prefix that belong to the command line and are not settings.
const ENVIRONMENT_OF_COMMAND_LINE: &[&str] = &[
    "STREAMGAUGE_CONFIG",
    "STREAMGAUGE_BOOTSTRAP_SERVER",
    "STREAMGAUGE_COMMAND_CONFIG",
    "STREAMGAUGE_SCHEMA_REGISTRY",
    "STREAMGAUGE_SCHEMA_REGISTRY_LOGIN",
];

/// Collects settings; later calls win over earlier ones.
#[derive(Debug, Default)]
pub struct ConfigLoader {
    settings: StaticSettings,
    kafka: KafkaSettings,
    /// `KAFKA_*` variables that do not correspond to any setting.
    unknown_variables: BTreeSet<String>,
    /// `KAFKA_*` variables that were set without `--kafka-env`.
    ignored_variables: BTreeSet<String>,
    problems: Vec<ConfigProblem>,
}

/// Everything that is wrong with the settings.
#[derive(Debug, Error)]
pub struct ConfigError {
    pub problems: Vec<ConfigProblem>,
}

/// A single problem with the settings.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigProblem {
    #[error("{origin}: unknown setting {key}{}", suggested(suggestion))]
    Unknown {
        key: String,
        origin: Origin,
        suggestion: Option<&'static str>,
    },
    #[error("{origin}: {error}")]
    Invalid { error: InvalidValue, origin: Origin },
    #[error("{origin}: {key} is set twice")]
    Twice { key: String, origin: Origin },
    #[error("{origin}: {reason}")]
    Syntax { origin: Origin, reason: String },
    /// Two settings that do not go together, or one whose content is wrong.
    #[error("{}{reason}", named_origin(origin))]
    Conflict {
        origin: Option<Origin>,
        reason: String,
    },
}

impl ConfigLoader {
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a default chosen by the program, as in development mode. Call it before the other
    /// sources.
    pub fn program(&mut self, key: &str, value: &str) {
        self.set(key, value, Origin::Program);
    }

    /// Adds the text of a file in YAML, or in the format of Kafka's `server.properties`.
    pub fn file(&mut self, path: &str, text: &str) {
        if !properties::is_properties(text) {
            return self.yaml(path, text);
        }
        let mut properties = properties::parse(text);
        properties.sort_by_key(|property| !is_alias(&property.name));
        for property in properties {
            let origin = Origin::File {
                path: path.to_owned(),
                line: property.line,
            };
            let is_known = find(&property.name).is_some()
                || kafka::may_ignore(&property.name, &property.value);
            match property.has_usual_name() || is_known {
                true => self.set(&property.name, &property.value, origin),
                false => self.problems.push(ConfigProblem::Syntax {
                    origin,
                    reason:
                        "expected a setting as name=value; help: a value that continues on the \
                             next line ends with a backslash"
                            .to_owned(),
                }),
            }
        }
    }

    /// Adds the text of a YAML file. Kafka's names may be flat (`log.dirs: …`), nested (`log: {
    /// dirs: … }`), or mixed. Lists may be sequences or comma-separated.
    pub fn yaml(&mut self, path: &str, text: &str) {
        let parsed = yaml::flatten(text);
        let at = |line| Origin::File {
            path: path.to_owned(),
            line,
        };
        let mut seen: Vec<&'static str> = Vec::new();
        for setting in parsed.settings {
            match find(&setting.key) {
                Some(definition) if seen.contains(&definition.name) => {
                    self.problems.push(ConfigProblem::Twice {
                        key: setting.key,
                        origin: at(setting.line),
                    });
                }
                found => {
                    seen.extend(found.map(|definition| definition.name));
                    self.set(&setting.key, &setting.value, at(setting.line));
                }
            }
        }
        for YamlProblem { line, reason } in parsed.problems {
            self.problems.push(ConfigProblem::Syntax {
                origin: at(line),
                reason,
            });
        }
    }

    /// Adds the environment. Variables without [`ENVIRONMENT_PREFIX`] are ignored.
    pub fn environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        for (variable, value) in variables {
            let Some(rest) = variable.strip_prefix(ENVIRONMENT_PREFIX) else {
                continue;
            };
            if ENVIRONMENT_OF_COMMAND_LINE.contains(&variable.as_str())
                || kafka::is_service_link(&variable, &value)
            {
                continue;
            }
            let plain = rest.to_ascii_lowercase().replace('_', ".");
            let own = format!("streamgauge.{plain}");
            // Report `STREAMGAUGE_PORT` as an unknown setting, instead of ignoring it as Kafka's
            // removed `port`.
            let key = if find(&plain).is_none() && find(&own).is_some() || plain == "port" {
                own
            } else {
                plain
            };
            self.set(&key, &value, Origin::Environment { variable });
        }
    }

    /// Adds the variables of Kafka's container images. `KAFKA_CFG_*` wins over `KAFKA_*`.
    pub fn kafka_environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        let mut variables = Vec::from_iter(variables.into_iter().filter(is_set_by_user));
        variables.sort_by_key(|(variable, _)| {
            let is_alias = kafka::setting_of(variable).is_some_and(|key| is_alias(&key));
            (!is_alias, variable.starts_with("KAFKA_CFG_"))
        });
        for (variable, value) in variables {
            let Some(key) = kafka::setting_of(&variable) else {
                continue;
            };
            let is_known = find_scoped(&key).is_some() || kafka::may_ignore(&key, &value);
            // Unknown variables only cause a warning: they are for the JVM, the image's scripts or
            // clients.
            if is_known || kafka::is_critical(&key) {
                self.set(&key, &value, Origin::Environment { variable });
            } else {
                self.unknown_variables.insert(variable);
            }
        }
    }

    /// Notes the `KAFKA_*` variables for a warning, instead of adding them.
    pub fn ignore_kafka_environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) {
        let set = variables.into_iter().filter(is_set_by_user);
        let names = set.map(|(variable, _)| variable);
        self.ignored_variables
            .extend(names.filter(|name| name.starts_with("KAFKA_")));
    }

    /// Adds a command-line flag that sets `key`. `flag` is what the user wrote (`--data-dir`).
    pub fn flag(&mut self, flag: &str, key: &str, value: &str) {
        let name = flag.to_owned();
        self.set(key, value, Origin::Flag { name });
    }

    /// Returns the settings with their types, or all problems. `hostname` is advertised for a
    /// listener on every interface if nothing else is given.
    pub fn finish(mut self, hostname: &str) -> Result<BrokerConfig, ConfigError> {
        match self.kafka.apply(&mut self.settings, hostname) {
            Ok(address) => self.settings.peer_bound_at = address,
            Err(problem) => self.problems.push(problem),
        }
        self.settings.unused = self.warnings_on_unused();
        // Also check for conflicts, to report all problems at once. Rejected settings have their
        // defaults.
        match BrokerConfig::from_settings(self.settings, hostname) {
            Ok(config) if self.problems.is_empty() => return Ok(config),
            Ok(_) => {}
            Err(conflicts) => self.problems.extend(conflicts),
        }
        Err(ConfigError {
            problems: self.problems,
        })
    }

    fn warnings_on_unused(&self) -> Vec<String> {
        let unknown = self.unknown_variables.iter().map(String::as_str);
        let warnings = [
            (
                "these Kafka settings have no meaning here and are ignored",
                Vec::from_iter(unknown.chain(self.kafka.ignored())),
            ),
            (
                "these environment variables are ignored; pass --kafka-env to apply them",
                Vec::from_iter(self.ignored_variables.iter().map(String::as_str)),
            ),
        ];
        let warnings = warnings.into_iter().filter(|(_, names)| !names.is_empty());
        Vec::from_iter(warnings.map(|(text, names)| format!("{text}: {}", names.join(", "))))
    }

    fn set(&mut self, key: &str, value: &str, origin: Origin) {
        // Validate a flag like `--peers` even if it has Kafka's default value, so that an empty
        // value is an error.
        let is_own_flag = matches!(&origin, Origin::Flag { name } if name != "--set");
        if kafka::may_ignore(key, value) && !(is_own_flag && find(key).is_some()) {
            let text = value.to_owned();
            let value = StaticValue { text, origin };
            return self.kafka.insert(key, value, &mut self.settings);
        }
        self.kafka.remove(key);
        if let Some((_, reason)) = WITHOUT_MEANING.iter().find(|(name, _)| *name == key) {
            self.problems.push(ConfigProblem::Conflict {
                origin: Some(origin),
                reason: format!("{key} has no meaning here: {reason}"),
            });
            return;
        }
        if let Some(secret) = secret_in_file(key) {
            return match std::fs::read_to_string(value.trim()) {
                Ok(text) => self.set(secret, &text, origin),
                Err(error) => self.problems.push(ConfigProblem::Syntax {
                    origin,
                    reason: format!("{key}: {error}"),
                }),
            };
        }
        let Some((scope, definition)) = find_scoped(key) else {
            self.problems.push(ConfigProblem::Unknown {
                suggestion: suggestion(key),
                key: key.to_owned(),
                origin,
            });
            return;
        };
        if is_dynamic_only(definition.name) {
            self.problems.push(ConfigProblem::Conflict {
                origin: Some(origin),
                reason: format!(
                    "{} is set while the broker runs (kafka-configs --alter --entity-type brokers)",
                    definition.name
                ),
            });
            return;
        }
        let settings = match scope {
            Some(scope) => self.settings.scope(scope),
            None => &mut self.settings,
        };
        if let Err(error) = settings.set(definition, value, origin.clone()) {
            self.problems.push(ConfigProblem::Invalid { error, origin });
        }
    }
}

/// Whether a user has set the variable. Compose files unset one by leaving it empty, and Kubernetes
/// generates service links.
fn is_set_by_user((variable, value): &(String, String)) -> bool {
    !value.trim().is_empty() && !kafka::is_service_link(variable, value)
}

/// Whether `key` is an alias. Aliases are applied first, because in Kafka `log.dirs` wins over
/// `log.dir`, whatever their order.
fn is_alias(key: &str) -> bool {
    ALIASES.iter().any(|(alias, _)| *alias == key)
}

/// Finds a setting by its name or an alias.
fn find(key: &str) -> Option<&'static Definition> {
    let name = ALIASES
        .iter()
        .find(|(alias, _)| *alias == key)
        .map_or(key, |(_, name)| name);
    broker_definition(name)
}

/// Like `find`, but also accepts `listener.name.SCOPE.SETTING`, and returns the scope.
fn find_scoped(key: &str) -> Option<(Option<String>, &'static Definition)> {
    let Some(rest) = key.strip_prefix("listener.name.") else {
        return Some((None, find(key)?));
    };
    let mut possible = BROKER_DEFINITIONS
        .iter()
        .filter(|known| is_of_listeners(known.name));
    possible.find_map(|known| {
        let scope = rest.strip_suffix(known.name)?.strip_suffix('.')?;
        Some((Some(scope_of(scope)), known))
    })
}

/// If `key` is `NAME_file` for a secret setting, returns `NAME`. An environment variable yields
/// `NAME.file`, which is accepted too.
fn secret_in_file(key: &str) -> Option<&str> {
    let secret = key.strip_suffix("file")?.strip_suffix(['_', '.'])?;
    find_scoped(secret)?.1.is_sensitive().then_some(secret)
}

/// The known name that is most similar to a wrong one, if it is similar enough.
fn suggestion(key: &str) -> Option<&'static str> {
    if let Some(default) = super::topic_definition(key).and_then(|it| it.synonyms.first()) {
        return Some(default.name);
    }
    let aliases = ALIASES.iter().map(|(alias, _)| *alias);
    BROKER_DEFINITIONS
        .iter()
        .map(|definition| definition.name)
        .chain(aliases)
        .chain(kafka::IGNORED.lines())
        .map(|name| (strsim::jaro_winkler(key, name), name))
        .filter(|(likeness, _)| *likeness > 0.85)
        .max_by(|left, right| left.0.total_cmp(&right.0))
        .map(|(_, name)| name)
        .or_else(|| {
            let names = BROKER_DEFINITIONS.iter().map(|it| it.name);
            let longer = names.filter(|it| format!(".{it}.").contains(&format!(".{key}.")));
            longer.min_by_key(|it| it.len())
        })
}

fn suggested(suggestion: &Option<&'static str>) -> String {
    suggestion.map_or_else(String::new, |name| format!("; help: did you mean {name}?"))
}

fn named_origin(origin: &Option<Origin>) -> String {
    origin
        .as_ref()
        .map_or_else(String::new, |origin| format!("{origin}: "))
}

impl fmt::Display for ConfigError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            if index > 0 {
                writeln!(formatter)?;
            }
            write!(formatter, "{problem}")?;
        }
        Ok(())
    }
}
