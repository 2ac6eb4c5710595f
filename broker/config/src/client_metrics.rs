//! Subscriptions to metrics that clients push (KIP-714): their settings, and which clients they
//! match. Error codes and messages are those of Kafka's `ClientMetricsConfigs`.

use regex_automata::meta::Regex;
use thiserror::Error;

use super::definition::{ConfigType, Definition, Validator};
use super::settings::ConfigMap;

const INTERVAL: &str = "interval.ms";
const MATCH: &str = "match";
const METRICS: &str = "metrics";

/// The default push interval. A client that matches no subscription pushes nothing, but requests
/// its subscriptions again at this interval.
pub const PUSH_INTERVAL_MS: i32 = 300_000;
const INTERVAL_MS_MIN: i32 = 100;
const INTERVAL_MS_MAX: i32 = 3_600_000;

/// The client properties that a subscription can match on.
const PROPERTIES: [&str; 6] = [
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// All settings of a subscription, sorted by name.
pub static CLIENT_METRICS_DEFINITIONS: &[Definition] = &[
    Definition::new(
        INTERVAL,
        ConfigType::Int,
        Some("300000"),
        Validator::Any,
        "The interval at which clients push their metrics, from 100 to 3600000 milliseconds.",
    ),
    Definition::new(
        MATCH,
        ConfigType::List,
        Some(""),
        Validator::Any,
        "The clients that the subscription applies to, as property=regex conditions that must all \
         match. An empty list matches all clients.",
    ),
    Definition::new(
        METRICS,
        ConfigType::List,
        Some(""),
        Validator::Any,
        "The name prefixes of the metrics that clients push, or * for all metrics.",
    ),
];

pub fn client_metrics_definition(name: &str) -> Option<&'static Definition> {
    let mut definitions = CLIENT_METRICS_DEFINITIONS.iter();
    definitions.find(|definition| definition.name == name)
}

/// A parsed and validated subscription.
#[derive(Debug)]
pub struct Subscription {
    /// The name prefixes of the metrics to push.
    pub metrics: Vec<String>,
    pub interval_ms: i32,
    /// Pairs of a client property and the pattern that it must match.
    conditions: Vec<(String, Regex)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SubscriptionError {
    /// Returned to the client as INVALID_REQUEST, as in Kafka.
    #[error("{0}")]
    Request(String),
    /// Returned to the client as INVALID_CONFIG, as in Kafka.
    #[error("{0}")]
    Config(String),
}

impl Subscription {
    pub fn read(settings: &ConfigMap) -> Result<Subscription, SubscriptionError> {
        if let Some(name) = settings
            .keys()
            .find(|name| client_metrics_definition(name).is_none())
        {
            return Err(SubscriptionError::Request(format!(
                "Unknown client metrics configuration: {name}"
            )));
        }
        let value = |name: &str| {
            let definition = client_metrics_definition(name);
            let parsed = definition.map(|definition| {
                let text = settings.get(name).map(String::as_str);
                definition.parse(text.or(definition.default).unwrap_or_default())
            });
            let parsed = parsed.transpose();
            parsed.map_err(|error| SubscriptionError::Config(error.to_string()))
        };
        let list = |name: &str| -> Result<Vec<String>, SubscriptionError> {
            let list = value(name)?;
            let list = list.as_ref().and_then(|list| list.as_list());
            Ok(list.unwrap_or_default().to_vec())
        };
        let interval = value(INTERVAL)?.and_then(|value| value.as_integer());
        let interval_ms = interval.and_then(|interval| i32::try_from(interval).ok());
        let interval_ms = interval_ms.unwrap_or(PUSH_INTERVAL_MS);
        if !(INTERVAL_MS_MIN..=INTERVAL_MS_MAX).contains(&interval_ms) {
            return Err(SubscriptionError::Request(format!(
                "Invalid value {interval_ms} for {INTERVAL}, interval must be between \
                 {INTERVAL_MS_MIN} and {INTERVAL_MS_MAX} (1 hour)"
            )));
        }
        let conditions = list(MATCH)?;
        // Divide the regex library's default size limit for one pattern among all the patterns.
        let bytes_max = (10 << 20) / conditions.len().max(1);
        let conditions = conditions.iter().map(|text| {
            let illegal =
                || SubscriptionError::Config(format!("Illegal client matching pattern: {text}"));
            let (property, pattern) = text.split_once('=').ok_or_else(illegal)?;
            let (property, pattern) = (property.trim(), pattern.trim());
            if !PROPERTIES.contains(&property) || pattern.is_empty() || pattern.contains('=') {
                return Err(illegal());
            }
            // A pattern must match the whole text.
            let pattern = Regex::builder()
                .configure(
                    Regex::config()
                        .nfa_size_limit(Some(bytes_max))
                        .onepass(false),
                )
                .build(&format!("^(?:{pattern})$"))
                .map_err(|_| illegal())?;
            Ok((property.to_owned(), pattern))
        });
        Ok(Subscription {
            metrics: list(METRICS)?,
            interval_ms,
            conditions: conditions.collect::<Result<_, _>>()?,
        })
    }

    /// Whether the subscription matches a client. `property` looks up the client's properties by
    /// name.
    pub fn is_about(&self, property: impl Fn(&str) -> String) -> bool {
        let mut conditions = self.conditions.iter();
        conditions.all(|(name, pattern)| pattern.is_match(&property(name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<Subscription, SubscriptionError> {
        let settings = settings.iter();
        let settings = settings.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Subscription::read(&settings.collect())
    }

    #[test]
    fn a_subscription_is_about_clients_that_meet_all_conditions() {
        let matching = "client_software_name=apache-kafka-java, client_software_version=4\\..*";
        let subscription = read(&[("metrics", "*"), ("match", matching)]).unwrap();
        assert_eq!(subscription.metrics, ["*"]);
        assert_eq!(subscription.interval_ms, PUSH_INTERVAL_MS);
        let is_about = |version: &str| {
            subscription.is_about(|property| match property {
                "client_software_name" => "apache-kafka-java".to_owned(),
                _ => version.to_owned(),
            })
        };
        assert!(is_about("4.3.1") && !is_about("14.3.1") && !is_about("3.9.0"));
        assert!(read(&[]).unwrap().is_about(|_| String::new()));
    }

    #[test]
    fn errors_get_kafkas_messages() {
        let illegal = |text: &str| {
            SubscriptionError::Config(format!("Illegal client matching pattern: {text}"))
        };
        for (name, value, error) in [
            (
                "metric",
                "*",
                SubscriptionError::Request("Unknown client metrics configuration: metric".into()),
            ),
            (
                "interval.ms",
                "99",
                SubscriptionError::Request(
                    "Invalid value 99 for interval.ms, interval must be between 100 and 3600000 \
                     (1 hour)"
                        .into(),
                ),
            ),
            (
                "interval.ms",
                "x",
                SubscriptionError::Config(
                    "Invalid value x for configuration interval.ms: Not a number of type INT"
                        .into(),
                ),
            ),
            ("match", "client_id", illegal("client_id")),
            ("match", "colour=red", illegal("colour=red")),
            ("match", "client_id=(", illegal("client_id=(")),
        ] {
            assert_eq!(read(&[(name, value)]).unwrap_err(), error);
        }
    }
}
