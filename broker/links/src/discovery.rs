//! Lists the source's topics, and creates a mirror for each that a rule matches.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use streamgauge_client::Client;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::NewTopic;
use streamgauge_cluster::controller::mirrors::{Mirror, MirrorChange, MirrorState};
use streamgauge_config::ConfigMap;
use streamgauge_process::{clock, ids, logging};
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use streamgauge_protocol::messages::metadata_response::MetadataResponseTopic;
use streamgauge_replica::topics::LINK_ALERTS_TOPIC;

use crate::board::{Failure, Report};
use crate::config::MirrorRule;
use crate::following::Following;
use crate::link::{Error, Link, Mirrored, RETRY_BACKOFF, change_mirror, count, refusal};
use crate::topic_configs::{self, Layers, Phase, Plan};

const INTERVAL: Duration = Duration::from_secs(4);

struct Discovery<'l> {
    link: &'l Link,
    source: Client,
    cluster_id: String,
    /// The topics of the first listing, to which `from: latest` is limited. A pattern that already
    /// has a mirror is left out: it predates this task, so its other topics were created after it.
    first_topics: Option<BTreeSet<String>>,
    following: Following,
}

pub async fn run(link: &Link) {
    let reporter = link.board.reporter();
    // Create the alert topic before connecting, so that an unreachable source raises the alert too.
    while let Err(error) = create_alert_topic(link).await {
        reporter.fail(Failure::of_link(error));
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
    let mut discovery = Discovery {
        link,
        source: link.connect_patiently(&reporter).await,
        cluster_id: String::new(),
        first_topics: None,
        following: Following::default(),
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
        self.cluster_id = metadata
            .cluster_id
            .as_deref()
            .unwrap_or_default()
            .to_owned();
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
        let all = Mirrored::all(node);
        let own = all.iter().filter(|it| it.mirror.link == self.link.name);
        // Key the mirrors by source name, since a mirror keeps its own name if the prefix changes.
        let mirrors: HashMap<_, _> = own.map(|it| (it.source_name(), it)).collect();
        self.first_topics.get_or_insert_with(|| {
            let patterns = config.mirror.iter().flat_map(|rule| &rule.topics);
            let new = patterns.filter(|pattern| !mirrors.keys().any(|name| pattern.matches(name)));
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
                    "the regular expression '{}' matches no source topic; excluded, exported and \
                     internal topics are left out, as are those that the link's user may not \
                     describe",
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
        for (name, found, rule) in matched {
            let (local_name, outcome) = match mirrors.get(name) {
                Some(mirrored) => {
                    let checked = self.check_promoted(mirrored, found).await;
                    (mirrored.topic.name.clone(), checked)
                }
                None => (
                    config.mirror_name(name),
                    self.create(name, found, rule).await,
                ),
            };
            if let Err(error) = outcome {
                report
                    .failures
                    .insert(Failure::of_topic(&local_name, error));
            }
        }
        self.following
            .round(self.link, &mut self.source, &metadata, &mut report)
            .await?;
        Ok(report)
    }

    /// Fails if the source of a promoted topic has received records since the promotion.
    async fn check_promoted(
        &mut self,
        mirrored: &Mirrored,
        found: &MetadataResponseTopic,
    ) -> Result<(), Error> {
        let before = match &mirrored.mirror.state {
            MirrorState::Promoted {
                source_ends: Some(ends),
            } if !mirrored.mirror.is_forced => ends,
            _ => return Ok(()),
        };
        let (name, all) = (mirrored.source_name(), 0..count(&found.partitions));
        let ends = self.source.list_offsets(name, all, LATEST_TIMESTAMP, false);
        if ends.await? == *before {
            return Ok(());
        }
        Err(format!(
            "the source got records after the promotion, and they are not here. Move their \
             producer, copy them, and take the topic out of the link. The end offsets were \
             {before:?}"
        )
        .into())
    }

    async fn create(
        &mut self,
        name: &str,
        found: &MetadataResponseTopic,
        rule: &MirrorRule,
    ) -> Result<(), Error> {
        let (node, local_name) = (&self.link.node, self.link.config.mirror_name(name));
        let remedy = "exclude the topic, or give this link a prefix";
        if let Some(other) = Mirrored::named(node, &local_name) {
            let link = &other.mirror.link;
            return Err(format!("it belongs to link '{link}'; use that name, {remedy}").into());
        }
        if node.controller.read(|it| it.topic(&local_name).is_some()) {
            return Err(format!(
                "a local topic has this name and is no mirror of this link; delete it, {remedy}"
            )
            .into());
        }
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
        let plan = self.configs(name, rule).await?;
        let mirror = Mirror {
            link: self.link.name.clone(),
            source_cluster_id: self.cluster_id.clone(),
            source_topic_id: found.topic_id,
            start_offsets: self
                .source
                .list_offsets(name, 0..partitions, start, true)
                .await?,
            state: MirrorState::Active,
            source_topic: (local_name != name).then(|| name.to_owned()),
            managed_configs: plan.managed,
            is_forced: false,
            created_ms: Some(clock::now_ms()),
        };
        let new = NewTopic {
            name: local_name.clone(),
            partitions,
            replication_factor: rule.replication_factor.unwrap_or(-1),
            assignments: Vec::new(),
            configs: plan.configs,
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
            topic = local_name,
            partitions,
            "created a mirror"
        );
        Ok(())
    }

    async fn configs(&mut self, name: &str, rule: &MirrorRule) -> Result<Plan, Error> {
        let entries = match self.source.describe_topic_configs(name).await {
            Ok(entries) => entries,
            Err(error) if error.is_retriable() => return Err(error.into()),
            Err(_) if rule.configs.contains_key("cleanup.policy") => Vec::new(),
            // Fail rather than guess the cleanup policy: retention could delete a compacted topic's
            // rows.
            Err(error) => {
                return Err(format!(
                    "{error}; grant the link's user DescribeConfigs, or set cleanup.policy in the \
                     mirror's configs"
                )
                .into());
            }
        };
        let layers = Layers {
            source: Some(&entries),
            link: Some(&rule.configs),
            current: &ConfigMap::new(),
            managed: None,
            defaults: &topic_configs::defaults(&self.link.node),
        };
        Ok(topic_configs::plan(layers, Phase::Mirroring))
    }
}
