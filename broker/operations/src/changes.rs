//! The change that makes a topic match its declaration: its description, validation and execution.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;
use streamgauge_catalog::catalogue;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientError};
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET, ConfigMap, is_job_setting};
use streamgauge_jobs::declared::{HAS_JOB, differing};
use streamgauge_logical_plan::declaration::{Declaration, PlainTopic, Rule};

use crate::ask;
use crate::diff::{differences, fields_of};
use crate::topics::{StoredTopic, losses};

pub use streamgauge_cluster::cluster::topic_changes::TopicChange;

/// Maximum partitions per request. It bounds the request's duration, as brokers open each one.
const BATCH_PARTITIONS_MAX: i64 = 100;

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
        let old_job = before.job().and_then(catalogue::declaration);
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
            .and_then(catalogue::declaration);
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
                "replication_factor stays {replicas}; to raise it, use `topic alter --replication-factor`"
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

    /// Formats the change as a diff (see [`differences`]) against the config values in force.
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

/// The diff line shown when two declarations differ in text but not in any field.
pub const SAME_FIELDS: &str = "  only comments, layout or the order of fields differ";

/// Describes the rules whose active alerts resolve because their name or labels are gone.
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
        return client.create_topic(&new_topic(change), validate_only).await;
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

fn new_topic(change: &TopicChange) -> NewTopic {
    NewTopic {
        name: change.topic.clone(),
        partitions: change.partitions,
        replication_factor: change.replication_factor,
        configs: change.configs.clone().into_iter().collect(),
    }
}

/// Creates the leading new topics of `changes` in batches, up to [`BATCH_PARTITIONS_MAX`], and adds
/// them to `created`. Returns the number of changes examined, at least one. The caller
/// [submits](submit) the remaining ones singly, which reports their errors and waits for quotas.
pub async fn create_batch(
    client: &mut Client,
    changes: &[&TopicChange],
    validate_only: bool,
    created: &mut BTreeSet<String>,
) -> Result<usize, ClientError> {
    let (mut partitions, mut rounds) = (0, BTreeMap::<&str, usize>::new());
    let mut requests = Vec::<Vec<NewTopic>>::new();
    for change in changes {
        partitions += i64::from(change.partitions.unwrap_or(1).max(1));
        if !change.is_new
            || partitions > BATCH_PARTITIONS_MAX
            || rounds.contains_key(&*change.topic)
        {
            break;
        }
        // Put a job in a later request than its sources, since the controller binds it to the
        // topics that existed before the request.
        let job = change
            .configs
            .get(AGGREGATION)
            .and_then(catalogue::declaration);
        let sources = job.iter().flat_map(|job| job.sources());
        let round = sources
            .filter_map(|it| Some(rounds.get(&*it.topic)? + 1))
            .max();
        let round = round.unwrap_or(0);
        // End the batch at a job with a pattern: it may match any topic, so its order matters.
        if job.is_some_and(|job| !job.topic_patterns().is_empty()) {
            break;
        }
        rounds.insert(&change.topic, round);
        match requests.get_mut(round) {
            Some(request) => request.push(new_topic(change)),
            None => requests.push(vec![new_topic(change)]),
        }
    }
    for request in requests.iter().filter(|_| rounds.len() > 1) {
        let outcomes = client.create_topics(request, validate_only).await?;
        let before = created.len();
        created.extend(
            outcomes
                .into_iter()
                .filter_map(|(topic, it)| it.ok().map(|()| topic)),
        );
        if !validate_only && created.len() - before < request.len() {
            break;
        }
    }
    Ok(rounds.len().max(1))
}

/// Validates each change independently of the others, and returns its error, if any.
pub async fn validate_each(
    client: &mut Client,
    changes: &[&TopicChange],
) -> Vec<Option<ClientError>> {
    let (mut errors, mut valid, mut batched_to) = (Vec::new(), BTreeSet::new(), 0);
    for (at, change) in changes.iter().enumerate() {
        if at >= batched_to {
            let batch = create_batch(client, &changes[at..], true, &mut valid).await;
            batched_to = at + batch.unwrap_or(changes.len());
        }
        errors.push(match valid.remove(&change.topic) {
            true => None,
            false => submit(client, change, true).await.err(),
        });
    }
    errors
}

/// Validates each change as if the preceding ones were applied, and returns its error, if any. If
/// the broker lacks that route, each change is validated against the current metadata.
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
    let errors = validate_each(client, changes).await.into_iter();
    Vec::from_iter(errors.map(|error| error.map(|it| streamgauge_client::without_code(&it))))
}

/// Orders jobs as given, except that alert rules come after the jobs whose columns they use.
pub fn in_apply_order(jobs: &[Declaration]) -> Vec<&Declaration> {
    let positions = BTreeMap::from_iter(
        jobs.iter()
            .enumerate()
            .rev()
            .map(|(at, it)| (&*it.topic, at)),
    );
    let position = |topic: &str| positions.get(topic).copied();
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
