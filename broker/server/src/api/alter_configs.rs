//! IncrementalAlterConfigs 0 to 1 (KIP-339) and AlterConfigs 0 to 2: computes the new overrides of
//! topics and brokers, like Kafka's `ConfigAdminManager` and `ConfigurationControlManager`. This
//! module has no side effects: the caller authorizes the request first, and has the controller
//! commit the changes.

use std::collections::{HashMap, HashSet};

use streamgauge_cluster::cluster::job_resets::Rejection;
use streamgauge_cluster::controller::decide::{Refusal, check_topic_name};
use streamgauge_config::broker::parse_connection_overrides;
use streamgauge_config::client_metrics::{
    Subscription, SubscriptionError, client_metrics_definition,
};
use streamgauge_config::group::{self, DEAD_LETTER_TOPIC, GROUPS_MAX, group_definition};
use streamgauge_config::{
    AGGREGATION, BrokerConfig, BrokerLayers, CONNECTION_OVERRIDES, ConfigImage, ConfigMap,
    ConfigType, ConfigValue, Definition, TopicConfig, broker_definition, is_dynamic,
    is_job_setting, topic_definition,
};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::alter_configs_request::AlterConfigsRequest;
use streamgauge_protocol::messages::alter_configs_response::{self, AlterConfigsResponse};
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use streamgauge_protocol::messages::incremental_alter_configs_response::{
    self, IncrementalAlterConfigsResponse,
};

use super::describe_configs::{
    RESOURCE_BROKER, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP, RESOURCE_TOPIC, parse_broker_name,
};

/// The result of a request: the response, and the changes to commit (none if `validate_only`).
#[derive(Debug)]
pub struct AlterDecision<Response> {
    pub response: Response,
    pub changes: Vec<ConfigChange>,
}

/// All overrides of one resource after the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigChange {
    pub resource: ConfigResource,
    pub overrides: ConfigMap,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigResource {
    Topic(String),
    Broker(i32),
    /// The defaults for all brokers.
    BrokerDefault,
    /// A subscription to client metrics. Removing all its settings deletes it.
    ClientMetrics(String),
    Group(String),
}

/// Validates a change of a topic's overrides, given `(topic, old, new)`, and returns the reason for
/// a rejection. It enforces rules that depend on more than the settings, such as which changes a
/// running aggregation accepts.
pub type TopicCheck<'a> = &'a dyn Fn(&str, &ConfigMap, &ConfigMap) -> Result<(), Rejection>;

/// Computes the response and the changes for IncrementalAlterConfigs.
pub fn incremental_alter(
    request: &IncrementalAlterConfigsRequest,
    image: &dyn ConfigImage,
    config: &BrokerConfig,
    check_topic: TopicCheck<'_>,
) -> AlterDecision<IncrementalAlterConfigsResponse> {
    decide_request(request, Mode::Incremental, image, config, check_topic)
}

/// Computes the response and the changes for AlterConfigs, which replaces all overrides.
pub fn alter(
    request: &AlterConfigsRequest,
    image: &dyn ConfigImage,
    config: &BrokerConfig,
    check_topic: TopicCheck<'_>,
) -> AlterDecision<AlterConfigsResponse> {
    let request = as_incremental(request.clone());
    let decided = decide_request(&request, Mode::Replace, image, config, check_topic);
    AlterDecision {
        response: as_legacy(decided.response),
        changes: decided.changes,
    }
}

/// Whether a request edits a resource's overrides or replaces them all.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Incremental,
    Replace,
}

