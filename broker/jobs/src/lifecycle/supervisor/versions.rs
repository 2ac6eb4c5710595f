//! The version steps that the supervisor requests from the controller: rebind, replan, migrate to
//! the current planner, and give up.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_catalog::parallelism::lay_out_over;
use streamgauge_catalog::version::{Begin, HandoverPhase, Migration, Step, Version};
use streamgauge_process::logging;
use streamgauge_replica::topics::aggregation_topic;
use tokio::time::Instant;

use super::{RETRY_MAX, SWEEP_INTERVAL, SupervisedJob, Supervisor, versions};
use crate::lifecycle::migration;
use crate::lifecycle::prepare::{Compiled, NotYet, present_and_next};
use crate::lifecycle::replan::replan;
use crate::partitions::cluster::DerivedTopic;
use crate::status::{JobKey, JobState};

/// A version in its `End` phase is abandoned once it has been unable to run for this long.
const ENDING_PATIENCE: Duration = Duration::from_secs(10);

impl Supervisor {
    /// Rebinds a job that has not begun to its current sources. Stops a job that has begun if a
    /// source has become a table, since the job would add up records that replace each other.
    pub(super) async fn check_bindings(
        &mut self,
        key: &JobKey,
        topic: &DerivedTopic,
        version: &Version,
    ) -> Result<(), NotYet> {
        let is_newest = topic.versions.all().last() == Some(version);
        let Some(job) = self.jobs.get(key).filter(|_| is_newest) else {
            return Ok(());
        };
        let name = &topic.name;
        let may_rebind = topic.versions.is_only(version.number)
            && self.cluster.replans_jobs()
            && self
                .cluster
                .topic(&aggregation_topic(name, version.number))
                .is_none();
        // Wait for a source job that has not begun, since a rebind may still make it a table.
        let is_unsettled = |source: &&str| {
            self.plan(source)
                .is_some_and(|plan| plan.writes_records() && plan.rules.is_none())
                && self.internal_of(source).is_none()
        };
        let sources = job
            .compiled
            .plan
            .iter()
            .flat_map(|plan| plan.source_topics());
        if let Some(source) = sources.filter(|_| may_rebind).find(is_unsettled) {
            let reason = format!("the job that writes topic '{source}' has not begun");
            return Err(NotYet::Waiting(reason));
        }
        // The layout may be outdated, since the sources may have been created after the job.
        let wants_layout = || {
            let partitions_of = |source: &str| Some(self.cluster.topic(source)?.partitions);
            let (text, upserts) = (&version.declaration, version.upserts());
            lay_out_over(text, upserts, version.partitions, partitions_of) != *text
        };
        let rebinding = job.compiled.rebinding.clone();
        let rebinding = rebinding.or_else(|| (may_rebind && wants_layout()).then_some(Ok(())));
        match (rebinding, &job.compiled.appended_table) {
            (Some(possible), _) if may_rebind => {
                possible.map_err(NotYet::Waiting)?;
                let taking = self.cluster.step(topic.topic_id, version, Step::Rebind);
                taking.await.map_err(NotYet::Retry)?;
                self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
                Err(NotYet::Waiting(
                    "the job is replanned for its sources".to_owned(),
                ))
            }
            (_, Some(table)) => Err(NotYet::Waiting(format!(
                "source topic '{table}' has become a table, whose records replace each other; to \
                 read it as one: `streamgauge job reset {name} --from earliest`"
            ))),
            _ => Ok(()),
        }
    }

    /// Requests a new version if [`replan`] calls for one, and returns true if the controller
    /// accepts. On an error, a version that has not begun must wait, or it would count each
    /// revision as a new record.
    pub(super) async fn asks_for_replan(
        &mut self,
        key: &JobKey,
        topic: &DerivedTopic,
        version: &Version,
    ) -> Result<bool, NotYet> {
        let compiled = self.jobs.get(key).map(|job| &job.compiled);
        let compiled = compiled.filter(|_| topic.versions.all().last() == Some(version));
        let Some(Compiled {
            plan: Ok(plan),
            changelog: Some(changelog),
            ..
        }) = compiled
        else {
            return Ok(false);
        };
        let asking = async {
            let now_ms = (self.config.clock)();
            let Some(step) = replan(&*self.cluster, topic, plan, changelog, now_ms).await? else {
                return Ok(false);
            };
            logging::info!(
                topic = topic.name,
                ?step,
                "a new version takes the source's revisions"
            );
            let taking = self.cluster.step(topic.topic_id, version, step);
            taking.await.map(|()| true)
        };
        let asked: Result<bool, String> = asking.await;
        if asked != Ok(false) {
            self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
        }
        asked.or_else(|reason| {
            let internal = aggregation_topic(&topic.name, version.number);
            if topic.versions.is_only(version.number) && self.cluster.topic(&internal).is_none() {
                return Err(NotYet::Waiting(reason));
            }
            logging::warn!(
                topic = topic.name,
                reason,
                "no new version can take the source's revisions"
            );
            Ok(false)
        })
    }

