//! Finds the schemas of a prefixed mirror, which are registered under the source topic's name.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_formats::schema::SchemaText;

use super::SchemaRegistry;

/// Wraps a registry so that lookups try the subjects of a mirror's source topic before its own.
pub fn with_mirror_subjects(
    registry: impl SchemaRegistry,
    node: Arc<Node>,
) -> Arc<dyn SchemaRegistry> {
    Arc::new(MirrorSubjects { registry, node })
}

struct MirrorSubjects<R> {
    registry: R,
    node: Arc<Node>,
}

impl<R> MirrorSubjects<R> {
    fn on_source(&self, subject: &str) -> Option<String> {
        let (topic, part) = subject.rsplit_once('-')?;
        self.node.controller.read(|image| {
            let mirror = image.mirror(image.topic(topic)?.topic_id)?;
            Some(format!("{}-{part}", mirror.source_topic.as_ref()?))
        })
    }
}

impl<R: SchemaRegistry> SchemaRegistry for MirrorSubjects<R> {
    fn schema(&self, id: i32) -> BoxFuture<'_, Result<Option<SchemaText>, String>> {
        self.registry.schema(id)
    }

    fn schema_in_subject<'a>(
        &'a self,
        id: i32,
        subject: &'a str,
    ) -> BoxFuture<'a, Result<Option<SchemaText>, String>> {
        Box::pin(async move {
            if let Some(on_source) = self.on_source(subject)
                && let Some(text) = self.registry.schema_in_subject(id, &on_source).await?
            {
                return Ok(Some(text));
            }
            // After a promotion, producers register their schemas under the local name.
            self.registry.schema_in_subject(id, subject).await
        })
    }

    fn versions<'a>(
        &'a self,
        id: i32,
        subjects: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<SchemaText>, String>> {
        let on_source = subjects.iter().filter_map(|it| self.on_source(it));
        let all = Vec::from_iter(on_source.chain(subjects.iter().cloned()));
        Box::pin(async move { self.registry.versions(id, &all).await })
    }

    fn register<'a>(
        &'a self,
        subject: &'a str,
        schema: &'a str,
    ) -> BoxFuture<'a, Result<i32, String>> {
        self.registry.register(subject, schema)
    }
}
