//! Decides which of several jobs `apply --from` leaves alone, and words the advice on `--from`.
//!
//! `--from` is usually meant for the one job that has changed. Another job whose source has lost
//! its beginning would lose results that nothing can compute again.

use std::collections::BTreeMap;

use streamgauge_client::list_offsets::EARLIEST_TIMESTAMP;
use streamgauge_client::{Client, ClientError};
use streamgauge_engine::declaration::Declaration;
use streamgauge_engine::plan::{EventTime, Plan};
use streamgauge_engine::version::{Position, flow_reach_ms};
use streamgauge_operations::OperationError;
use streamgauge_operations::jobs::{Change, declaration_of};
use streamgauge_operations::sources::Sources;
use streamgauge_protocol::error::ErrorCode;

use super::error::CommandError;
use super::report::shell_word;

/// The jobs that must not be recomputed, by topic. Each has a note that says why, or the error that
/// has prevented the check.
pub(super) type Spared = BTreeMap<String, Result<String, CommandError>>;

/// Call this before any declaration is applied, so that neither their order nor a dry run matters.
pub(super) async fn spared_jobs(
    client: &mut Client,
    declarations: &[Declaration],
    from: &Position,
) -> Spared {
    let check = Check {
        sources: Sources::look_up(client, declarations).await,
        declarations,
        from,
    };
    let mut spared = Spared::new();
    for job in declarations.iter().filter(|job| job.rules.is_empty()) {
        let topic = &job.topic;
        let note = match check.loss(client, job).await {
            Ok(None) => continue,
            Ok(Some(loss)) => Ok(format!(
                "not recomputed, because {loss}; to recompute it from the records that remain, \
                 add --force, or for this job alone: streamgauge job reset {topic} --from {from}"
            )),
            Err(error) => Err(CommandError::Refused(format!(
                "not applied, because it is unknown whether --from would lose results: {error}"
            ))),
        };
        spared.insert(topic.clone(), note);
    }
    spared
}

struct Check<'a> {
    sources: Sources,
    declarations: &'a [Declaration],
    from: &'a Position,
}

impl Check<'_> {
    /// Says what the sources lack, if the job can keep its state and a reset would miss records.
    ///
    /// A derived source counts as it is now, even if this call recomputes it: that may be refused,
    /// and the jobs that take its revisions follow it without a reset.
    async fn loss(
        &self,
        client: &mut Client,
        job: &Declaration,
    ) -> Result<Option<String>, OperationError> {
        if !keeps_state(client, job).await? {
            return Ok(None);
        }
        if *self.from == Position::Latest {
            return Ok(Some("it can go on with its state".to_owned()));
        }
        let job = self.sources.bound(job)?;
        let plan = self.sources.plan_as_declared(&job).ok();
        for topic in job.sources().map(|source| &source.topic) {
            if job.is_topic_pattern(topic) {
                return Ok(Some("no topic matches its pattern".to_owned()));
            }
            let needed_from_ms = plan
                .as_ref()
                .and_then(|plan| needed_from_ms(plan, topic, self.from));
            match lacks_records(client, topic, needed_from_ms).await {
                Ok(false) => {}
                Ok(true) => {
                    return Ok(Some(format!(
                        "the oldest records of source '{topic}' were deleted"
                    )));
                }
                Err(error) if !is_unknown_topic(&error) => return Err(error.into()),
                Err(_) if self.declarations.iter().any(|it| it.topic == *topic) => {}
                Err(_) => return Ok(Some(format!("source '{topic}' does not exist"))),
            }
        }
        Ok(None)
    }
}