pub(super) fn decide_request(
    request: &IncrementalAlterConfigsRequest,
    mode: Mode,
    image: &dyn ConfigImage,
    config: &BrokerConfig,
    check_topic: TopicCheck<'_>,
) -> AlterDecision<IncrementalAlterConfigsResponse> {
    let resources: Vec<Resource<'_>> = request
        .resources
        .iter()
        .map(|resource| Resource {
            resource_type: resource.resource_type,
            name: &resource.resource_name,
            is_incremental: mode == Mode::Incremental,
            alterations: resource
                .configs
                .iter()
                .map(|alteration| Alteration {
                    name: &alteration.name,
                    operation: alteration.config_operation,
                    value: alteration.value.as_ref().map(StrBytes::as_str),
                })
                .collect(),
        })
        .collect();
    let mut changes = Vec::new();
    let mut responses = Vec::new();
    for (resource, outcome) in decide(&resources, image, config, check_topic) {
        let (code, message) = split(outcome, &mut changes);
        responses.push(
            incremental_alter_configs_response::AlterConfigsResourceResponse::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.name.clone())
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    if request.validate_only {
        changes.clear();
    }
    AlterDecision {
        response: IncrementalAlterConfigsResponse::default().with_responses(responses),
        changes,
    }
}

/// Converts AlterConfigs to SET operations, to be decided with [`Mode::Replace`].
pub(super) fn as_incremental(request: AlterConfigsRequest) -> IncrementalAlterConfigsRequest {
    let resources = request.resources.into_iter().map(|resource| {
        let configs = resource.configs.into_iter().map(|setting| {
            AlterableConfig::default()
                .with_name(setting.name)
                .with_config_operation(SET)
                .with_value(setting.value)
        });
        AlterConfigsResource::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(configs.collect())
    });
    IncrementalAlterConfigsRequest::default()
        .with_resources(resources.collect())
        .with_validate_only(request.validate_only)
}

pub(super) fn as_legacy(response: IncrementalAlterConfigsResponse) -> AlterConfigsResponse {
    let responses = response.responses.into_iter().map(|response| {
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(response.resource_type)
            .with_resource_name(response.resource_name)
            .with_error_code(response.error_code)
            .with_error_message(response.error_message)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

type Failure = (ErrorCode, String);

/// A resource of an AlterConfigs or IncrementalAlterConfigs request.
struct Resource<'a> {
    resource_type: i8,
    name: &'a StrBytes,
    is_incremental: bool,
    alterations: Vec<Alteration<'a>>,
}

struct Alteration<'a> {
    name: &'a str,
    operation: i8,
    value: Option<&'a str>,
}

fn decide<'a>(
    resources: &'a [Resource<'a>],
    image: &dyn ConfigImage,
    config: &BrokerConfig,
    check_topic: TopicCheck<'_>,
) -> Vec<(&'a Resource<'a>, Result<ConfigChange, Failure>)> {
    let mut times: HashMap<_, usize> = HashMap::new();
    for resource in resources {
        *times.entry(resource.key()).or_default() += 1;
    }
    resources
        .iter()
        .map(|resource| {
            let outcome = if times.get(&resource.key()).is_some_and(|times| *times > 1) {
                Err(invalid_request("Each resource must appear at most once."))
            } else {
                resource.decide(image, config, check_topic)
            };
            (resource, outcome)
        })
        .collect()
}

