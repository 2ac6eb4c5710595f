//! The change that makes a topic match its declaration: its description, validation and execution.

use serde::Deserialize;
use serde_json::json;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientError};
pub use streamgauge_cluster::cluster::topic_changes::TopicChange;
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET, ConfigMap, is_job_setting};
use streamgauge_engine::check::parse;
use streamgauge_engine::declaration::{Declaration, PlainTopic, Rule};
use streamgauge_jobs::declared::{HAS_JOB, differing};

use crate::ask;
use crate::diff::{differences, fields_of};
use crate::topics::{StoredTopic, losses};

/// The result of applying a declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    Created,
    Changed,
    Unchanged,
}

impl Applied {
    pub fn as_str(self) -> &'static str {
        match self {
            Applied::Created => "created",
            Applied::Changed => "changed",
            Applied::Unchanged => "unchanged",
        }
    }
}

/// A change that no broker has validated yet.
#[derive(Debug, Default)]
pub struct Planned {
    pub change: TopicChange,
    pub before: Option<StoredTopic>,
    /// The effect on the running job.
    pub consequence: Option<String>,
    /// True if a new version takes over from the running one.
    pub hands_over: bool,
    /// The effect on records and alerts.
    pub effects: Vec<String>,
    /// How the topic will still differ from its declaration.
    pub drift: Vec<String>,
}

impl Planned {
    /// Compares the topic with the configs that it is to have.
    pub(crate) async fn of_configs(
        client: &mut Client,
        topic: &str,
        configs: ConfigMap,
    ) -> Result<Planned, ClientError> {
        let mut planned = Planned::default();
        planned.change.topic = topic.to_owned();
        let Some(before) = StoredTopic::find(client, topic).await? else {
            (planned.change.is_new, planned.change.configs) = (true, configs);
            return Ok(planned);
        };
        let old_job = before.job().and_then(|text| parse(text).ok());
        let was_declared = |name: &str| {
            old_job
                .as_ref()
                .is_some_and(|it| it.configs.contains_key(name))
        };
        let of_user = before.user_configs();
        for (name, value) in &before.overrides {
            if !configs.contains_key(name)
                && (of_user.contains_key(name) || was_declared(name) && !is_job_setting(name))
            {
                planned.drift.push(format!(
                    "{name}={value} is not in the file, and stays in force; to unset it: \
                     streamgauge topic alter {topic} --delete-config {name}"
                ));
            }
        }
        planned.change.configs = differing(configs, &before.in_force);
        let mut after = before.in_force.clone();
        after.extend(planned.change.configs.clone());
        planned.effects = losses(&before.in_force, &after);
        let new_job = planned
            .change
            .configs
            .get(AGGREGATION)
            .and_then(|text| parse(text).ok());
        if let Some((old, new)) = old_job.zip(new_job) {
            planned.effects.extend(ended_rules(&old, &new));
        }
        planned.before = Some(before);
        Ok(planned)
    }

    pub async fn of_topic(
        client: &mut Client,
        declared: &PlainTopic,
    ) -> Result<Planned, ClientError> {
        let (topic, configs) = (
            &declared.topic,
            ConfigMap::from_iter(declared.configs.clone()),
        );
        let mut planned = Planned::of_configs(client, topic, configs).await?;
        let Some(before) = &planned.before else {
            planned.change.partitions = declared.partitions;
            planned.change.replication_factor = declared.replication_factor;
            return Ok(planned);
        };
        if before.job().is_some() {
            return Err(refusal(topic, HAS_JOB));
        }
        planned.change.partitions = declared.partitions.filter(|it| *it != before.partitions);
        if planned.change.partitions.is_some() {
            planned
                .effects
                .push("new records of a key may go to another partition".to_owned());
        }
        let replicas = before.replication_factor;
        if declared
            .replication_factor
            .is_some_and(|it| usize::try_from(it) != Ok(replicas))
        {
            planned.drift.push(format!(
                "replication_factor stays {replicas}; to change it, use kafka-reassign-partitions"
            ));
        }
        Ok(planned)
    }

    pub fn outcome(&self) -> Applied {
        match &self.change {
            change if change.is_new => Applied::Created,
            change if change.is_empty() => Applied::Unchanged,
            _ => Applied::Changed,
        }
    }

