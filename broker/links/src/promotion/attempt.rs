//! One attempt to promote mirrors. All its mirrors share a single quiet period.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_client::TopicPartition;
use streamgauge_client::list_offsets::LATEST_TIMESTAMP;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::gaps::GapKind;
use streamgauge_cluster::controller::mirrors::{MirrorChange, MirrorState, MirrorUpdate};
use streamgauge_config::ConfigMap;
use streamgauge_process::logging;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::compare::{Comparison, Findings, compare};
use super::observe::{Observed, observe, take};
use crate::config::Pattern;
use crate::gaps;
use crate::link::{Copies, Error, Link, Links, Mirrored, change_mirror};
use crate::offsets::{self, Copied};
use crate::topic_configs::{self, Layers, Phase};

/// How long the source's end offsets and its groups' offsets must stay unchanged.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// How long a stopped mirror's end offsets must stay unchanged. Its fetchers notice the stop within
/// this time.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The time limit of an attempt, which is less than the request timeout of clients.
pub const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(22);
/// The time limit for observing the source within an attempt, without and with `force`.
const SOURCE_TIME_MAX: Duration = Duration::from_secs(17);
const FORCED_SOURCE_TIME_MAX: Duration = Duration::from_secs(8);
/// The maximum number of promotions that are written to the metadata log concurrently.
const WRITES_MAX: usize = 32;
const OUT_OF_TIME: &str = "this cluster has not finished the promotion in time";

/// The reason why a mirror cannot be compared with its source, if waiting would not help.
pub fn obstacle(links: &Links, Mirrored { mirror, .. }: &Mirrored) -> Option<String> {
    let name = &mirror.link;
    match &mirror.state {
        MirrorState::Stopped { reason } => Some(reason.clone()),
        MirrorState::Active if links.get(name).is_none() => Some(format!(
            "link '{name}' is not configured; restore it, or use --force"
        )),
        _ => None,
    }
}

pub struct Attempt<'a> {
    pub node: &'a Arc<Node>,
    pub links: &'a Links,
    pub is_dry_run: bool,
    pub is_forced: bool,
    pub ignored: Vec<Pattern>,
    pub defaults: ConfigMap,
    pub deadline: Instant,
}

/// The state of one mirror during a promotion attempt.
pub struct Candidate {
    pub mirrored: Mirrored,
    /// What was read from both clusters, or why the mirror cannot be compared with its source.
    observed: Result<Observed, String>,
    pub comparison: Comparison,
    /// The end offsets to promote the mirror at; `None` while it may not be promoted.
    ends: Option<Vec<i64>>,
    pub is_promoted: bool,
}

