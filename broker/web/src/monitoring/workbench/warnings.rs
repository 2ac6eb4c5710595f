//! Warnings about a declaration that is valid, but probably does not match its source topics.

use std::collections::BTreeSet;
use std::time::Duration;

use streamgauge_client::Client;
use streamgauge_common::message::not_found_or;
use streamgauge_diagnostics::WarningKind;
use streamgauge_logical_plan::declaration::{Declaration, Format};
use streamgauge_operations::query::preview;
use streamgauge_operations::sources::Sources;
use streamgauge_process::blocking;
use tokio::time::{Instant, timeout_at};

use super::call::Call;
use super::queries::session;

/// The total time limit for sampling source records, across all declarations of a request.
const SAMPLING_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) struct Checker<'c> {
    call: &'c Call,
    declared: &'c [Declaration],
    sources: Sources,
    /// The topics that the caller may see. `None` if they cannot be listed.
    topics: Option<Vec<String>>,
    deadline: Instant,
}

impl<'c> Checker<'c> {
    pub async fn new(call: &'c Call, client: &mut Client, declared: &'c [Declaration]) -> Self {
        let topics = client.list_topics().await.ok();
        Checker {
            call,
            declared,
            sources: Sources::look_up(client, declared).await,
            topics: topics.map(|all| all.into_iter().map(|it| it.name).collect()),
            deadline: Instant::now() + SAMPLING_TIME_MAX,
        }
    }

    pub async fn warnings(&self, job: &Declaration) -> Vec<String> {
        let certain = blocking::in_place(|| self.sources.warnings(job));
        let has_fields = certain
            .iter()
            .any(|it| it.kind == WarningKind::MissingField);
        let mut warnings = Vec::from_iter(certain.into_iter().map(|it| it.text));
        warnings.extend(self.missing_sources(job));
        if !has_fields && self.sources.exist_for(job) {
            let sampled = timeout_at(self.deadline, Box::pin(self.missing_fields(job))).await;
            warnings.extend(sampled.ok().flatten().unwrap_or_default());
        }
        warnings
    }

    fn missing_sources(&self, job: &Declaration) -> Vec<String> {
        let Some(topics) = &self.topics else {
            return Vec::new();
        };
        let mut missing = BTreeSet::from_iter(job.sources().map(|source| &source.topic));
        missing.retain(|topic| {
            let is_declared = self.declared.iter().any(|it| it.topic == **topic);
            let is_internal = self.call.broker.node.topics.is_internal(topic);
            !topics.contains(topic) && !is_declared && !is_internal && !job.is_topic_pattern(topic)
        });
        let help = "the job waits until it is created";
        Vec::from_iter(
            missing
                .iter()
                .map(|it| not_found_or("topic", it, topics, help)),
        )
    }

    /// Returns warnings for fields that the job uses but the newest source records lack. Only for
    /// an aggregation of one plain JSON topic. Errors yield `None`: the caller may lack permission
    /// to read the topic, and the running job warns anyway.
    async fn missing_fields(&self, job: &Declaration) -> Option<Vec<String>> {
        let plan = blocking::in_place(|| self.sources.plan(job)).ok()?;
        let source = &plan.source;
        let is_plain = source.format == Format::Json && source.unnest.is_empty();
        if !is_plain || plan.source_topics().len() > 1 || plan.reads_as_changelog(&source.topic) {
            return None;
        }
        let columns = plan.results.columns.iter().map(|it| it.name.clone());
        let fields = plan.fields_for(&columns.collect())?;
        let fields = (fields.iter().enumerate()).map(|(at, it)| format!("{it} AS column_{at}"));
        let fields = Vec::from_iter(fields).join(", ");
        let sql = format!("SELECT {fields} FROM `{}`", source.topic);
        let _permit = self.call.permit(&self.call.broker.samples).await.ok()?;
        let mut session = session(self.call, None).await.ok()?;
        let validated = preview::validate(&mut session, &sql, Some("json".to_owned())).await;
        Some(validated.ok()?.1.into_iter().map(|it| it.text).collect())
    }
}