impl Resource<'_> {
    fn key(&self) -> (i8, &str) {
        (self.resource_type, self.name.as_str())
    }

    fn decide(
        &self,
        image: &dyn ConfigImage,
        config: &BrokerConfig,
        check_topic: TopicCheck<'_>,
    ) -> Result<ConfigChange, Failure> {
        self.check_shape()?;
        let layers = BrokerLayers::new(image, config.node_id, &config.settings);
        match self.resource_type {
            RESOURCE_TOPIC => {
                let topic = self.name.as_str();
                let old = image.topic_overrides(topic).ok_or_else(|| {
                    (
                        ErrorCode::UnknownTopicOrPartition,
                        format!("The topic '{topic}' does not exist."),
                    )
                })?;
                let mut new =
                    self.apply(old, |name| topic_definition(name).map(|t| &t.definition))?;
                self.keep_job(old, &mut new);
                TopicConfig::resolve(&new, &layers)
                    .map_err(|error| (ErrorCode::InvalidConfig, error.to_string()))?;
                check_topic(topic, old, &new)
                    .map_err(Refusal::from)
                    .map_err(|refusal| (refusal.code, refusal.message))?;
                Ok(ConfigChange {
                    resource: ConfigResource::Topic(topic.to_owned()),
                    overrides: new,
                })
            }
            RESOURCE_BROKER => {
                // Accept the id of any registered broker, since the controller handles all of them.
                let named = self.name.parse().ok().filter(|id| image.knows_broker(*id));
                let broker = parse_broker_name(self.name, named.unwrap_or(config.node_id))
                    .map_err(|message| invalid_request(&message))?;
                let none = ConfigMap::new();
                let old = image.broker_overrides(broker).unwrap_or(&none);
                let new = self.apply(old, broker_definition)?;
                check_broker(old, &new)?;
                // Check that topics without overrides still get a valid combination of settings.
                let changed = match broker {
                    Some(_) => BrokerLayers {
                        dynamic_broker: &new,
                        ..layers
                    },
                    None => BrokerLayers {
                        dynamic_default: &new,
                        ..layers
                    },
                };
                TopicConfig::resolve(&ConfigMap::new(), &changed)
                    .map_err(|error| (ErrorCode::InvalidConfig, error.to_string()))?;
                Ok(ConfigChange {
                    resource: broker.map_or(ConfigResource::BrokerDefault, ConfigResource::Broker),
                    overrides: new,
                })
            }
            RESOURCE_CLIENT_METRICS => {
                let name = self.name.as_str();
                if name.is_empty() {
                    return Err(invalid_request("Subscription name can't be empty"));
                }
                let none = ConfigMap::new();
                let old = image.subscription_overrides(name).unwrap_or(&none);
                let new = self.apply(old, client_metrics_definition)?;
                Subscription::read(&new).map_err(|error| match error {
                    SubscriptionError::Request(message) => (ErrorCode::InvalidRequest, message),
                    SubscriptionError::Config(message) => (ErrorCode::InvalidConfig, message),
                })?;
                Ok(ConfigChange {
                    resource: ConfigResource::ClientMetrics(name.to_owned()),
                    overrides: new,
                })
            }
            RESOURCE_GROUP => self.decide_group(image, config),
            other => Err(invalid_request(&format!(
                "Unsupported resource type: {other}"
            ))),
        }
    }

    /// Computes a group's new overrides. They can be set before the group exists, and outlive it.
    fn decide_group(
        &self,
        image: &dyn ConfigImage,
        config: &BrokerConfig,
    ) -> Result<ConfigChange, Failure> {
        let group_id = self.name.as_str();
        if group_id.is_empty() {
            return Err(invalid_request("Default group resources are not allowed."));
        }
        let groups = image.group_overrides();
        let old = groups.get(group_id);
        let new = self.apply(old.unwrap_or(&ConfigMap::new()), group_definition)?;
        group::check(&new, &config.settings)
            .map_err(|message| (ErrorCode::InvalidConfig, message))?;
        let dead_letters = new.get(DEAD_LETTER_TOPIC).map(|name| name.trim());
        if let Some(topic) = dead_letters.filter(|name| !name.is_empty()) {
            check_topic_name(topic).map_err(|refusal| {
                let message = format!("{DEAD_LETTER_TOPIC}: {}", refusal.message);
                (ErrorCode::InvalidConfig, message)
            })?;
        }
        if old.is_none() && !new.is_empty() && groups.len() >= GROUPS_MAX {
            let message = format!("{GROUPS_MAX} groups have settings already; delete unused ones");
            return Err((ErrorCode::PolicyViolation, message));
        }
        Ok(ConfigChange {
            resource: ConfigResource::Group(group_id.to_owned()),
            overrides: new,
        })
    }

    /// Restores the job's settings if a change would drop the declaration, since tools that replace
    /// all of a topic's settings omit unknown ones. A request that only deletes the declaration is
    /// left unchanged, and rejected later.
    fn keep_job(&self, old: &ConfigMap, new: &mut ConfigMap) {
        let is_of_job = |alteration: &Alteration<'_>| alteration.name == AGGREGATION;
        let is_deliberate = self.is_incremental && self.alterations.iter().all(is_of_job);
        if !old.contains_key(AGGREGATION) || new.contains_key(AGGREGATION) || is_deliberate {
            return;
        }
        for (name, value) in old.iter().filter(|(name, _)| is_job_setting(name)) {
            new.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }

    fn check_shape(&self) -> Result<(), Failure> {
        let mut names: Vec<_> = self.alterations.iter().map(|a| a.name).collect();
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(invalid_request("Error due to duplicate config keys"));
        }
        let nulls: Vec<_> = self
            .alterations
            .iter()
            .filter(|alteration| alteration.value.is_none() && alteration.operation != DELETE)
            .map(|alteration| alteration.name)
            .collect();
        if !nulls.is_empty() {
            return Err(invalid_request(&format!(
                "Null value not supported for : {}",
                nulls.join(", ")
            )));
        }
        match self
            .alterations
            .iter()
            .find(|a| !(SET..=SUBTRACT).contains(&a.operation))
        {
            Some(wrong) => Err(invalid_request(&format!(
                "Unknown operation {} for config {}",
                wrong.operation, wrong.name
            ))),
            None => Ok(()),
        }
    }

    fn apply(
        &self,
        old: &ConfigMap,
        definition: impl Fn(&str) -> Option<&'static Definition>,
    ) -> Result<ConfigMap, Failure> {
        let mut new = if self.is_incremental {
            old.clone()
        } else {
            ConfigMap::new()
        };
        for Alteration {
            name,
            operation,
            value,
        } in &self.alterations
        {
            let value = value.unwrap_or_default();
            match *operation {
                DELETE => {
                    new.remove(*name);
                }
                APPEND | SUBTRACT => {
                    let operation = if *operation == APPEND {
                        "APPEND"
                    } else {
                        "SUBTRACT"
                    };
                    let list = definition(name)
                        .filter(|definition| definition.config_type == ConfigType::List)
                        .ok_or_else(|| {
                            (
                                ErrorCode::InvalidConfig,
                                format!(
                                    "Can't {operation} to key {name} because its type is not LIST."
                                ),
                            )
                        })?;
                    let before = new
                        .get(*name)
                        .map_or(list.default.unwrap_or_default(), String::as_str);
                    let after = edit_list(before, value, operation == "APPEND");
                    new.insert((*name).to_owned(), after);
                }
                _ => {
                    new.insert((*name).to_owned(), value.to_owned());
                }
            }
        }
        Ok(new)
    }
}

