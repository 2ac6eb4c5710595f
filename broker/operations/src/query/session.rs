//! The session on which queries run: its broker connections, and lookups of offsets and schemas.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use streamgauge_batch::adhoc::{Environment, Run};
use streamgauge_client::{
    Client, ClientError, Consumer, ConsumerOptions, Fetched, StartOffset, TopicPartition,
};
use streamgauge_config::AGGREGATION;
use streamgauge_formats::decode::{Schemas, split_schema_id};
use streamgauge_formats::schema::SchemaText;
use streamgauge_jobs::schemas::{self, SchemaRegistry};
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_protocol::error::ErrorCode;

use super::local::LocalTable;
use super::spill::{SpillDirectory, SpillFile};
use super::threads;
use crate::ask;
use crate::error::{OperationError, blocking};

pub(super) const FETCH_BYTES_MAX: usize = 4 << 20;

/// The offsets of the committed records in each partition of a topic.
pub(super) type Logs = Vec<(TopicPartition, Range<i64>)>;

/// The properties of a topic that decide how it is read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traits {
    /// False on Apache Kafka, which would close the connection if it were asked for bounds.
    pub has_bounds: bool,
    pub has_append_times: bool,
}

/// The connections and settings with which queries run, one at a time.
pub struct Session {
    pub(super) consumer: Consumer,
    registry: Option<Arc<dyn SchemaRegistry>>,
    /// True if the brokers resolve schema ids as this session does.
    pub(super) has_brokers_schemas: bool,
    pub(super) time_zone: String,
    pub(super) tables: BTreeMap<String, Arc<LocalTable>>,
    spill_directory: SpillDirectory,
}

impl Session {
    /// Creates a session. If `registry` is `None`, schemas are fetched from the broker.
    pub fn new(client: Client, registry: Option<Arc<dyn SchemaRegistry>>) -> Session {
        let options = ConsumerOptions {
            fetch_bytes_max: FETCH_BYTES_MAX as i32,
            reset: Some(StartOffset::Earliest),
            reads_committed: true,
            ..ConsumerOptions::default()
        };
        Session {
            consumer: Consumer::new(client, options),
            has_brokers_schemas: registry.is_none(),
            registry,
            time_zone: "UTC".to_owned(),
            tables: BTreeMap::new(),
            spill_directory: SpillDirectory::default(),
        }
    }

    /// Makes queries spill to a broker's data directory instead of `TMPDIR`, leaving `floor_bytes`
    /// free.
    pub fn spill_to_broker(&mut self, directory: &Path, floor_bytes: u64) {
        self.spill_directory = SpillDirectory {
            path: directory.to_owned(),
            reserved_bytes: floor_bytes,
            advice: "use `streamgauge sql`, raise streamgauge.query.state.bytes.max",
        };
    }

    /// Gives a new run its threads and its temporary file.
    pub(super) fn equip(&self, run: &mut Run) {
        let file = SpillFile::new(self.spill_directory.clone());
        run.use_disk(Arc::new(file), RandomState::new().hash_one(()).into());
        run.use_threads(*threads::COUNT, threads::spawn);
    }

    /// Records that the session's schema registry is the one that the brokers use.
    pub fn note_brokers_registry(&mut self) {
        self.has_brokers_schemas = true;
    }

    /// Replaces the local tables. Each hides the topic of its name from later queries.
    pub fn set_tables(&mut self, tables: Vec<(String, LocalTable)>) {
        self.tables = BTreeMap::from_iter(tables.into_iter().map(|(name, it)| (name, it.into())));
    }

    /// Sets the default time zone for later queries. Fails unless `name` is an IANA time zone.
    pub fn set_time_zone(&mut self, name: &str) -> Result<(), OperationError> {
        Environment::default()
            .in_time_zone(name)
            .map_err(OperationError::Refused)?;
        name.clone_into(&mut self.time_zone);
        Ok(())
    }

    pub fn client(&mut self) -> &mut Client {
        self.consumer.client()
    }

    pub(super) async fn logs(&mut self, topic: &str) -> Result<Logs, ClientError> {
        if let Some(table) = self.tables.get(topic) {
            return Ok(vec![(TopicPartition::new(topic, 0), 0..table.end_offset())]);
        }
        let described = self.client().describe_topic(topic).await?;
        let indexes = Vec::from_iter(described.partitions.into_keys());
        self.logs_of(topic, &indexes).await
    }

