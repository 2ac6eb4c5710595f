//! Lists the source's topics, and creates a mirror for each that a rule matches.

use std::collections::BTreeSet;
use std::time::Duration;

use streamgauge_client::Client;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::NewTopic;
use streamgauge_cluster::controller::mirrors::{Mirror, MirrorChange, MirrorState};
use streamgauge_config::{ConfigMap, topic_definition};
use streamgauge_process::{ids, logging};
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use streamgauge_protocol::messages::metadata_response::MetadataResponseTopic;
use streamgauge_replica::topics::LINK_ALERTS_TOPIC;

use crate::board::{Failure, Report};
use crate::config::MirrorRule;
use crate::link::{Error, Link, Mirrored, RETRY_BACKOFF, change_mirror, count, refusal};

const INTERVAL: Duration = Duration::from_secs(4);

/// The configs that a new mirror takes from its source topic.
const COPIED_CONFIGS: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

struct Discovery<'l> {
    link: &'l Link,
    source: Client,
    cluster_id: String,
    /// `from: latest` applies only to these topics of the first listing. A pattern with a mirror
    /// is older than this task, so its other topics were created after it.
    first_topics: Option<BTreeSet<String>>,
}

pub async fn run(link: &Link) {
    let reporter = link.board.reporter();
    // First, so that a source that never answers raises the alert too.
    while let Err(error) = create_alert_topic(link).await {
        reporter.fail(Failure::of_link(error));
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
    let mut discovery = Discovery {
        link,
        source: link.connect_patiently(&reporter).await,
        cluster_id: String::new(),
        first_topics: None,
    };
    loop {
        match discovery.round().await {
            Ok(report) => reporter.set(report),
            Err(error) => reporter.fail(Failure::of_link(error)),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn create_alert_topic(link: &Link) -> Result<(), String> {
    let node = &link.node;
    if node.topics.by_name(LINK_ALERTS_TOPIC).is_some() {
        return Ok(());
    }
    let configs = [("cleanup.policy", "delete"), ("retention.ms", "604800000")];
    let new = NewTopic {
        name: LINK_ALERTS_TOPIC.to_owned(),
        partitions: 1,
        replication_factor: node.replicas_at_most(node.config.offsets_topic_replication_factor),
        assignments: Vec::new(),
        configs: configs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        internal: true,
    };
    match node.command(Command::CreateTopic(new)).await {
        Err(refusal) if refusal.code != ErrorCode::TopicAlreadyExists => Err(format!(
            "{LINK_ALERTS_TOPIC} cannot be created: {}",
            refusal.message
        )),
        _ => Ok(()),
    }
}

impl Discovery<'_> {
    async fn round(&mut self) -> Result<Report, Error> {
        let (config, node) = (&self.link.config, &self.link.node);
        create_alert_topic(self.link).await?;
        let metadata = self.source.metadata(None).await?;
        self.cluster_id = metadata.cluster_id.unwrap_or_default().to_string();
        if node
            .controller
            .read(|image| image.cluster_id() == self.cluster_id)
        {
            return Err("the source has this cluster's own id; check bootstrap.servers".into());
        }
        let matched = Vec::from_iter(metadata.topics.iter().filter_map(|topic| {
            let name = topic.name.as_ref()?.as_str();
            Some((name, topic, config.rule_for(name)?))
        }));
        let names = || matched.iter().map(|(name, ..)| *name);
        self.first_topics.get_or_insert_with(|| {
            let mut mirrors = Mirrored::all(node);
            mirrors.retain(|it| it.mirror.link == self.link.name);
            let patterns = config.mirror.iter().flat_map(|rule| &rule.topics);
            let new = patterns
                .filter(|pattern| !mirrors.iter().any(|it| pattern.matches(&it.topic.name)));
            new.flat_map(|pattern| names().filter(|name| pattern.matches(name)))
                .map(str::to_owned)
                .collect()
        });
        let mut report = Report {
            has_discovered: true,
            warnings: config.warnings.clone(),
            ..Report::default()
        };
        for pattern in config.mirror.iter().flat_map(|rule| &rule.topics) {
            if !names().any(|name| pattern.matches(name)) {
                report.warnings.push(format!(
                    "the regular expression '{}' matches no source topic; exported and internal \
                     topics are left out, as are those that the link's user may not describe",
                    pattern.text
                ));
            }
        }
        for topic in config
            .export
            .iter()
            .filter(|it| node.topics.by_name(it).is_none())
        {
            report.warnings.push(format!(
                "the topic to export, '{topic}', does not exist yet"
            ));
        }
        for (name, topic, rule) in matched {
            if let Err(error) = self.reconcile(name, topic, rule).await {
                report.failures.insert(Failure::of_topic(name, error));
            }
        }
        Ok(report)
    }

    async fn reconcile(
        &mut self,
        name: &str,
        found: &MetadataResponseTopic,
        rule: &MirrorRule,
    ) -> Result<(), Error> {
        let node = &self.link.node;
        let local = node.controller.read(|image| {
            let topic = image.topic(name)?;
            Some((topic.clone(), image.mirror(topic.topic_id).cloned()))
        });
        let Some((topic, mirror)) = local else {
            return self.create(name, found, rule).await;
        };
        if let Some(other) = mirror.as_ref().filter(|it| it.link != self.link.name) {
            let name = &other.link;
            return Err(format!(
                "it belongs to link '{name}'; use that name, or narrow the pattern"
            )
            .into());
        }
        let mirror = mirror.ok_or(
            "a local topic has this name and is no mirror of this link; delete it, or narrow the \
             pattern",
        )?;
        let has_configs = rule
            .configs
            .iter()
            .all(|(name, value)| topic.configs.get(name) == Some(value));
        match &mirror.state {
            MirrorState::Active if !has_configs => {
                let change = MirrorChange::Configure(rule.configs.clone());
                change_mirror(node, topic.topic_id, change).await?;
            }
            MirrorState::Promoted {
                source_ends: Some(before),
            } => {
                let all = 0..count(&found.partitions);
                if self
                    .source
                    .list_offsets(name, all, LATEST_TIMESTAMP, false)
                    .await?
                    != *before
                {
                    return Err(format!(
                        "the source got records after the promotion, and they are not here. Move \
                         their producer, copy them, and take the topic out of the link. The \
                         end offsets were {before:?}"
                    )
                    .into());
                }
            }
            _ => {}
        }
        Ok(())
    }

    async fn create(
        &mut self,
        name: &str,
        found: &MetadataResponseTopic,
        rule: &MirrorRule,
    ) -> Result<(), Error> {
        if let Some(code) = found.error_code.err() {
            return Err(refusal(code).into());
        }
        let partitions = count(&found.partitions);
        let is_old = self
            .first_topics
            .as_ref()
            .is_some_and(|it| it.contains(name));
        let start = match rule.from_latest && is_old {
            true => LATEST_TIMESTAMP,
            false => EARLIEST_TIMESTAMP,
        };
        let mirror = Mirror {
            link: self.link.name.clone(),
            source_cluster_id: self.cluster_id.clone(),
            source_topic_id: found.topic_id,
            start_offsets: self
                .source
                .list_offsets(name, 0..partitions, start, true)
                .await?,
            state: MirrorState::Active,
        };
        let new = NewTopic {
            name: name.to_owned(),
            partitions,
            replication_factor: rule.replication_factor.unwrap_or(-1),
            assignments: Vec::new(),
            configs: self.configs(name, rule).await?,
            internal: false,
        };
        change_mirror(
            &self.link.node,
            ids::new_id(),
            MirrorChange::Create(new, mirror),
        )
        .await?;
        logging::info!(
            link = self.link.name,
            topic = name,
            partitions,
            "created a mirror"
        );
        Ok(())
    }

    async fn configs(&mut self, name: &str, rule: &MirrorRule) -> Result<ConfigMap, Error> {
        let entries = match self.source.describe_topic_configs(name).await {
            Ok(entries) => entries,
            Err(error) if error.is_retriable() => return Err(error.into()),
            Err(_) if rule.configs.contains_key("cleanup.policy") => Vec::new(),
            // With a guessed policy, retention could delete the rows of a compacted topic.
            Err(error) => {
                return Err(format!(
                    "{error}; grant the link's user DescribeConfigs, or set cleanup.policy in the \
                     mirror's configs"
                )
                .into());
            }
        };
        let entries = entries
            .into_iter()
            .filter(|it| COPIED_CONFIGS.contains(&&*it.name));
        let valid = entries.filter_map(|entry| {
            let value = entry.value?;
            topic_definition(&entry.name)?
                .definition
                .parse(&value)
                .ok()?;
            Some((entry.name, value))
        });
        Ok(valid.chain(rule.configs.clone()).collect())
    }
}
