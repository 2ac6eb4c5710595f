//! Keeps the configs of a link's mirrors up to date, as planned by [`topic_configs`].

use std::collections::BTreeMap;

use streamgauge_client::Client;
use streamgauge_cluster::controller::mirrors::{MirrorState, MirrorUpdate};
use streamgauge_process::logging;
use streamgauge_protocol::messages::MetadataResponse;
use uuid::Uuid;

use crate::board::{Failure, Report};
use crate::link::{Error, Link, Mirrored, topics_by_name};
use crate::topic_configs::{self, Layers, Phase};

/// The maximum number of mirrors per round. Larger sets are rotated, to bound the load on the
/// source.
const MIRRORS_MAX: usize = 500;
/// The most warnings about configs that a link's status lists.
const WARNINGS_MAX: usize = 20;

#[derive(Default)]
pub struct Following {
    /// The index of the mirror that comes first in the next round.
    first: usize,
    warnings: BTreeMap<Uuid, Vec<String>>,
}

impl Following {
    /// Updates the configs of the next set of mirrors. `metadata` has all topics of the source.
    pub async fn round(
        &mut self,
        link: &Link,
        source: &mut Client,
        metadata: &MetadataResponse,
        report: &mut Report,
    ) -> Result<(), Error> {
        let all = link.active_mirrors();
        let mut before = std::mem::take(&mut self.warnings);
        let kept = all.iter().map(|it| it.topic.topic_id);
        self.warnings = kept.filter_map(|id| before.remove_entry(&id)).collect();
        let due = Vec::from_iter(all.iter().skip(self.first).take(MIRRORS_MAX));
        self.first += MIRRORS_MAX;
        if self.first >= all.len() {
            self.first = 0;
        }
        let names = Vec::from_iter(due.iter().map(|it| it.source_name()));
        let described = source.describe_configs_of(&names).await?;
        let (found, defaults) = (
            topics_by_name(metadata),
            topic_configs::defaults(&link.node),
        );
        for mirrored @ Mirrored { topic, mirror } in due {
            let name = mirrored.source_name();
            // Ignore a mismatched source cluster or topic here, since the mirror's partition
            // leaders report it.
            let checked = link.check_source(mirrored, metadata, found.get(name).copied());
            let entries = match checked.await {
                Ok(_) => described.get(name),
                Err(_) => None,
            };
            let rule = link.config.rule_for(name);
            let layers = Layers {
                source: entries.and_then(|it| it.as_deref().ok()),
                link: rule.map(|rule| &rule.configs),
                current: &topic.configs,
                managed: mirror.managed_configs.as_ref(),
                defaults: &defaults,
            };
            let plan = topic_configs::plan(layers, Phase::Mirroring);
            let mut warnings = plan.overridden;
            if let Some(Err(error)) = entries
                && rule.is_none_or(|it| !it.configs.contains_key("cleanup.policy"))
            {
                warnings.push(format!(
                    "its configs do not follow the source: {error}; the link's user needs \
                     DescribeConfigs"
                ));
            }
            if link.config.excludes(name) {
                warnings.push("it is excluded, but is copied until it is deleted here".to_owned());
            }
            let named = warnings
                .iter()
                .map(|it| format!("topic '{}': {it}", topic.name));
            self.warnings.insert(topic.topic_id, named.collect());
            if plan.configs == *topic.configs && plan.managed == mirror.managed_configs {
                continue;
            }
            let update = MirrorUpdate::new(topic, plan.configs, plan.managed);
            match link.node.update_mirror(update).await {
                Ok(()) => logging::info!(topic = topic.name, "updated the configs of a mirror"),
                // Ignore a conflict with a concurrent change. The next round starts from the new
                // configs.
                Err(_) if has_changed(link, mirrored) => {}
                Err(refusal) => {
                    let failure = Failure::of_topic(&topic.name, refusal.message);
                    report.failures.insert(failure);
                }
            }
        }
        let warnings = self.warnings.values().flatten().take(WARNINGS_MAX);
        report.warnings.extend(warnings.cloned());
        Ok(())
    }
}

fn has_changed(link: &Link, Mirrored { topic, .. }: &Mirrored) -> bool {
    Mirrored::named(&link.node, &topic.name).is_none_or(|now| {
        now.topic.configs != topic.configs || now.mirror.state != MirrorState::Active
    })
}
