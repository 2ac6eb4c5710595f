//! Creates, changes, pauses and deletes jobs. Each of these is a change of a topic or its configs.

use std::collections::BTreeMap;

use streamgauge_aggregator::check::{compile, parse, parts_for_new_version, reset_clears};
use streamgauge_aggregator::declaration::{Clock, Declaration};
use streamgauge_aggregator::in_place;
use streamgauge_aggregator::version::{Position, is_cut_by_time};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientError};
use streamgauge_cluster::cluster::job_versions::FORCE;
use streamgauge_cluster::controller::levels::{Format, METADATA_VERSION};
use streamgauge_config::{
    AGGREGATION, AGGREGATION_PAUSED, AGGREGATION_PAUSED_REASON, AGGREGATION_RESET,
};
use streamgauge_jobs::declared::{changes_to, configs_of};
use streamgauge_protocol::error::ErrorCode;

use crate::error::OperationError;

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

/// What it takes to make a derived topic match its declaration.
#[derive(Debug, Default)]
pub struct Change {
    topic: String,
    new_topic: Option<NewTopic>,
    configs: Vec<(String, Option<String>)>,
    /// What happens to the running job.
    pub consequence: Option<String>,
    /// True if a new version takes over from the running one.
    pub hands_over: bool,
    /// True if the topic exists, and no job makes it.
    pub takes_plain_topic: bool,
}

impl Change {
    /// With `from`, the results are also recomputed. The broker validates a change of configs.
    pub async fn plan(
        client: &mut Client,
        declaration: &Declaration,
        from: Option<&Position>,
        force: bool,
    ) -> Result<Change, ClientError> {
        let topic = &declaration.topic;
        let mut change = Change {
            topic: topic.clone(),
            ..Change::default()
        };
        let from = from.filter(|_| declaration.rules.is_empty());
        let reset = from.map(|from| (AGGREGATION_RESET.to_owned(), reset_value(from, force)));
        let partitions = match client.describe_topic(topic).await {
            Ok(topic) => i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                change.new_topic = Some(NewTopic {
                    name: topic.clone(),
                    partitions: declaration.partitions,
                    replication_factor: None,
                    configs: configs_of(declaration).into_iter().chain(reset).collect(),
                });
                return Ok(change);
            }
            Err(error) => return Err(error),
        };
        let present = client.describe_topic_configs(topic).await?.into_iter();
        let in_force: BTreeMap<String, String> = present
            .filter_map(|config| Some((config.name, config.value?)))
            .collect();
        let configs = changes_to(declaration, &in_force).into_iter().chain(reset);
        change.configs = configs.map(|(name, value)| (name, Some(value))).collect();
        if change.configs.is_empty() {
            return Ok(change);
        }
        client
            .alter_topic_configs(topic, &change.configs, true)
            .await?;
        if let Some(old) = in_force
            .get(AGGREGATION)
            .filter(|old| !old.trim().is_empty())
        {
            let parts = parts_for_new_version(topic, old, &declaration.text, partitions);
            let may_hand_over = !parts.is_empty() && from.is_none();
            let in_place = in_place::describe(topic, old, &declaration.text, partitions);
            let mut in_place = in_place.filter(|_| may_hand_over);
            // Below this level, the broker has accepted the change only if the job has not run yet.
            if in_place.is_some()
                && client.feature_level(METADATA_VERSION).await?
                    < Some(Format::ChangesInPlace.level())
            {
                in_place = None;
            }
            change.hands_over = may_hand_over && in_place.is_none();
            change.consequence =
                in_place.or_else(|| Some(consequence(old, declaration, &parts, from)));
        } else {
            change.takes_plain_topic = true;
            let is_policy = |(name, _): &&(String, _)| name == "cleanup.policy";
            let policy = change
                .configs
                .iter()
                .find(is_policy)
                .and_then(|it| it.1.as_ref());
            change.consequence = policy.map(|policy| {
                format!("the topic exists without a job; cleanup.policy={policy} will apply to its records too")
            });
        }
        Ok(change)
    }

    /// With `dry_run`, the broker only validates.
    pub async fn apply(&self, client: &mut Client, dry_run: bool) -> Result<Applied, ClientError> {
        if let Some(topic) = &self.new_topic {
            client.create_topic(topic, dry_run).await?;
            return Ok(Applied::Created);
        }
        if self.configs.is_empty() {
            return Ok(Applied::Unchanged);
        }
        if !dry_run {
            client
                .alter_topic_configs(&self.topic, &self.configs, false)
                .await?;
        }
        Ok(Applied::Changed)
    }
}

