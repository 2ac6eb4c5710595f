//! The topic of an import: the conventions of its records, and the configs that old times need.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, Consumer, ConsumerOptions, StartOffset, TopicPartition};
use streamgauge_engine::plan::{read_timestamp, timestamp_text};
use streamgauge_files::{Conventions, Reader, Type};
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::RecordRef;
use streamgauge_protocol::error::ErrorCode;

use crate::error::{OperationError, blocking};

/// The record header that holds a [`LastImport`] as JSON.
pub(super) const HEADER: &str = "streamgauge.import";
const RETENTION: &str = "retention.ms";
/// So many of the newest records of each partition are read.
const SAMPLE_RECORDS: i64 = 200;
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(60);
const TYPES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1 << 10;
const PARSED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
struct LastImport {
    /// Counts the imports, and so orders those of different partitions.
    number: u64,
    #[serde(flatten)]
    conventions: Conventions,
}

#[derive(Debug, Default)]
pub struct Destination {
    pub(super) topic: String,
    pub conventions: Conventions,
    pub warnings: Vec<String>,
    /// The changes that were made to the topic.
    pub changes: Vec<String>,
    exists: bool,
    has_records: bool,
    imports: u64,
    /// The fields of the newest records. `None` for one with several types.
    sampled: BTreeMap<String, Option<Type>>,
    has_other_format: bool,
}

