//! Creates, changes, pauses and deletes jobs. Each of these is a change of a topic or its configs.

use streamgauge_client::{Client, ClientError};
use streamgauge_cluster::cluster::job_versions::FORCE;
use streamgauge_config::topic::is_true;
use streamgauge_config::{
    AGGREGATION, AGGREGATION_ADOPTED, AGGREGATION_DETACH, AGGREGATION_PAUSED,
    AGGREGATION_PAUSED_REASON, AGGREGATION_RESET, AGGREGATION_RESUME_BLOCKED,
};
use streamgauge_engine::binding::{with_bindings_of, with_defaults};
use streamgauge_engine::check::{SourceTopic, compile, parse, parts_for_new_version, reset_clears};
use streamgauge_engine::declaration::StoredJob;
use streamgauge_engine::declaration::{Clock, Declaration};
use streamgauge_engine::health::reset_repeats_rows;
use streamgauge_engine::in_place;
use streamgauge_engine::version::{Position, is_cut_by_time};
use streamgauge_jobs::declared::{ADOPTION_REFUSED, configs_of};

pub use crate::changes::Applied;
use crate::changes::{Planned, refusal, submit};
use crate::error::OperationError;
use crate::restart::may_restart;
use crate::sources::Sources;
use crate::topics::{StoredTopic, retained_offsets};

/// What it takes to make a derived topic match its declaration.
#[derive(Debug, Default)]
pub struct Change {
    planned: Planned,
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
        let planned = plan(client, declaration, from, force).await?;
        if !planned.change.is_new {
            submit(client, &planned.change, true).await?;
        }
        Ok(Change {
            consequence: planned.consequence.clone(),
            hands_over: planned.hands_over,
            takes_plain_topic: planned.before.as_ref().is_some_and(|it| it.job().is_none()),
            planned,
        })
    }

    /// With `dry_run`, the broker only validates.
    pub async fn apply(&self, client: &mut Client, dry_run: bool) -> Result<Applied, ClientError> {
        submit(client, &self.planned.change, dry_run).await?;
        Ok(self.planned.outcome())
    }
}

/// With `from`, the results are also recomputed. `force` allows that despite downstream jobs, and
/// allows a topic that has other producers' records.
pub async fn plan(
    client: &mut Client,
    job: &Declaration,
    from: Option<&Position>,
    force: bool,
) -> Result<Planned, ClientError> {
    let (topic, from) = (&job.topic, from.filter(|_| job.rules.is_empty()));
    let mut planned = Planned::of_configs(client, topic, configs_of(job)).await?;
    // The flag that has adopted a topic must not let the same command delete its keys later.
    let force = force && !planned.before.as_ref().is_some_and(StoredTopic::is_adopted);
    let change = &mut planned.change;
    change
        .configs
        .extend(from.map(|from| (AGGREGATION_RESET.to_owned(), reset_value(from, force))));
    let Some(before) = &planned.before else {
        change.partitions = job.partitions;
        return Ok(planned);
    };
    if change.is_empty() {
        return Ok(planned);
    }
    let Some(old) = before.job() else {
        let is_allowed = before.is_adopted() || is_true(&change.configs, AGGREGATION_ADOPTED);
        let has_records = retained_offsets(client, topic).await? > 0;
        if has_records && !is_allowed {
            if !force {
                return Err(refusal(topic, ADOPTION_REFUSED));
            }
            change
                .configs
                .insert(AGGREGATION_ADOPTED.to_owned(), "true".to_owned());
        }
        planned.consequence = Some(match has_records || is_allowed {
            true => format!(
                "the results mix with the records of other producers, and expire by the topic's \
                 configs; to undo this: streamgauge job detach {topic}"
            ),
            false => {
                "the topic exists without a job and is empty, so the job takes it over".to_owned()
            }
        });
        return Ok(planned);
    };
    let with_defaults = |job| with_defaults(job, &|_| SourceTopic::Plain);
    let stored = with_defaults(StoredJob::new(old));
    let kept = with_bindings_of(topic, &stored, &job.text, before.partitions);
    let new = with_defaults(kept.unwrap_or_else(|| job.stored()));
    let parts = parts_for_new_version(topic, &stored, &new, before.partitions);
    let may_hand_over = !parts.is_empty() && from.is_none();
    if may_hand_over && may_restart(client, before, old, job).await == Some(true) {
        // Nothing downstream can count a result twice, and a new job takes partial windows too.
        let reset = reset_value(&Position::Earliest, true);
        change.configs.insert(AGGREGATION_RESET.to_owned(), reset);
        // A reset needs more permissions than a handover.
        if submit(client, change, true).await.is_ok() {
            planned.hands_over = true;
            planned.consequence = Some(
                "it has no results yet, so it starts again from the earliest record".to_owned(),
            );
            return Ok(planned);
        }
        change.configs.remove(AGGREGATION_RESET);
    }
    let in_place = in_place::describe(topic, &stored, &job.text, before.partitions);
    let in_place = in_place.filter(|_| may_hand_over);
    if let Some(from) = from {
        planned
            .effects
            .extend(reset_warning(client, job, from).await);
    }
    planned.hands_over = may_hand_over && in_place.is_none();
    planned.consequence = in_place.or_else(|| Some(consequence(&stored, job, &parts, from)));
    Ok(planned)
}