/// True if the job exists, and would continue with its state without `--from`. The texts are not
/// compared, because an edit of one INSERT changes that of every job of a script.
async fn keeps_state(client: &mut Client, job: &Declaration) -> Result<bool, ClientError> {
    match declaration_of(client, &job.topic).await {
        Ok(_) => {}
        Err(OperationError::Client(error)) if !is_unknown_topic(&error) => return Err(error),
        Err(_) => return Ok(false),
    }
    match Change::plan(client, job, None, false).await {
        Ok(change) => Ok(!change.hands_over),
        Err(ClientError::Invalid { .. }) => Ok(false),
        Err(error) if error.code() == Some(ErrorCode::InvalidConfig) => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_unknown_topic(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::UnknownTopicOrPartition)
}

/// The timestamp before which a reset needs no records of a source. `None` if it discards state or
/// results that may depend on any record.
fn needed_from_ms(plan: &Plan, topic: &str, from: &Position) -> Option<i64> {
    let time_ms = match from {
        Position::Time(time_ms) => *time_ms,
        _ => return None,
    };
    if plan.has_unbounded_state() {
        return None;
    }
    let mut ahead_ms = 0;
    for (_, time) in plan.inputs().iter().filter(|it| it.0.topic == topic) {
        // An input without a time is a table, which is read from its start.
        if matches!((*time)?, EventTime::Field { .. }) {
            ahead_ms = plan.max_ahead_ms;
        }
    }
    let reaches_ms = [plan.window.reach_ms(), flow_reach_ms(plan), ahead_ms];
    Some(reaches_ms.into_iter().fold(time_ms, i64::saturating_sub))
}

/// True if a partition has lost its beginning, and retains no record from before `needed_from_ms`.
async fn lacks_records(
    client: &mut Client,
    topic: &str,
    needed_from_ms: Option<i64>,
) -> Result<bool, ClientError> {
    let count = client.describe_topic(topic).await?.partitions.len();
    let partitions = 0..i32::try_from(count).unwrap_or(i32::MAX);
    let starts = client
        .list_offsets(topic, partitions.clone(), EARLIEST_TIMESTAMP, false)
        .await?;
    let Some(time_ms) = needed_from_ms else {
        return Ok(starts.iter().any(|start| *start > 0));
    };
    let mut offsets_at = async |timestamp: i64| {
        let partitions = partitions.clone();
        client
            .list_offsets(topic, partitions, timestamp, false)
            .await
    };
    // An offset is -1 if no record is that late.
    let (oldest, needed) = (offsets_at(0).await?, offsets_at(time_ms.max(0)).await?);
    let mut offsets = starts.iter().zip(oldest.iter().zip(&needed));
    Ok(offsets.any(|(start, (oldest, needed))| *start > 0 && oldest == needed))
}

/// Words advice for a call with several jobs, where an added flag would apply to all of them.
#[derive(Debug, Default)]
pub(super) struct Advice {
    /// The file of each job, by topic.
    files: BTreeMap<String, String>,
}

impl Advice {
    pub fn new(declarations: &[(String, Declaration)]) -> Advice {
        let files = declarations.iter();
        let files = files.map(|(file, job)| (job.topic.clone(), file.clone()));
        Advice {
            files: files.collect(),
        }
    }

    /// Adds the command for the job's own file to a message that advises `--from` or `--force`.
    pub fn complete(&self, topic: &str, message: &str, from: Option<&Position>) -> String {
        let Some(file) = self.files.get(topic).filter(|_| self.files.len() > 1) else {
            return message.to_owned();
        };
        let has_other_jobs = self.files.values().filter(|it| *it == file).count() > 1;
        let advises = |words: &str| message.contains(words);
        let flags = match from {
            Some(_) if advises("add --force") && has_other_jobs => {
                return format!("{message}, which also recomputes the other jobs of the file");
            }
            _ if file == "-" => return message.to_owned(),
            Some(from) if advises("add --force") => format!("--from {from} --force"),

            _ if advises("use apply --from latest;") => "--from latest".to_owned(),
            _ if advises("apply --from") || advises("add --from") || advises("use --from") => {
                "--from earliest".to_owned()
            }
            _ => return message.to_owned(),
        };
        let file = shell_word(file);
        format!("{message}; name only this job's file: streamgauge apply -f {file} {flags}")
    }
}