impl Destination {
    pub async fn look_up(mut client: Client, topic: &str) -> Result<Destination, OperationError> {
        let mut found = Destination {
            topic: topic.to_owned(),
            ..Destination::default()
        };
        match client.describe_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Ok(found);
            }
            described => described?,
        };
        found.exists = true;
        let options = ConsumerOptions {
            reset: Some(StartOffset::Earliest),
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client, options);
        consumer.assign_topic(topic, StartOffset::Earliest).await?;
        let starts = consumer
            .assigned()
            .into_iter()
            .map(|it| (consumer.position(&it), it));
        for (start, partition) in Vec::from_iter(starts) {
            let (start, end) = (start.unwrap_or(0), consumer.end_offset(&partition).await?);
            let newest = start.max(end - SAMPLE_RECORDS);
            found.has_records |= end > 0;
            // Producers may have buried the last import. The first one begins the topic.
            for offsets in [start..newest.min(start + 1), newest..end] {
                found
                    .read(&mut consumer, &partition, offsets, newest)
                    .await?;
            }
        }
        if found.imports == 0 {
            let types = found
                .sampled
                .iter()
                .filter_map(|(name, kind)| Some((name.clone(), (*kind)?)));
            found.conventions.types.extend(types);
        }
        if found.has_other_format {
            found.warnings.push(format!(
                "topic {topic} has records that are not JSON, and a query reads only one format"
            ));
        }
        Ok(found)
    }

    /// Looks for headers at these offsets, and for types from the offset `newest` on.
    async fn read(
        &mut self,
        consumer: &mut Consumer,
        partition: &TopicPartition,
        offsets: Range<i64>,
        newest: i64,
    ) -> Result<(), OperationError> {
        let began = Instant::now();
        consumer.unassign_all();
        consumer
            .assign(partition.clone(), StartOffset::At(offsets.start))
            .await?;
        while consumer.position(partition) < Some(offsets.end) {
            if began.elapsed() > SAMPLE_TIME_MAX {
                return Err(OperationError::Refused(format!(
                    "{partition} returns no records; help: check its brokers"
                )));
            }
            for fetched in consumer.poll_batches(Duration::from_millis(500)).await? {
                let mut found = std::mem::take(self);
                let reading = blocking(move || {
                    _ = fetched.visit(|_, record| {
                        found.add_header(record);
                        if let Some(value) = record.value.filter(|_| record.offset >= newest) {
                            found.add_types(value);
                        }
                        Ok(ControlFlow::Continue(()))
                    })?;
                    Ok(found)
                });
                *self = reading.await?;
            }
        }
        Ok(())
    }

    fn add_header(&mut self, record: &RecordRef<'_>) {
        let header = record
            .headers
            .map_while(Result::ok)
            .find(|it| it.key == HEADER);
        let json = header
            .and_then(|it| it.value)
            .filter(|it| it.len() <= PARSED_BYTES_MAX);
        let import = json.and_then(|it| serde_json::from_slice::<LastImport>(it).ok());
        if let Some(import) = import.filter(|it| it.number >= self.imports) {
            (self.imports, self.conventions) = (import.number, import.conventions);
        }
    }

    fn add_types(&mut self, json: &[u8]) {
        if json.len() > PARSED_BYTES_MAX {
            return;
        }
        let fields = serde_json::from_slice::<BTreeMap<String, &RawValue>>(json);
        self.has_other_format |= fields.is_err();
        for (name, value) in fields.unwrap_or_default() {
            let text = value.get().trim_matches('"');
            let kind = match value.get().as_bytes() {
                b"null" => continue,
                _ if self.sampled.len() >= TYPES_MAX || name.len() > NAME_BYTES_MAX => continue,
                b"true" | b"false" => Some(Type::Boolean),
                [b'[' | b'{', ..] => None,
                [b'"', ..] if text.contains('-') && read_timestamp(text).is_some() => {
                    Some(Type::Time)
                }
                [b'"', ..] => Some(Type::Text),
                _ => Some(Type::Number),
            };
            let known = self.sampled.entry(name).or_insert(kind);
            *known = known.filter(|_| *known == kind);
        }
    }

    pub(super) fn header_value(&self) -> Vec<u8> {
        let mut import = LastImport {
            number: self.imports.saturating_add(1),
            conventions: self.conventions.clone(),
        };
        import.conventions.types.truncate(TYPES_MAX);
        serde_json::to_vec(&import).unwrap_or_default()
    }

    /// Creates the topic if necessary, and fails if it would reject a record. Returns its
    /// `max.message.bytes`.
    pub(super) async fn prepare(
        &mut self,
        client: &mut Client,
        files: &[&Reader],
        has_keys: bool,
    ) -> Result<usize, OperationError> {
        let topic = &self.topic.clone();
        if self.has_records && self.imports == 0 && files.iter().any(|it| it.report.assumes_utc) {
            self.warnings.push(format!(
                "the time zone of the earlier records in {topic} is unknown, and these times are \
                 read in UTC (see --time-zone)"
            ));
        }
        if !self.exists {
            let configs = vec![(RETENTION.to_owned(), "-1".to_owned())];
            let new = NewTopic {
                name: topic.to_owned(),
                configs,
                ..NewTopic::default()
            };
            client.create_topic(&new, false).await?;
            client.partitions_of(topic).await?;
            self.changes
                .push(format!("created topic {topic}, with unlimited retention"));
        }
        let configs = client.describe_topic_configs(topic).await?;
        let config = |name: &str| configs.iter().find(|it| it.name == name);
        let text = |name: &str| {
            config(name)
                .and_then(|it| it.value.as_deref())
                .unwrap_or_default()
        };
        let limit = |name: &str| {
            text(name)
                .parse()
                .ok()
                .filter(|it| *it >= 0)
                .unwrap_or(i64::MAX)
        };
        let remedy = |name: &str, value: i64| {
            format!("streamgauge topic alter {topic} --config {name}={value}")
        };
        if text("cleanup.policy").contains("compact") && !has_keys {
            return Err(OperationError::Refused(format!(
                "topic {topic} is compacted; help: name a column with --key"
            )));
        }
        let (now_ms, mut oldest_ms) = (now_ms(), i64::MAX);
        for file in files {
            let check = |name: &str, needed: i64, what: String| match needed <= limit(name) {
                true => Ok(()),
                false => Err(OperationError::Refused(format!(
                    "{}: {what} is past the topic's limit, so nothing is written; help: raise the \
                     limit with `{}`",
                    file.name(),
                    remedy(name, needed.saturating_mul(2))
                ))),
            };
            if let Some((size, place)) = file.report.largest {
                check(
                    "max.message.bytes",
                    size as i64,
                    format!("the size of {place}"),
                )?;
            }
            if let Some(period) = &file.report.period_ms {
                let (first, last, what) = (*period.start(), *period.end(), |ms| {
                    format!("the event time {}", timestamp_text(ms))
                });
                check("message.timestamp.after.max.ms", last - now_ms, what(last))?;
                check(
                    "message.timestamp.before.max.ms",
                    now_ms - first,
                    what(first),
                )?;
                oldest_ms = oldest_ms.min(first);
            }
        }
        if oldest_ms < 0 {
            self.warnings.push(
                "event times before 1970 get the timestamp 0; query their column instead"
                    .to_owned(),
            );
        }
        if text("message.timestamp.type") == "LogAppendTime" {
            self.warnings.push(format!(
                "topic {topic} has LogAppendTime, so its timestamps are not the event times"
            ));
        } else if now_ms.saturating_sub(oldest_ms) > limit(RETENTION)
            && text("cleanup.policy").contains("delete")
        {
            let is_unused = !self.has_records && config(RETENTION).is_some_and(|it| !it.is_own);
            let change = [(RETENTION.to_owned(), Some("-1".to_owned()))];
            match is_unused
                && client
                    .alter_topic_configs(topic, &change, false)
                    .await
                    .is_ok()
            {
                true => self.changes.push(format!(
                    "topic {topic} now has unlimited retention, since the default would \
                     delete these records"
                )),
                false => self.warnings.push(format!(
                    "retention will soon delete the records from before {}; help: keep them with \
                     `{}`",
                    timestamp_text(now_ms - limit(RETENTION)),
                    remedy(RETENTION, -1)
                )),
            }
        }
        Ok(limit("max.message.bytes") as usize)
    }
}
