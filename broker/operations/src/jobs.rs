//! Creates, changes, pauses and deletes jobs. Each of these is a change of a topic or its configs.

use streamgauge_catalog::binding::{with_bindings_of, with_defaults};
use streamgauge_catalog::check::{
    SourceTopic, check_handover, compile, parse, parts_for_new_version,
};
use streamgauge_catalog::in_place;
use streamgauge_catalog::version::{Position, Reset, is_cut_by_time};
use streamgauge_client::{Client, ClientError};
use streamgauge_cluster::cluster::job_resets::FORCE_HELP;
use streamgauge_config::topic::is_true;
use streamgauge_config::{
    AGGREGATION, AGGREGATION_ADOPTED, AGGREGATION_DETACH, AGGREGATION_PAUSED,
    AGGREGATION_PAUSED_REASON, AGGREGATION_RESET, AGGREGATION_RESUME_BLOCKED,
};
use streamgauge_jobs::declared::{ADOPTION_REFUSED, configs_of};
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_logical_plan::declaration::{Clock, Declaration, Start, StoredJob};
use streamgauge_protocol::error::ErrorCode;

pub use crate::changes::Applied;
use crate::changes::{Planned, TopicChange, refusal, submit};
use crate::error::OperationError;
use crate::reset::Recomputation;
use crate::shortfall::{Retained, Shortfall, status_of};
use crate::topics::{StoredTopic, retained_offsets};

/// The change that makes a derived topic match its declaration.
#[derive(Debug, Default)]
pub struct Change {
    planned: Planned,
    /// What happens to the running job.
    pub consequence: Option<String>,
    /// True if a new version takes over from the running one.
    pub hands_over: bool,
    /// True if the topic exists, and no job writes it.
    pub takes_plain_topic: bool,
}

impl Change {
    /// Plans the change, and has the broker validate it if the topic exists. With `from`, the
    /// results are also recomputed.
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

    /// Submits the change. With `dry_run`, the broker only validates it.
    pub async fn apply(&self, client: &mut Client, dry_run: bool) -> Result<Applied, ClientError> {
        submit(client, &self.planned.change, dry_run).await?;
        Ok(self.planned.outcome())
    }
}

/// Plans the change that applies `job`. A change that affects values recomputes the results, from
/// `from` or else as a new job would. `force` allows that even if it [does
/// harm](Recomputation::harm), and allows a topic that has other producers' records.
pub async fn plan(
    client: &mut Client,
    job: &Declaration,
    from: Option<&Position>,
    force: bool,
) -> Result<Planned, ClientError> {
    let (topic, from) = (&job.topic, from.filter(|_| job.rules.is_empty()));
    let mut planned = Planned::of_configs(client, topic, configs_of(job)).await?;
    // Ignore `force` for an adopted topic, so that repeating the adopting command deletes no keys.
    let force = force && !planned.before.as_ref().is_some_and(StoredTopic::is_adopted);
    let change = &mut planned.change;
    change
        .configs
        .extend(from.map(|from| unchecked_reset(from, force)));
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
    let in_place = in_place::effect(topic, &stored, &job.text, before.partitions);
    let in_place = in_place.filter(|_| !parts.is_empty());
    let may_go_on = in_place.is_some() || check_handover(topic, &stored, &new).is_ok();
    // Even a new job with this declaration would not read the earlier records.
    let skips_history = !job.rules.is_empty()
        || job.time.clock == Some(Clock::Processing)
        || job.from.start == Start::Latest;
    let is_exact = parts.is_empty() || in_place.as_ref().is_some_and(|it| it.equals_new_job);
    // Such a change leaves the earlier results valid, so it need not be refused.
    let keeps_meaning = in_place.is_some() || may_go_on && parts == ["allowed_lateness"];
    let position = match from {
        // Reset only a stuck job: a failed job cannot choose a handover point.
        Some(Position::Latest) if !parts.is_empty() && may_go_on => {
            let status = status_of(client, topic).await;
            let is_stuck =
                |it: &JobStatus| it.state == JobState::Failed || it.has_read_former_source;
            from.filter(|_| status.as_ref().is_some_and(is_stuck))
        }
        None if is_exact || skips_history => None,
        from => Some(from.unwrap_or(&Position::Earliest)),
    };
    if let Some(position) = position {
        // Tolerate an unparsable old declaration, since a reset is the remedy for that too.
        let old = parse(old).unwrap_or_else(|_| job.clone());
        let recomputation = Recomputation::of(client, &old, job, before.is_adopted()).await?;
        let is_needed = force || from.is_some() && recomputation.is_remedy();
        let is_forced = force || from.is_none() && recomputation.takes_partial_windows();
        let mut reset = recomputation.reset(position, is_forced);
        change
            .configs
            .insert(AGGREGATION_RESET.to_owned(), reset.to_string());
        let mut harm = recomputation.harm(position).filter(|_| !is_needed);
        if harm.is_none() && from.is_none() && !reset.is_forced {
            harm = harm_by_broker(client, change).await;
            // Force the reset if it is like a new job, where nothing downstream can count twice.
            reset.is_forced = harm.take_if(|_| recomputation.is_like_new_job()).is_some();
            change
                .configs
                .insert(AGGREGATION_RESET.to_owned(), reset.to_string());
        }
        match harm {
            None => {
                planned.hands_over = true;
                planned.consequence = Some(recomputation.describe(position, force));
                return Ok(planned);
            }
            Some(_) if from.is_none() && keeps_meaning => {}
            Some(harm) => {
                let latest = match may_go_on {
                    true => "to keep the results and go on from now",
                    false => "to begin without state",
                };
                let help = format!(
                    "help: {latest}, use apply --from latest; to recompute anyway, add --force"
                );
                return Err(refusal(topic, &format!("{harm}; {help}")));
            }
        }
    }
    change.configs.remove(AGGREGATION_RESET);
    planned.hands_over = !parts.is_empty() && in_place.is_none();
    let in_place = in_place.map(|it| it.text);
    planned.consequence = in_place.or_else(|| Some(consequence(&stored, job, &parts)));
    Ok(planned)
}