    pub(super) async fn logs_of(
        &mut self,
        topic: &str,
        indexes: &[i32],
    ) -> Result<Logs, ClientError> {
        let mut logs = Logs::new();
        for &index in indexes {
            let partition = TopicPartition::new(topic, index);
            let start = self
                .consumer
                .offset_of(&partition, StartOffset::Earliest)
                .await?;
            let end = self.consumer.end_offset(&partition).await?;
            logs.push((partition, start..end.max(start)));
        }
        Ok(logs)
    }

    /// Reads a topic's traits. Fails for a derived topic whose declaration cannot be read, since a
    /// query would treat it as a plain topic, and count rows that later ones have replaced.
    pub(super) async fn check_configs(&mut self, topic: &str) -> Result<Traits, OperationError> {
        let code = ErrorCode::TopicAuthorizationFailed;
        match self.client().describe_topic_configs(topic).await {
            Err(error) if error.code() == Some(code) => {}
            described => {
                let configs = described?;
                let find = |name| configs.iter().find(|it| it.name == name);
                let times = find("message.timestamp.type").and_then(|it| it.value.as_deref());
                return Ok(Traits {
                    has_bounds: find(AGGREGATION).is_some(),
                    has_append_times: times == Some("LogAppendTime"),
                });
            }
        }
        let target = format!("/api/topics/{}", ask::encoded(topic));
        let described: Value = match ask::call_with(self.client(), "GET", &target, None).await {
            // The broker is Apache Kafka, which has no derived topics.
            Err(OperationError::Client(ClientError::Protocol { .. })) => {
                return Ok(Traits::default());
            }
            answer => ask::parse(&answer?)?,
        };
        if described["source"].is_null() {
            return Ok(Traits {
                has_bounds: true,
                has_append_times: false,
            });
        }
        let message =
            Some("a job writes it, so a query also needs DescribeConfigs on it".to_owned());
        Err(ClientError::Refused {
            what: format!("topic {topic}"),
            code,
            message,
        }
        .into())
    }

    /// Fetches schema `id`, which a record in `batch` uses, and adds it to `schemas`.
    pub(super) async fn fetch_schema(
        &mut self,
        partition: &TopicPartition,
        batch: &Bytes,
        id: i32,
        schemas: &Schemas,
    ) -> Result<(), OperationError> {
        let header = BatchHeader::parse(batch);
        let header = header.map_err(|error| ClientError::of_batch(partition, error))?;
        let fetched = Fetched {
            partition: partition.clone(),
            offset: header.base_offset,
            batches: vec![(header, batch.clone())],
        };
        let found = blocking(move || {
            let has_id = |part: Option<&[u8]>| {
                part.is_some_and(|it| split_schema_id(it).is_ok_and(|(own, _)| own == id))
            };
            let mut found = None;
            let _ = fetched.visit(|_, it| {
                found = match has_id(it.value) {
                    true => Some((it.offset, "value")),
                    false => has_id(it.key).then_some((it.offset, "key")),
                };
                Ok(break_if(found.is_some()))
            })?;
            Ok(found)
        });
        let text = match found.await? {
            Some((offset, part)) => self.schema(id, partition, offset, part).await?,
            None => None,
        };
        match text {
            Some(text) => {
                // Ignore a schema that cannot be parsed: its records are reported as unreadable.
                let schemas = schemas.clone();
                drop(blocking(move || Ok(schemas.add(id, &text))).await?);
            }
            None => schemas.insert_unknown(id),
        }
        Ok(())
    }

    /// The schema of a record's `part`, which is `key` or `value`.
    pub(super) async fn schema(
        &mut self,
        id: i32,
        TopicPartition { topic, partition }: &TopicPartition,
        offset: i64,
        part: &str,
    ) -> Result<Option<SchemaText>, OperationError> {
        let failed = |reason| {
            OperationError::Refused(format!(
                "schema {id} of topic '{topic}' cannot be fetched: {reason}"
            ))
        };
        if let Some(registry) = &self.registry {
            let subjects = [format!("{topic}-{part}")];
            return schemas::find(&**registry, id, &subjects)
                .await
                .map_err(failed);
        }
        let path = ask::encoded(topic);
        let target =
            format!("/api/topics/{path}/schema?partition={partition}&offset={offset}&part={part}");
        match ask::call_with(self.client(), "GET", &target, None).await {
            Err(OperationError::Client(ClientError::Protocol { .. })) => Err(failed(
                "the broker has no registry; help: name one with --schema-registry".to_owned(),
            )),
            answer => ask::parse(&answer?),
        }
    }
}

pub(super) fn break_if(is_done: bool) -> ControlFlow<()> {
    match is_done {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    }
}
