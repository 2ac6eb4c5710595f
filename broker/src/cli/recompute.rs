//! Decides which of several jobs `apply --from` leaves alone, and words the advice on `--from`.
//!
//! `--from` is usually meant for the one job that has changed. Another job whose source has lost
//! its beginning would lose results that nothing can compute again.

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

/// The jobs that must not be recomputed, by topic. Each has a note that says why, or the error that
/// has prevented the check.
pub(super) type Spared = BTreeMap<String, Result<String, CommandError>>;

/// Call this before any declaration is applied, so that neither their order nor a dry run matters.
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

/// Says what the sources lack, if the job can keep its state and a reset would lose results.
///
/// A derived source counts as it is now, even if this call recomputes it: that may be refused, and
/// the jobs that read it follow it anyway.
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