    /// Asks the controller to migrate one job from the legacy planner, and sets advice in the
    /// status of jobs that cannot migrate.
    ///
    /// Only one job migrates per round. A migration restarts the job and its alert rules, which
    /// takes until the supervisor's next round, so migrating all at once would stop them all until
    /// the last was stored.
    pub(super) async fn migrate_next(&mut self, declared: &[DerivedTopic]) {
        let cluster = Arc::clone(&self.cluster);
        let is_stopping = |job: &SupervisedJob| job.running.is_some() && *job.stop.borrow();
        if self.jobs.values().any(is_stopping) {
            return;
        }
        for (key, topic, version) in versions(declared) {
            let status = self.statuses.cell(&key);
            let is_only = topic.versions.all().len() == 1;
            let Some(job) = self.jobs.get_mut(&key).filter(|it| is_only && it.runs_here) else {
                status.update(|status| status.advice.clear());
                continue;
            };
            let planned = *job.compiled.migration.get_or_init(|| {
                Migration::of(&topic.name, version, &|source| {
                    let [_, next] = present_and_next(&*cluster, source);
                    next
                })
            });
            let (Ok(plan), Some(planned)) = (job.compiled.plan.clone(), planned) else {
                status.update(|status| status.advice.clear());
                continue;
            };
            if let Migration::Impossible(reason) = planned {
                let misread = job
                    .compiled
                    .misread
                    .get_or_init(|| planned.misread_expressions(&version.declaration));
                let advice = migration::advice(&plan, reason, misread);
                status.update(|status| status.advice = vec![advice]);
                continue;
            }
            if job.running.is_none() {
                continue;
            }
            self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
            // Migrate only a running job. Any other cannot report its cut, and would keep two
            // versions.
            let runs = status.update(|status| status.state) == JobState::Running;
            if !runs || job.migrated_at.is_some_and(|at| at.elapsed() < RETRY_MAX) {
                continue;
            }
            job.migrated_at = Some(Instant::now());
            match migration::checked(&*cluster, &plan, planned).await {
                checked @ Some(Migration::Impossible(_)) => job.compiled.migration = checked.into(),
                Some(how) => {
                    logging::info!(topic = topic.name, ?how, "a job gets the current planner");
                    if let Err(reason) = cluster.step(topic.topic_id, version, Step::Rebind).await {
                        logging::warn!(topic = topic.name, reason, "the job keeps its planner");
                    }
                    return;
                }
                None => {}
            }
        }
    }

    /// Abandons an old version that has lost its source or cannot finish its `End` phase, so that
    /// later versions do not wait for it.
    pub(super) async fn give_up_if_stuck(
        &mut self,
        key: &JobKey,
        topic: &DerivedTopic,
        version: &Version,
    ) {
        let is_newest = topic.versions.all().last() == Some(version);
        let Some(job) = self
            .jobs
            .get_mut(key)
            .filter(|job| job.runs_here && !is_newest)
        else {
            return;
        };
        self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
        let status = self.statuses.cell(key);
        let (state, has_lost_source) = status.update(|it| (it.state, it.has_read_former_source));
        let is_stuck = topic.versions.phase(version.number) == HandoverPhase::End
            && status.outage().is_none()
            && !matches!(state, JobState::Running | JobState::Paused);
        job.stuck_since = is_stuck.then(|| job.stuck_since.unwrap_or_else(Instant::now));
        let cannot_run = match &job.compiled.plan {
            Ok(_) if state == JobState::Failed && has_lost_source => true,
            Ok(plan) => plan
                .source_topics()
                .iter()
                .any(|source| self.cluster.topic(source).is_none()),
            Err(_) => true,
        };
        // Keep a version that has yet to report its cut. Without it, the next version would write
        // everything again, which only a reset may do.
        let is_awaited = matches!(topic.versions.all(), [.., own, next] if own == version && next.begin == Begin::Pending);
        let owes_cut = is_awaited
            && self
                .cluster
                .topic(&aggregation_topic(&topic.name, version.number))
                .is_some();
        if cannot_run && !owes_cut
            || job
                .stuck_since
                .is_some_and(|since| since.elapsed() >= ENDING_PATIENCE)
        {
            logging::warn!(
                topic = topic.name,
                version = version.number,
                "a version that cannot run is given up"
            );
            if let Err(reason) = self
                .cluster
                .step(topic.topic_id, version, Step::GiveUp)
                .await
            {
                logging::warn!(
                    topic = topic.name,
                    reason,
                    "the controller does not take that"
                );
            }
        }
    }
}
