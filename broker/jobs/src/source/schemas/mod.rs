//! The schema registry as jobs use it: to fetch their sources' schemas and register their result
//! schema.
//!
//! A record counts as bad only if the registry confirms that its schema does not exist. After any
//! other failure, the job waits at that record, reports the reason, and retries.

mod external;
mod mirrors;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, TryFutureExt};
use streamgauge_formats::decode::Schemas;
use streamgauge_formats::encode::AvroResults;
use streamgauge_formats::schema::{SchemaText, SchemaType};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::{blocking, logging};
use streamgauge_registry::Registry;

use crate::status::{JobState, StatusCell};
pub use external::ExternalRegistry;
pub use mirrors::with_mirror_subjects;

/// Retry interval after a failed registry request.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A schema registry client. Each call ends within a bounded time. Errors are messages for users.
pub trait SchemaRegistry: Send + Sync + 'static {
    /// Fetches the schema with this id; `None` only if it is certain that there is no such schema.
    fn schema(&self, id: i32) -> BoxFuture<'_, Result<Option<SchemaText>, String>>;

    /// Like [`SchemaRegistry::schema`], but searches the context in which `subject` has this id.
    fn schema_in_subject<'a>(
        &'a self,
        id: i32,
        _subject: &'a str,
    ) -> BoxFuture<'a, Result<Option<SchemaText>, String>> {
        self.schema(id)
    }

    /// Fetches the [versions](SchemaText::versions) of the subject of schema `id`, preferring one
    /// of `subjects`.
    fn versions<'a>(
        &'a self,
        id: i32,
        subjects: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<SchemaText>, String>>;

    /// Returns the id of an Avro schema, and registers it unless the subject has it already.
    fn register<'a>(
        &'a self,
        subject: &'a str,
        schema: &'a str,
    ) -> BoxFuture<'a, Result<i32, String>>;
}

impl SchemaRegistry for Registry {
    fn schema(&self, id: i32) -> BoxFuture<'_, Result<Option<SchemaText>, String>> {
        Box::pin(Registry::schema(self, id, &[]).map_err(|error| error.message))
    }

    fn versions<'a>(
        &'a self,
        id: i32,
        subjects: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<SchemaText>, String>> {
        let found = Registry::schema(self, id, subjects).map_err(|error| error.message);
        Box::pin(found.map_ok(|it| it.map(|it| it.versions).unwrap_or_default()))
    }

    fn register<'a>(
        &'a self,
        subject: &'a str,
        schema: &'a str,
    ) -> BoxFuture<'a, Result<i32, String>> {
        Box::pin(
            self.register_avro(subject, schema)
                .map_err(|error| error.message),
        )
    }
}

/// Fetches schema `id` without retries, and stores the outcome in `schemas`.
pub async fn fetch(
    registry: &dyn SchemaRegistry,
    id: i32,
    schemas: &Schemas,
) -> Result<(), String> {
    let failed = |reason| format!("schema {id} cannot be fetched from the registry: {reason}");
    let Some(text) = find(registry, id, schemas.subjects())
        .await
        .map_err(failed)?
    else {
        schemas.insert_unknown(id);
        return Ok(());
    };
    let schemas = schemas.clone();
    let added = blocking::run(move || schemas.add(id, &text)).await;
    if let Err(reason) = added.map_err(|error| failed(error.to_string()))? {
        logging::warn!(id, %reason, "schema cannot be parsed, so its records are unreadable");
    }
    Ok(())
}

/// Fetches schema `id` from the first of `subjects` that has it, or else from the default context.
/// The result includes the versions of its subject.
pub async fn find(
    registry: &dyn SchemaRegistry,
    id: i32,
    subjects: &[String],
) -> Result<Option<SchemaText>, String> {
    let mut found = find_writer(registry, id, subjects).await?;
    if let Some(text) = found
        .as_mut()
        .filter(|it| it.schema_type != SchemaType::Json)
    {
        text.versions = registry.versions(id, subjects).await?;
    }
    Ok(found)
}

async fn find_writer(
    registry: &dyn SchemaRegistry,
    id: i32,
    subjects: &[String],
) -> Result<Option<SchemaText>, String> {
    for subject in subjects {
        if let Some(text) = registry.schema_in_subject(id, subject).await? {
            return Ok(Some(text));
        }
    }
    // Fall back to a lookup by id alone, since subjects may also be named after record types.
    registry.schema(id).await
}

/// The registered Avro schema of a job's results.
#[derive(Clone)]
pub(crate) struct ResultSchema {
    pub id: i32,
    pub avro: Arc<AvroResults>,
}

/// Registers the schema of a job's results, retrying until it succeeds. `None` for JSON results.
pub(crate) async fn register_results(
    registry: &dyn SchemaRegistry,
    plan: &Plan,
    status: &StatusCell,
) -> Option<ResultSchema> {
    let avro = plan.avro.clone()?;
    let subject = format!("{}-value", plan.topic);
    loop {
        let reason = match registry.register(&subject, avro.schema_text()).await {
            Ok(id) => return Some(ResultSchema { id, avro }),
            Err(reason) => format!(
                "the schema of the results cannot be registered as '{subject}' (delete that \
                 subject if an earlier topic has left it): {reason}"
            ),
        };
        if status.set(JobState::Waiting, Some(&reason)) {
            logging::warn!(topic = %plan.topic, reason, "aggregation waits");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