/// Says what will happen to a running job.
fn consequence(old: &str, new: &Declaration, parts: &[String], from: Option<&Position>) -> String {
    if let Some(from) = from {
        let clears_topic = reset_clears(&new.topic, [old].into_iter(), &new.text);
        return reset_text(from, clears_topic);
    }
    if parts.is_empty() {
        let hint = match parse(old) {
            Ok(old) if old.from.start != new.from.start => {
                "; from.start counts only for a new job, use --from"
            }
            Ok(old) if old.parallelism != new.parallelism => {
                "; it keeps its tasks, since parallelism counts only for a new version, use --from"
            }
            _ => "",
        };
        return format!("the job continues with its state{hint}");
    }
    let is_by_clock = |job: &Declaration| job.time.clock == Some(Clock::Processing);
    let hint = match (is_by_clock(new), new.reports_empty) {
        (true, _) => "",
        (false, false) => "; to cover earlier records too, add --from",
        (false, true) => {
            "; to cover earlier records too, add --from; without it, groups get zeros only after their next record"
        }
    };
    let reads_clock = is_by_clock(new) || parse(old).is_ok_and(|old| is_by_clock(&old));
    let when = match [old, &new.text].map(|text| compile(&new.topic, text)) {
        [Ok(old), Ok(new)] if is_cut_by_time(&old, &new) => match new.writes_records() {
            true => "once it has read all that its first result needs",
            false if reads_clock => {
                "with the first window that begins after the change. With time: processing, \
                 records that only one version has read by then count twice or never"
            }
            false => "with the first window that begins after the change",
        },
        [Ok(old), _] if old.is_stateless() => "with the next record",
        _ => "with the next record, and the old one ends all that is open",
    };
    format!(
        "a new version takes over {when} (differs in {}){hint}",
        parts.join(", ")
    )
}

/// The value of the config that causes a reset.
pub fn reset_value(from: &Position, is_forced: bool) -> String {
    format!("{}{from}", if is_forced { FORCE } else { "" })
}

/// Says what a reset does.
pub fn reset_text(from: &Position, clears_topic: bool) -> String {
    if clears_topic {
        return format!(
            "the job stops, and a new version deletes all rows and computes them anew from {from}. \
             Records before that place, or deleted ones, are in none of its rows"
        );
    }
    format!(
        "a new version computes from {from} and writes all results again, with the same keys; live \
         results go on until it has caught up. Records before that place, or deleted ones, are in \
         none of its results, so windows and sessions that had some get partial results"
    )
}

pub async fn set_paused(
    client: &mut Client,
    topic: &str,
    is_paused: bool,
) -> Result<(), OperationError> {
    declaration_of(client, topic).await?;
    let mut changes = vec![(
        AGGREGATION_PAUSED.to_owned(),
        is_paused.then(|| "true".to_owned()),
    )];
    // Only if it is set, because older brokers do not know this config.
    let configs = client.describe_topic_configs(topic).await?;
    let reason = configs.into_iter().find(|config| {
        config.name == AGGREGATION_PAUSED_REASON
            && config.value.as_ref().is_some_and(|text| !text.is_empty())
    });
    changes.extend(
        reason
            .filter(|_| !is_paused)
            .map(|config| (config.name, None)),
    );
    client.alter_topic_configs(topic, &changes, false).await?;
    Ok(())
}

/// Deletes a job with its derived topic.
pub async fn delete(client: &mut Client, topic: &str) -> Result<(), OperationError> {
    declaration_of(client, topic).await?;
    Ok(client.delete_topic(topic).await?)
}

/// Fails if no job makes the topic.
pub async fn declaration_of(client: &mut Client, topic: &str) -> Result<String, OperationError> {
    let mut configs = client.describe_topic_configs(topic).await?.into_iter();
    let text = configs
        .find(|config| config.name == AGGREGATION)
        .and_then(|config| config.value);
    text.filter(|text| !text.trim().is_empty())
        .ok_or_else(|| OperationError::Refused(format!("no job makes topic '{topic}'")))
}