fn unchecked_reset(from: &Position, is_forced: bool) -> (String, String) {
    let reset = Reset {
        from: from.clone(),
        is_forced,
        replaces_rows: false,
        written_to_ms: None,
    };
    (AGGREGATION_RESET.to_owned(), reset.to_string())
}

/// Validates the change, and returns the harm for which the broker refuses its reset, if any.
/// Declaration errors are left to the validation of all changes, which may depend on each other.
async fn harm_by_broker(client: &mut Client, change: &TopicChange) -> Option<String> {
    match submit(client, change, true).await {
        Err(ClientError::Refused {
            code: ErrorCode::PolicyViolation,
            message: Some(message),
            ..
        }) => Some(message.trim_end_matches(FORCE_HELP).to_owned()),
        _ => None,
    }
}

/// Recomputes the results of a job. Returns a description of the effect.
pub async fn reset(
    client: &mut Client,
    topic: &str,
    from: &Position,
    force: bool,
    validate_only: bool,
) -> Result<String, ClientError> {
    let ((name, mut value), mut text) = (
        unchecked_reset(from, force),
        format!("recomputing from {from}"),
    );
    // Ignore errors, since the user may reset a job without permission to read its declaration.
    let stored = StoredTopic::find(client, topic)
        .await
        .ok()
        .flatten()
        .unwrap_or_default();
    let job = stored.job().and_then(|text| parse(text).ok());
    // Skip alert and processing-time jobs: the broker reports why they cannot be recomputed.
    if let Some(job) =
        job.filter(|it| it.rules.is_empty() && it.time.clock != Some(Clock::Processing))
    {
        let recomputation = Recomputation::of(client, &job, &job, stored.is_adopted()).await?;
        if let Some(harm) = recomputation
            .harm(from)
            .filter(|_| !force && !recomputation.is_remedy())
        {
            return Err(refusal(topic, &(harm + FORCE_HELP)));
        }
        value = recomputation.reset(from, force).to_string();
        text = recomputation.describe(from, force);
    }
    client
        .alter_topic_configs(topic, &[(name, Some(value))], validate_only)
        .await?;
    Ok(text)
}

/// Describes what will happen to a running job that is not recomputed.
fn consequence(old: &StoredJob, new: &Declaration, parts: &[String]) -> String {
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
    let hint = match new.reports_empty {
        true => "; groups get zeros only after their next record",
        false => "",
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

/// Describes the results that deleting a job's topic would lose permanently, if any.
pub async fn irreplaceable(
    client: &mut Client,
    topic: &str,
) -> Result<Option<String>, OperationError> {
    let job = parse(&declaration_of(client, topic).await?).ok();
    let Some(job) = job.filter(|it| it.rules.is_empty()) else {
        return Ok(None);
    };
    let retained = Retained::of(client, &job, &job).await?;
    let shortfall = retained.shortfall.filter(|_| retained.has_results);
    Ok(shortfall.map(|cause| {
        let has = match cause {
            Shortfall::Hidden(_) | Shortfall::Former(_) | Shortfall::Failed => "may have",
            _ => "has",
        };
        format!("topic '{topic}' {has} results that no job can compute again, because {cause}")
    }))
}

/// The error for refusing to delete [`irreplaceable`] results.
pub fn deletion_refused(topic: &str, results: &str) -> OperationError {
    OperationError::Refused(format!(
        "{results}; help: `streamgauge job detach {topic}` keeps them, and --force deletes them"
    ))
}

/// Deletes a job with its derived topic. Fails if the job has adopted the topic. The caller should
/// check for [`irreplaceable`] results first.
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

/// Returns the declaration of the job that writes `topic`. Fails if there is no such job.
pub async fn declaration_of(client: &mut Client, topic: &str) -> Result<String, OperationError> {
    let mut configs = client.describe_topic_configs(topic).await?.into_iter();
    let text = configs
        .find(|config| config.name == AGGREGATION)
        .and_then(|config| config.value);
    text.filter(|text| !text.trim().is_empty())
        .ok_or_else(|| OperationError::Refused(format!("no job writes topic '{topic}'")))
}
