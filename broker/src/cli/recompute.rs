//! Decides which of several jobs `apply --from` does not recompute, and formats the advice on
//! `--from`.
//!
//! `--from` is usually meant for the one job that has changed. Recomputing another job whose oldest
//! source records have been deleted would lose results for good.

use std::collections::BTreeMap;

use streamgauge_catalog::version::Position;
use streamgauge_client::{Client, ClientError};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_operations::OperationError;
use streamgauge_operations::jobs::{Change, declaration_of};
use streamgauge_operations::reset::Recomputation;
use streamgauge_protocol::error::ErrorCode;

use super::error::CommandError;
use super::report::shell_word;

/// The jobs that must not be recomputed, by topic, each with the reason or the error of the check.
pub(super) type Spared = BTreeMap<String, Result<String, CommandError>>;

/// Finds the jobs that `--from` must not recompute. Call this before any declaration is applied, so
/// that the result does not depend on their order or on a dry run.
pub(super) async fn spared_jobs(
    client: &mut Client,
    declarations: &[Declaration],
    from: &Position,
) -> Spared {
    let mut spared = Spared::new();
    for job in declarations.iter().filter(|job| job.rules.is_empty()) {
        let topic = &job.topic;
        let note = match loss(client, job, from).await {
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

/// Describes the missing source records, if the job can keep its state and a reset would lose
/// results.
///
/// A derived source is checked in its current state, even if the same command recomputes it: that
/// recomputation may be refused, and the jobs that read the source follow it anyway.
async fn loss(
    client: &mut Client,
    job: &Declaration,
    from: &Position,
) -> Result<Option<String>, ClientError> {
    if !keeps_state(client, job).await? {
        return Ok(None);
    }
    if *from == Position::Latest {
        return Ok(Some("it can go on with its state".to_owned()));
    }
    let recomputation = Recomputation::of(client, job, job, false).await?;
    let shortfall = recomputation.shortfall();
    let shortfall = shortfall.filter(|_| recomputation.harm(from).is_some());
    Ok(shortfall.map(ToString::to_string))
}

/// Whether the job exists, and would keep its state without `--from`. This does not compare the
/// declarations' texts, because editing one INSERT changes the text of every job in a script.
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

/// Adapts advice to a command with several jobs, where a suggested flag would apply to all of them.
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

    /// If the message suggests `--from` or `--force`, appends a command that applies only this
    /// job's file.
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
