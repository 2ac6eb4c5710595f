//! Promotes mirrors to ordinary topics, once they equal their sources or their differences are
//! reported.
//!
//! An `attempt` reads both clusters (`observe`), compares each mirror with its source (`compare`),
//! commits the groups' offsets, and then promotes the mirrors that are ready.

mod attempt;
mod compare;
mod observe;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::decide::check_topic_name;
use tokio::time::Instant;

use crate::config::Pattern;
use crate::link::{Links, Mirrored};
use crate::topic_configs;
use attempt::{ATTEMPT_TIME_MAX, Attempt, obstacle};
pub use compare::Findings;

/// The body of `POST /api/mirrors/promote`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PromotionRequest {
    /// Names or patterns of mirrors. A valid topic name is never treated as a pattern.
    pub topics: Vec<String>,
    pub force: bool,
    pub dry_run: bool,
    /// Patterns for the groups whose offsets need not be copied.
    pub ignore_groups: Vec<String>,
}

/// The outcome of one attempt.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PromotionReport {
    pub topics: Vec<TopicPromotion>,
    /// Warnings that concern a whole link rather than one topic.
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TopicPromotion {
    pub topic: String,
    pub promoted: bool,
    #[serde(flatten)]
    pub findings: Findings,
}

/// The outcome of one attempt for one mirror.
#[derive(Debug, Serialize, Deserialize)]
pub struct Promotion {
    pub promoted: bool,
    pub waiting_for: Option<String>,
    pub warning: Option<String>,
}

/// Like [`promote_all`], for one mirror. Also fails if further attempts cannot succeed.
pub async fn promote(
    node: &Arc<Node>,
    links: &Links,
    topic: &str,
    force: bool,
) -> Result<Promotion, String> {
    let mirrored = Mirrored::named(node, topic).ok_or_else(|| no_mirror(topic))?;
    if !force && let Some(reason) = obstacle(links, &mirrored) {
        return Err(format!("topic '{topic}': {reason}"));
    }
    let request = PromotionRequest {
        topics: vec![topic.to_owned()],
        force,
        ..PromotionRequest::default()
    };
    let mut report = promote_all(node, links, &request).await?;
    let outcome = report.topics.pop().ok_or_else(|| no_mirror(topic))?;
    let found = outcome.findings;
    let mut reasons = [found.losses, found.waiting_for].concat();
    if outcome.promoted {
        report.warnings.append(&mut reasons);
    }
    let joined = |all: Vec<String>| (!all.is_empty()).then(|| all.join("\n"));
    Ok(Promotion {
        promoted: outcome.promoted,
        waiting_for: joined(reasons),
        warning: joined([report.warnings, found.differences].concat()),
    })
}

/// Makes one promotion attempt, on the controller. Fails if a name or pattern is invalid or matches
/// no mirror.
pub async fn promote_all(
    node: &Arc<Node>,
    links: &Links,
    request: &PromotionRequest,
) -> Result<PromotionReport, String> {
    let mirrors = select(node, &request.topics)?;
    let ignored = request.ignore_groups.iter().map(|it| Pattern::new(it));
    let attempt = Attempt {
        node,
        links,
        is_dry_run: request.dry_run,
        is_forced: request.force && !request.dry_run,
        ignored: ignored.collect::<Result<_, _>>()?,
        defaults: topic_configs::defaults(node),
        deadline: Instant::now() + ATTEMPT_TIME_MAX,
    };
    let mut by_link = BTreeMap::<&str, Vec<Mirrored>>::new();
    for mirrored in mirrors.iter().filter(|it| !it.mirror.is_promoted()) {
        let of_link = by_link.entry(&mirrored.mirror.link).or_default();
        of_link.push(mirrored.clone());
    }
    let attempts = Vec::from_iter(
        by_link
            .into_iter()
            .map(|(name, all)| attempt.run(name, all)),
    );
    let (mut report, mut outcomes) = (PromotionReport::default(), BTreeMap::new());
    for (candidates, warnings) in join_all(attempts).await {
        report.warnings.extend(warnings);
        for it in candidates {
            let outcome = (it.is_promoted, it.comparison.findings);
            outcomes.insert(it.mirrored.topic.topic_id, outcome);
        }
    }
    for Mirrored { topic, .. } in mirrors {
        let outcome = outcomes.remove(&topic.topic_id);
        let (promoted, findings) = outcome.unwrap_or((true, Findings::default()));
        report.topics.push(TopicPromotion {
            topic: topic.name.clone(),
            promoted,
            findings,
        });
    }
    Ok(report)
}

/// The mirrors that match the names and patterns, in that order and without duplicates.
fn select(node: &Node, topics: &[String]) -> Result<Vec<Mirrored>, String> {
    let (mut all, mut selected) = (Mirrored::all(node), Vec::new());
    all.sort_by(|one, other| one.topic.name.cmp(&other.topic.name));
    for text in topics {
        // Match a valid topic name literally: as a pattern, a mistyped `orders.eu` would promote
        // `orders-eu`.
        let found = match check_topic_name(text) {
            Ok(()) => Vec::from_iter(Mirrored::named(node, text)),
            Err(_) => {
                let pattern = Pattern::new(text)?;
                let matching = all.iter().filter(|it| pattern.matches(&it.topic.name));
                matching.cloned().collect()
            }
        };
        if found.is_empty() {
            return Err(no_mirror(text));
        }
        selected.extend(found);
        let mut seen = BTreeSet::new();
        selected.retain(|it| seen.insert(it.topic.topic_id));
    }
    match selected.is_empty() {
        true => Err("topics must have a name or a pattern".to_owned()),
        false => Ok(selected),
    }
}

fn no_mirror(topic: &str) -> String {
    format!("there is no mirror '{topic}'; name a topic that `link describe` lists")
}
