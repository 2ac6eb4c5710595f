//! The schema registry as jobs use it: they fetch the schemas of their sources, and register that
//! of their results.
//!
//! Only the registry's own word that it has no such schema makes a record bad. After any other
//! failure the job waits at that record, says why, and asks again.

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

/// The pause before a registry that has failed is asked again.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Each call ends within a bounded time. An error is a reason for people.
pub trait SchemaRegistry: Send + Sync + 'static {
    /// `None` if it is certain that no schema has this id.
    fn schema(&self, id: i32) -> BoxFuture<'_, Result<Option<SchemaText>, String>>;

    /// Like [`SchemaRegistry::schema`], in the context that has the id under this subject.
    fn schema_in_subject<'a>(
        &'a self,
        id: i32,
        _subject: &'a str,
    ) -> BoxFuture<'a, Result<Option<SchemaText>, String>> {
        self.schema(id)
    }

    /// The [versions](SchemaText::versions) of the schema's subject among these.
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

/// Looks the id up without retries, and puts the answer into `schemas`.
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

/// The schema with this id under the first subject that has it, or else in the default context.
/// It has the versions of its subject.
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
    // Subjects may also be named after records.
    registry.schema(id).await
}

/// The registered schema of results in Avro.
#[derive(Clone)]
pub(crate) struct ResultSchema {
    pub id: i32,
    pub avro: Arc<AvroResults>,
}

/// Registers the schema of a job's results, however long that takes. `None` if they are JSON.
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