/// Adds `elements` to a comma-separated list without duplicates, or removes them. Keeps the order.
fn edit_list(before: &str, elements: &str, add: bool) -> String {
    let split = |text| {
        let elements = str::split(text, ',').map(str::trim);
        elements.filter(|element| !element.is_empty())
    };
    let mut list: Vec<&str> = split(before).collect();
    if add {
        let mut present: HashSet<&str> = list.iter().copied().collect();
        list.extend(split(elements).filter(|element| present.insert(element)));
    } else {
        let removed: HashSet<&str> = split(elements).collect();
        list.retain(|element| !removed.contains(element));
    }
    list.join(",")
}

fn check_broker(old: &ConfigMap, new: &ConfigMap) -> Result<(), Failure> {
    let fixed: Vec<_> = old
        .keys()
        .chain(new.keys())
        .filter(|name| old.get(*name) != new.get(*name) && !is_dynamic(name))
        .map(String::as_str)
        .collect();
    if !fixed.is_empty() {
        return Err(invalid_request(&format!(
            "Cannot update these configs dynamically: {}",
            fixed.join(", ")
        )));
    }
    for (name, text) in new {
        if let Some(definition) = broker_definition(name) {
            let value = definition
                .parse(text)
                .map_err(|error| (ErrorCode::InvalidConfig, error.to_string()))?;
            if let (CONNECTION_OVERRIDES, ConfigValue::List(elements)) = (definition.name, value) {
                parse_connection_overrides(&elements)
                    .map_err(|reason| (ErrorCode::InvalidConfig, reason))?;
            }
        }
    }
    Ok(())
}