impl Attempt<'_> {
    /// Promotes the mirrors of link `name` that are ready. Returns each mirror's outcome, and
    /// warnings.
    pub async fn run(&self, name: &str, mirrors: Vec<Mirrored>) -> (Vec<Candidate>, Vec<String>) {
        let link = self.links.get(name);
        let link = link.as_deref();
        let (mut candidates, mut warnings) = self.observe(link, mirrors).await;
        if link.is_some_and(|it| it.config.groups.is_empty()) {
            warnings.push(format!(
                "link '{name}' has no `groups`, so no consumer offsets were copied; to set them, \
                 use: streamgauge group reset-offsets"
            ));
        }
        let mut unsettled = None;
        if self.is_forced {
            let settled = timeout_at(self.deadline, self.stop_copying(&mut candidates)).await;
            unsettled = settled.unwrap_or_else(|_| Err(OUT_OF_TIME.into())).err();
        }
        for candidate in &mut candidates {
            // Reload the mirror's metadata, since the link may have updated its configs in the
            // meantime.
            let before = &candidate.mirrored.topic;
            let now = Mirrored::named(self.node, &before.name);
            if let Some(now) = now.filter(|it| it.topic.topic_id == before.topic_id) {
                candidate.mirrored = now;
            }
            self.compare(link, candidate);
            if self.is_forced && candidate.ends.is_none() {
                let reason = unsettled
                    .as_ref()
                    .map(|it| it.to_string())
                    .unwrap_or_default();
                candidate.comparison.findings = Findings::default();
                candidate.wait(format!("its end offsets here are not known: {reason}"));
            }
        }
        if self.is_dry_run {
            return (candidates, warnings);
        }
        // Hold the lock until the promotion is done, so that the periodic copy cannot commit older
        // offsets.
        let mut copies = None;
        if let Some(link) = link.filter(|_| candidates.iter().any(|it| it.observed.is_ok())) {
            let copies = copies.insert(link.copies.lock().await);
            self.commit_offsets(link, copies, &mut candidates).await;
        }
        for chunk in candidates.chunks_mut(WRITES_MAX) {
            join_all(Vec::from_iter(
                chunk.iter_mut().map(|it| self.open_for_producers(it)),
            ))
            .await;
        }
        drop(copies);
        (candidates, warnings)
    }

    async fn observe(
        &self,
        link: Option<&Link>,
        mirrors: Vec<Mirrored>,
    ) -> (Vec<Candidate>, Vec<String>) {
        let (mut candidates, mut active, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        for mirrored in mirrors {
            match link.and(Some(&mirrored.mirror.state)) {
                Some(MirrorState::Active) => active.push(mirrored),
                _ => {
                    let reason = obstacle(self.links, &mirrored).unwrap_or_default();
                    candidates.push(Candidate::new(mirrored, Err(reason)));
                }
            }
        }
        let Some(link) = link.filter(|_| !active.is_empty()) else {
            return (candidates, warnings);
        };
        let (quiet_time, time_max) = match self.is_forced {
            true => (Duration::ZERO, FORCED_SOURCE_TIME_MAX),
            false => (QUIET_TIME, SOURCE_TIME_MAX),
        };
        let observing = observe(self.links, link, &active, &self.ignored, quiet_time);
        let seen = timeout(time_max, observing).await;
        let topics = match seen.unwrap_or_else(|_| Err("the source does not answer in time".into()))
        {
            Ok(observation) => {
                warnings = observation.warnings;
                observation.topics
            }
            Err(error) => Vec::from_iter(active.iter().map(|_| Err(error.to_string().into()))),
        };
        for (mirrored, observed) in active.into_iter().zip(topics) {
            candidates.push(Candidate::new(
                mirrored,
                observed.map_err(|it| it.to_string()),
            ));
        }
        (candidates, warnings)
    }

    /// Stops the mirrors and waits until their end offsets stop moving, since a forced promotion
    /// must record where the source's records end and those of local producers begin. Returns the
    /// last error if some mirror's end offsets are unavailable.
    async fn stop_copying(&self, candidates: &mut [Candidate]) -> Result<(), Error> {
        let mut local = self.links.connect_locally().await?;
        let topics = Vec::from_iter(candidates.iter().map(|it| Arc::clone(&it.mirrored.topic)));
        let names = Vec::from_iter(topics.iter().map(|it| it.name.as_str()));
        let mut before = local.list_offsets_of(&names, LATEST_TIMESTAMP).await?;
        for (Candidate { mirrored, .. }, name) in candidates.iter().zip(&names) {
            let is_available = before.get(*name).is_some_and(Result::is_ok);
            if is_available && mirrored.mirror.state == MirrorState::Active {
                let reason = format!(
                    "a forced promotion has stopped the mirror; to finish it, run: streamgauge \
                     link promote {name} --force"
                );
                let stopped = MirrorChange::State(MirrorState::Stopped { reason });
                change_mirror(self.node, mirrored.topic.topic_id, stopped).await?;
            }
        }
        loop {
            sleep(SETTLE_TIME).await;
            let mut now = local.list_offsets_of(&names, LATEST_TIMESTAMP).await?;
            let (mut outcome, mut is_moving) = (Ok(()), false);
            for (candidate, name) in candidates.iter_mut().zip(&names) {
                match (take(&mut before, name), take(&mut now, name)) {
                    (Ok(earlier), Ok(ends)) => {
                        is_moving |= earlier != ends;
                        candidate.ends = (earlier == ends).then(|| ends.clone());
                        before.insert((*name).to_owned(), Ok(ends));
                    }
                    (Err(error), _) | (_, Err(error)) => {
                        candidate.ends = None;
                        outcome = Err(error.into());
                    }
                }
            }
            if !is_moving || outcome.is_err() {
                return outcome;
            }
        }
    }

    fn compare(&self, link: Option<&Link>, candidate: &mut Candidate) {
        let Mirrored { topic, mirror } = &candidate.mirrored;
        let rule = link.and_then(|it| it.config.rule_for(candidate.mirrored.source_name()));
        let layers = Layers {
            source: None,
            link: rule.map(|rule| &rule.configs),
            current: &topic.configs,
            managed: mirror.managed_configs.as_ref(),
            defaults: &self.defaults,
        };
        let comparison = &mut candidate.comparison;
        let Observed { facts, configs } = match &mut candidate.observed {
            Ok(observed) => observed,
            Err(reason) => {
                comparison.configs = topic_configs::plan(layers, Phase::Promotion);
                let found = &mut comparison.findings;
                match obstacle(self.links, &candidate.mirrored) {
                    _ if self.is_forced => found.differences.push(format!(
                        "it was not compared with its source, so records, offsets, configs and \
                         replicas may differ: {reason}"
                    )),
                    Some(_) => found.losses.push(reason.clone()),
                    // Report this as a loss, so that the dry run cannot be mistaken for a clean
                    // one.
                    None if self.is_dry_run => found.losses.push(format!(
                        "unknown, since it could not be compared with its source: {reason}"
                    )),
                    None => found.waiting_for.push(reason.clone()),
                }
                return;
            }
        };
        if let Some(ends) = &candidate.ends {
            facts.here.ends.clone_from(ends);
        }
        let source = configs.as_deref().ok();
        *comparison = compare(facts, Layers { source, ..layers });
        let found = &mut comparison.findings;
        if let Err(error) = configs {
            found.differences.push(format!(
                "its configs were not compared, since the link's user cannot describe them: {error}"
            ));
        }
        let open = gaps::open(self.node, &mirror.link, link);
        let mut own = open.iter().filter(|gap| gap.topic_id == topic.topic_id);
        if own.any(|gap| gap.kind == GapKind::MirrorTombstones) {
            let message = "it may have missed tombstones, and keep rows that the source has \
                           deleted; `link describe` has the offsets";
            found.differences.push(message.to_owned());
        }
        if !self.is_forced && found.losses.is_empty() && found.waiting_for.is_empty() {
            candidate.ends = Some(facts.here.ends.clone());
        }
    }

    /// Commits each group's offsets for all mirrors that are ready.
    async fn commit_offsets(&self, link: &Link, copies: &mut Copies, candidates: &mut [Candidate]) {
        let mut by_group = BTreeMap::<String, Vec<_>>::new();
        for candidate in candidates.iter().filter(|it| it.ends.is_some()) {
            for (group, index, offset) in &candidate.comparison.commits {
                let id = TopicPartition::new(&candidate.mirrored.topic.name, *index);
                by_group
                    .entry(group.clone())
                    .or_default()
                    .push((id, offset.clone()));
            }
        }
        let mut local = link.connect_locally().await.map_err(|it| it.to_string());
        for (group, changes) in by_group {
            let is_share =
                (candidates.iter()).any(|it| it.comparison.share_groups.contains(&group));
            let outcome = match &mut local {
                Ok(local) => {
                    let committing = async {
                        match is_share {
                            true => offsets::commit_start_offsets(local, &group, &changes).await,
                            false => offsets::commit(local, copies, &group, &changes).await,
                        }
                    };
                    match timeout_at(self.deadline, committing).await {
                        Ok(outcome) => outcome.map_err(|it| it.to_string()),
                        Err(_) => Err(OUT_OF_TIME.to_owned()),
                    }
                }
                Err(error) => Err(error.clone()),
            };
            let reason = match outcome {
                Ok(Copied::Done) => continue,
                Ok(Copied::HasMembersHere) => offsets::has_members_here(&group),
                Err(error) => format!("the offsets of group '{group}' are not copied: {error}"),
            };
            for candidate in candidates.iter_mut() {
                if candidate.comparison.commits.iter().any(|it| it.0 == group) {
                    candidate.ends.take_if(|_| !self.is_forced);
                    candidate.wait(reason.clone());
                }
            }
        }
    }

    async fn open_for_producers(&self, candidate: &mut Candidate) {
        let Some(ends) = candidate.ends.take() else {
            return;
        };
        if Instant::now() >= self.deadline {
            return candidate.wait(OUT_OF_TIME.to_owned());
        }
        let (topic, comparison) = (&candidate.mirrored.topic, &candidate.comparison);
        let plan = comparison.configs.clone();
        let update = MirrorUpdate::new(topic, plan.configs, plan.managed);
        let update = update.promoting(ends, comparison.replicas, self.is_forced);
        match self.node.update_mirror(update).await {
            Ok(()) => {
                let (is_forced, findings) = (self.is_forced, &comparison.findings);
                logging::info!(
                    topic = topic.name,
                    is_forced,
                    ?findings,
                    "promoted a mirror"
                );
                candidate.is_promoted = true;
            }
            Err(refusal) => candidate.wait(refusal.message),
        }
    }
}

impl Candidate {
    fn new(mirrored: Mirrored, observed: Result<Observed, String>) -> Candidate {
        Candidate {
            mirrored,
            observed,
            comparison: Comparison::default(),
            ends: None,
            is_promoted: false,
        }
    }

    fn wait(&mut self, reason: String) {
        let reasons = &mut self.comparison.findings.waiting_for;
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
}