/// Says what will happen to a running job.
fn consequence(
    old: &StoredJob,
    new: &Declaration,
    parts: &[String],
    from: Option<&Position>,
) -> String {
    if let Some(from) = from {
        let clears_topic = reset_clears(&new.topic, [old].into_iter(), &new.stored());
        return reset_text(from, clears_topic);
    }
    if parts.is_empty() {
        let hint = match parse(old) {
            Ok(old) if old.from.start != new.from.start => {
                "; from.start counts only for a new job, use --from earliest"
            }
            Ok(old) if old.parallelism != new.parallelism => {
                "; it keeps its tasks, since parallelism counts only for a new version, \
                 use --from earliest"
            }
            _ => "",
        };
        return format!("the job continues with its state{hint}");
    }
    let is_by_clock = |job: &Declaration| job.time.clock == Some(Clock::Processing);
    let hint = match (is_by_clock(new), new.reports_empty) {
        (true, _) => "",
        (false, false) => "; to cover earlier records too, add --from earliest",
        (false, true) => {
            "; to cover earlier records too, add --from earliest; without it, groups get \
             zeros only after their next record"
        }
    };
    let reads_clock = is_by_clock(new) || parse(old).is_ok_and(|old| is_by_clock(&old));
    let when = match [old, &new.stored()].map(|job| compile(&new.topic, job)) {
        [Ok(old), Ok(new)] if is_cut_by_time(&old, &new) => match new.writes_records() {
            true => "once it has read all that its first result needs",
            false if reads_clock => {
                "with the first window that begins after the change. With time: processing, \
                 records that only one version has read by then count twice or never"
            }
            false => "with the first window that begins after the change",
        },
        [Ok(old), _] if old.is_stateless() => "with the next record",
        _ => "with the next record, and the old one emits its pending results",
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

/// The warning for a reset that writes rows again beside the ones that the topic has.
pub async fn reset_warning(
    client: &mut Client,
    job: &Declaration,
    from: &Position,
) -> Option<String> {
    let sources = Sources::look_up(client, std::slice::from_ref(job)).await;
    let plan = sources.plan(job).ok()?;
    if *from == Position::Latest || !reset_repeats_rows(&plan) {
        return None;
    }
    let stored = StoredTopic::find(client, &job.topic).await.ok()??;
    let clears_topic = reset_clears(
        &job.topic,
        stored.job().map(|it| StoredJob::new(it)).iter(),
        &job.stored(),
    );
    (!clears_topic && retained_offsets(client, &job.topic).await.ok()? > 0).then(|| {
        "warning: the job appends its rows, so the topic gets them a second time, and their period \
         stays marked; help: to get each row once, apply the job under a new name"
            .to_owned()
    })
}

/// Says what a reset does.
pub fn reset_text(from: &Position, clears_topic: bool) -> String {
    if clears_topic {
        return format!(
            "the job stops, and a new version deletes all rows and recomputes them from {from}. \
             The new rows do not include earlier or deleted records"
        );
    }
    format!("recomputing from {from}; consumers receive results again, and may receive tombstones")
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
    changes.extend((!is_paused).then(|| (AGGREGATION_PAUSED_REASON.to_owned(), None)));
    client.alter_topic_configs(topic, &changes, false).await?;
    Ok(())
}

/// Lets a restored job resume although that changes its results.
pub async fn unblock(client: &mut Client, topic: &str) -> Result<(), ClientError> {
    let change = (AGGREGATION_RESUME_BLOCKED.to_owned(), None);
    client.alter_topic_configs(topic, &[change], false).await
}

/// Deletes a job with its derived topic, unless the job has adopted that.
pub async fn delete(client: &mut Client, topic: &str) -> Result<(), OperationError> {
    declaration_of(client, topic).await?;
    if StoredTopic::find(client, topic)
        .await?
        .is_some_and(|it| it.is_adopted())
    {
        return Err(OperationError::Refused(format!(
            "topic '{topic}' has records of other producers; help: `streamgauge job detach` \
             deletes only the job, and `streamgauge topic delete` all records too"
        )));
    }
    Ok(client.delete_topic(topic).await?)
}

/// Deletes a job and its state, and keeps its topic.
pub async fn detach(
    client: &mut Client,
    topic: &str,
    validate_only: bool,
) -> Result<(), ClientError> {
    let change = (AGGREGATION_DETACH.to_owned(), Some("true".to_owned()));
    client
        .alter_topic_configs(topic, &[change], validate_only)
        .await
}

/// Fails if no job makes the topic.
pub async fn declaration_of(client: &mut Client, topic: &str) -> Result<String, OperationError> {
    let mut configs = client.describe_topic_configs(topic).await?.into_iter();
    let text = configs
        .find(|config| config.name == AGGREGATION)
        .and_then(|config| config.value);
    text.filter(|text| !text.trim().is_empty())
        .ok_or_else(|| OperationError::Refused(format!("no job writes topic '{topic}'")))
}