    /// See [`differences`]. Configs are compared with the values in force.
    pub fn differences(&self) -> Vec<String> {
        let (change, before) = (&self.change, self.before.as_ref());
        let in_force = |name: &str| before?.in_force.get(name);
        let text = change.configs.get(AGGREGATION);
        let [mut old, mut new] = [text.and(in_force(AGGREGATION)), text]
            .map(|text| fields_of(text.map_or("", String::as_str)));
        let mut set = |path: &str, old_value: Option<String>, new_value: String| {
            old.extend(old_value.map(|value| (path.to_owned(), value.into())));
            new.insert(path.to_owned(), new_value.into());
        };
        if let Some(count) = change.partitions {
            set(
                "partitions",
                before.map(|it| it.partitions.to_string()),
                count.to_string(),
            );
        }
        if let Some(count) = change.replication_factor {
            set("replication_factor", None, count.to_string());
        }
        for (name, value) in &change.configs {
            if name != AGGREGATION && name != AGGREGATION_RESET {
                set(
                    &format!("configs.{name}"),
                    in_force(name).cloned(),
                    value.clone(),
                );
            }
        }
        let mut lines = differences(&old, &new);
        if lines.is_empty() && text.is_some() {
            lines.push(SAME_FIELDS.to_owned());
        }
        lines
    }
}

/// Stands for the differences of two texts that have none in their fields.
pub const SAME_FIELDS: &str = "  only comments, layout or the order of fields differ";

/// An alert continues if its rule keeps its name and its labels.
fn ended_rules(old: &Declaration, new: &Declaration) -> Vec<String> {
    let labels = |rule: &Rule| {
        ConfigMap::from_iter(
            rule.labels
                .iter()
                .map(|(name, value)| (name.clone(), value.text.clone())),
        )
    };
    let ended = old.rules.iter().filter_map(|rule| {
        let name = &rule.alert.text;
        let mut namesakes = new
            .rules
            .iter()
            .filter(|it| it.alert.text == *name)
            .peekable();
        let fate = match namesakes.peek() {
            None => "is deleted",
            Some(_) => "no longer has these labels",
        };
        let continues = namesakes.any(|it| labels(it) == labels(rule));
        (!continues).then(|| format!("rule {name} {fate}, so its active alerts resolve"))
    });
    ended.collect()
}

pub(crate) fn refusal(topic: &str, reason: &str) -> ClientError {
    ClientError::Invalid {
        what: format!("topic {topic}"),
        reason: reason.to_owned(),
    }
}

/// Sends the Kafka requests of a change.
pub async fn submit(
    client: &mut Client,
    change: &TopicChange,
    validate_only: bool,
) -> Result<(), ClientError> {
    let (topic, configs) = (&change.topic, change.configs.clone().into_iter());
    if change.is_new {
        let new = NewTopic {
            name: topic.clone(),
            partitions: change.partitions,
            replication_factor: change.replication_factor,
            configs: configs.collect(),
        };
        return client.create_topic(&new, validate_only).await;
    }
    match change.partitions {
        Some(count) if validate_only => client.validate_partitions(topic, count).await?,
        Some(count) => client.create_partitions(topic, count).await?,
        None => {}
    }
    let configs = Vec::from_iter(configs.map(|(name, value)| (name, Some(value))));
    match configs.is_empty() {
        true => Ok(()),
        false => {
            client
                .alter_topic_configs(topic, &configs, validate_only)
                .await
        }
    }
}

/// For each change, why it would be refused after those before it. A broker without the route for
/// that validates each against the present metadata.
pub async fn validate(client: &mut Client, changes: &[&TopicChange]) -> Vec<Option<String>> {
    #[derive(Deserialize)]
    struct Validated {
        errors: Vec<Option<String>>,
    }
    if changes.iter().filter(|it| !it.is_empty()).count() > 1 {
        let body = json!({ "changes": changes });
        let answer = ask::call_with(client, "POST", "/api/changes/validate", Some(&body)).await;
        if let Ok(Validated { errors }) = answer.and_then(|it| ask::parse(&it))
            && errors.len() == changes.len()
        {
            return errors;
        }
    }
    let mut errors = Vec::new();
    for change in changes {
        errors.push(
            submit(client, change, true)
                .await
                .err()
                .map(|it| streamgauge_client::without_code(&it)),
        );
    }
    errors
}

/// The jobs in their order, except that alert rules follow the jobs whose columns they name.
pub fn in_apply_order(jobs: &[Declaration]) -> Vec<&Declaration> {
    let position = |topic: &str| jobs.iter().position(|job| job.topic == topic);
    let mut ordered = Vec::from_iter(jobs);
    ordered.sort_by_cached_key(|job| {
        let depth = if job.rules.is_empty() { 1 } else { jobs.len() };
        let upstream = std::iter::successors(position(&job.topic), |at| {
            position(&jobs.get(*at)?.from.topic)
        });
        (upstream.take(depth).max(), depth)
    });
    ordered
}