fn invalid_request(message: &str) -> Failure {
    (ErrorCode::InvalidRequest, message.to_owned())
}

fn split(
    outcome: Result<ConfigChange, Failure>,
    changes: &mut Vec<ConfigChange>,
) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(change) => {
            changes.push(change);
            (0, None)
        }
        Err((error, message)) => (error.code(), Some(StrBytes::from_string(message))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::config_fixture::{Image, config, map, text};

    type Op<'a> = (&'a str, i8, Option<&'a str>);

    fn resource(resource_type: i8, name: &str, operations: &[Op<'_>]) -> AlterConfigsResource {
        let configs = operations.iter().map(|(name, operation, value)| {
            AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(*operation)
                .with_value(value.map(text))
        });
        AlterConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_configs(configs.collect())
    }

    fn run(
        resources: Vec<AlterConfigsResource>,
        validate_only: bool,
    ) -> AlterDecision<Vec<(i16, String)>> {
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(resources)
            .with_validate_only(validate_only);
        let image =
            Image::new().topic("t", &[("retention.ms", "5"), ("cleanup.policy", "compact")]);
        let refuse_aggregation = |_: &str, _: &ConfigMap, new: &ConfigMap| {
            new.contains_key("aggregation")
                .then_some(())
                .map_or(Ok(()), |()| Err(Rejection::Invalid("no".to_owned())))
        };
        let decision = incremental_alter(&request, &image, &config(""), &refuse_aggregation);
        let response = decision.response.responses.iter().map(|response| {
            let message = response.error_message.as_ref().map_or("", |m| m.as_str());
            (response.error_code, message.to_owned())
        });
        AlterDecision {
            response: response.collect(),
            changes: decision.changes,
        }
    }

    fn topic(operations: &[Op<'_>]) -> Result<ConfigMap, (i16, String)> {
        let mut decision = run(vec![resource(RESOURCE_TOPIC, "t", operations)], false);
        match decision.response.remove(0) {
            (0, _) => Ok(decision.changes.remove(0).overrides),
            error => Err(error),
        }
    }

    #[test]
    fn set_delete_append_and_subtract_change_only_what_they_name() {
        assert_eq!(
            topic(&[
                ("retention.ms", DELETE, None),
                ("segment.ms", SET, Some("9")),
                ("cleanup.policy", APPEND, Some("delete,compact")),
            ]),
            Ok(map(&[
                ("cleanup.policy", "compact,delete"),
                ("segment.ms", "9")
            ]))
        );
        assert_eq!(
            topic(&[("cleanup.policy", SUBTRACT, Some("compact"))]),
            Ok(map(&[("cleanup.policy", ""), ("retention.ms", "5")]))
        );
    }

    #[test]
    fn errors_get_kafkas_codes_and_messages() {
        let invalid_config = ErrorCode::InvalidConfig.code();
        let invalid_request = ErrorCode::InvalidRequest.code();
        for (operations, code, message) in [
            (
                &[("nope", SET, Some("1"))][..],
                invalid_config,
                "Unknown topic config name: nope",
            ),
            (
                &[("retention.ms", SET, Some("x"))],
                invalid_config,
                "Invalid value x for configuration retention.ms: Not a number of type LONG",
            ),
            (
                &[("retention.ms", APPEND, Some("1"))],
                invalid_config,
                "Can't APPEND to key retention.ms because its type is not LIST.",
            ),
            (
                &[("retention.ms", SET, None)],
                invalid_request,
                "Null value not supported for : retention.ms",
            ),
            (
                &[
                    ("retention.ms", SET, Some("1")),
                    ("retention.ms", DELETE, None),
                ],
                invalid_request,
                "Error due to duplicate config keys",
            ),
            (
                &[("retention.ms", 9, Some("1"))],
                invalid_request,
                "Unknown operation 9 for config retention.ms",
            ),
            (&[("aggregation", SET, Some("x"))], invalid_config, "no"),
        ] {
            assert_eq!(topic(operations), Err((code, message.to_owned())));
        }
    }

    #[test]
    fn the_settings_of_a_group_are_checked() {
        let image = streamgauge_cluster::controller::image::Image::default();
        let code = |name: &str, value: &str| {
            let group = resource(RESOURCE_GROUP, "g", &[(name, SET, Some(value))]);
            let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
            let decision = incremental_alter(&request, &image, &config(""), &|_, _, _| Ok(()));
            decision.response.responses[0].error_code
        };
        assert_eq!(code("consumer.session.timeout.ms", "50000"), 0);
        assert_eq!(code(DEAD_LETTER_TOPIC, "dlq.a"), 0);
        let misnamed = code(DEAD_LETTER_TOPIC, "dlq/a");
        assert_eq!(misnamed, ErrorCode::InvalidConfig.code());
    }

    #[test]
    fn one_resource_twice_is_refused_and_an_unknown_topic_named() {
        let same = || resource(RESOURCE_TOPIC, "t", &[]);
        let decision = run(
            vec![same(), resource(RESOURCE_TOPIC, "u", &[]), same()],
            false,
        );
        let codes: Vec<_> = decision.response.iter().map(|(code, _)| *code).collect();
        assert_eq!(
            codes,
            [
                ErrorCode::InvalidRequest.code(),
                ErrorCode::UnknownTopicOrPartition.code(),
                ErrorCode::InvalidRequest.code(),
            ]
        );
        assert_eq!(decision.changes, []);
    }

    #[test]
    fn validate_only_answers_and_changes_nothing() {
        let decision = run(
            vec![resource(
                RESOURCE_TOPIC,
                "t",
                &[("retention.ms", SET, Some("1"))],
            )],
            true,
        );
        assert_eq!(decision.response, [(0, String::new())]);
        assert_eq!(decision.changes, []);
    }

    #[test]
    fn brokers_take_topic_defaults_and_refuse_what_needs_a_restart() {
        let set = |name, value| {
            run(
                vec![resource(RESOURCE_BROKER, "", &[(name, SET, Some(value))])],
                false,
            )
        };
        assert_eq!(
            set("message.max.bytes", "5").changes[0].resource,
            ConfigResource::BrokerDefault
        );
        assert_eq!(
            set("node.id", "5").response[0].0,
            ErrorCode::InvalidRequest.code()
        );
        assert_eq!(
            set("message.max.bytes", "x").response[0].0,
            ErrorCode::InvalidConfig.code()
        );
    }

    #[test]
    fn a_subscription_to_client_metrics_is_checked_as_a_whole() {
        let set = |name, value| {
            let operations = [("metrics", SET, Some("a,b")), (name, SET, Some(value))];
            let all = resource(RESOURCE_CLIENT_METRICS, "s", &operations);
            let mut decision = run(vec![all], false);
            (decision.response[0].0, decision.changes.pop())
        };
        let (code, change) = set("interval.ms", "1000");
        let change = change.unwrap();
        assert_eq!(code, 0);
        assert_eq!(
            change.resource,
            ConfigResource::ClientMetrics("s".to_owned())
        );
        assert_eq!(change.overrides.len(), 2);
        assert_eq!(set("interval.ms", "1").0, ErrorCode::InvalidRequest.code());
        assert_eq!(set("match", "client").0, ErrorCode::InvalidConfig.code());
    }

    #[test]
    fn the_old_request_replaces_all_overrides() {
        use streamgauge_protocol::messages::alter_configs_request;
        let setting = alter_configs_request::AlterableConfig::default()
            .with_name(text("segment.ms"))
            .with_value(Some(text("9")));
        let resource = alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(RESOURCE_TOPIC)
            .with_resource_name(text("t"))
            .with_configs(vec![setting]);
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        let image = Image::new().topic("t", &[("retention.ms", "5")]);
        let decision = alter(&request, &image, &config(""), &|_, _, _| Ok(()));
        assert_eq!(decision.changes[0].overrides, map(&[("segment.ms", "9")]));
    }
}
