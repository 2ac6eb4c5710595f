//! The topic of an import: the conventions of its records, and the configs that old times need.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use streamgauge_aggregator::plan::read_timestamp;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ConsumedRecord, Consumer, ConsumerOptions, StartOffset};
use streamgauge_files::{Conventions, Type};
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::error::ErrorCode;

use super::super::error::CommandError;
use super::super::files::OpenFile;
use super::super::terminal::time_text;

/// The record header that holds a [`LastImport`] as JSON.
pub(super) const HEADER: &str = "streamgauge.import";
const RETENTION: &str = "retention.ms";
/// So many of the newest records of each partition are read.
const SAMPLE_RECORDS: i64 = 200;
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(60);
const TYPES_MAX: usize = 1000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct LastImport {
    /// Counts the imports, and so orders those of different partitions.
    number: u64,
    #[serde(flatten)]
    pub conventions: Conventions,
}

#[derive(Debug, Default)]
pub(super) struct Destination {
    exists: bool,
    has_records: bool,
    pub last: LastImport,
    /// The fields of the newest records. `None` for one with several types.
    sampled: BTreeMap<String, Option<Type>>,
    has_other_format: bool,
}

impl Destination {
    pub async fn look_up(mut client: Client, topic: &str) -> Result<Destination, CommandError> {
        match client.describe_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Ok(Destination::default());
            }
            described => described?,
        };
        let mut found = Destination {
            exists: true,
            ..Destination::default()
        };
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
            let (end, began) = (consumer.end_offset(&partition).await?, Instant::now());
            let start = start.unwrap_or(0).max(end - SAMPLE_RECORDS);
            found.has_records |= end > 0;
            consumer.unassign_all();
            consumer
                .assign(partition.clone(), StartOffset::At(start))
                .await?;
            while consumer.position(&partition) < Some(end) {
                if began.elapsed() > SAMPLE_TIME_MAX {
                    return Err(CommandError::Refused(format!(
                        "{partition} returns no records; check its brokers"
                    )));
                }
                let records = consumer.poll(Duration::from_millis(500)).await?;
                records.iter().for_each(|record| found.add(record));
            }
        }
        if found.last.number == 0 {
            let types = found
                .sampled
                .iter()
                .filter_map(|(name, kind)| Some((name.clone(), (*kind)?)));
            found.last.conventions.types.extend(types);
        }
        if found.has_other_format {
            eprintln!(
                "warning: topic {topic} has records that are not JSON, and a query reads only one format"
            );
        }
        Ok(found)
    }

    fn add(&mut self, record: &ConsumedRecord) {
        let header = record.headers.iter().find(|it| it.key == HEADER);
        let import =
            header.and_then(|it| serde_json::from_slice::<LastImport>(it.value.as_deref()?).ok());
        if let Some(import) = import.filter(|it| it.number >= self.last.number) {
            self.last = import;
        }
        let fields =
            serde_json::from_slice::<Map<String, Value>>(record.value.as_deref().unwrap_or(b"{}"));
        self.has_other_format |= fields.is_err();
        for (name, value) in fields.unwrap_or_default() {
            let kind = match value {
                Value::Null => continue,
                _ if self.sampled.len() >= TYPES_MAX => continue,
                Value::Bool(_) => Some(Type::Boolean),
                Value::Number(_) => Some(Type::Number),
                Value::String(text) if text.contains('-') && read_timestamp(&text).is_some() => {
                    Some(Type::Time)
                }
                Value::String(_) => Some(Type::Text),
                _ => None,
            };
            let known = self.sampled.entry(name).or_insert(kind);
            *known = known.filter(|_| *known == kind);
        }
    }

    pub fn header_value(mut self) -> Vec<u8> {
        self.last.number = self.last.number.saturating_add(1);
        self.last.conventions.types.truncate(TYPES_MAX);
        serde_json::to_vec(&self.last).unwrap_or_default()
    }

    /// Creates the topic if necessary, and fails if it would reject a record. Returns its
    /// `max.message.bytes`.
    pub async fn prepare(
        &self,
        client: &mut Client,
        topic: &str,
        files: &[OpenFile],
        has_keys: bool,
    ) -> Result<usize, CommandError> {
        if !self.exists {
            let configs = vec![(RETENTION.to_owned(), "-1".to_owned())];
            let new = NewTopic {
                name: topic.to_owned(),
                configs,
                ..NewTopic::default()
            };
            client.create_topic(&new, false).await?;
            client.partitions_of(topic).await?;
            eprintln!("created topic {topic}, with unlimited retention");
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
            return Err(CommandError::Refused(format!(
                "topic {topic} is compacted; name a column with --key"
            )));
        }
        let (now_ms, mut oldest_ms) = (now_ms(), i64::MAX);
        for file in files {
            let check = |name: &str, needed: i64, what: String| match needed <= limit(name) {
                true => Ok(()),
                false => Err(CommandError::Refused(format!(
                    "{}: {what} is past the topic's limit, so nothing is written; raise that with: {}",
                    file.name,
                    remedy(name, needed.saturating_mul(2))
                ))),
            };
            if let Some((size, place)) = file.reader.report.largest {
                check(
                    "max.message.bytes",
                    size as i64,
                    format!("the size of {place}"),
                )?;
            }
            if let Some(period) = &file.reader.report.period_ms {
                let (first, last, what) = (*period.start(), *period.end(), |ms| {
                    format!("the event time {}", time_text(ms))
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
            eprintln!(
                "warning: event times before 1970 get the timestamp 0; query their column instead"
            );
        }
        if text("message.timestamp.type") == "LogAppendTime" {
            eprintln!(
                "warning: topic {topic} has LogAppendTime, so its timestamps are not the event times"
            );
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
                true => eprintln!(
                    "topic {topic} now has unlimited retention, since the default would delete these records"
                ),
                false => eprintln!(
                    "warning: retention will soon delete the records from before {}; keep them with: {}",
                    time_text(now_ms - limit(RETENTION)),
                    remedy(RETENTION, -1)
                ),
            }
        }
        Ok(limit("max.message.bytes") as usize)
    }
}
