//! Samples a topic for the aggregator's [`Detection`], whatever period a query reads.
//!
//! For JSON and values with a schema, a few of the newest records suffice. For text, the oldest are
//! sampled too, since a header line is the first record of some partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use streamgauge_batch::adhoc::{DECISIVE_VALUES, Detection};
use streamgauge_client::{StartOffset, TopicPartition};
use streamgauge_formats::decode::split_schema_id;
use streamgauge_formats::schema::{SchemaText, SchemaType};

use super::session::{Logs, Session, break_if};
use super::{FETCH_WAIT, STALL_TIME_MAX, stalled};
use crate::error::{OperationError, blocking};

/// The number of partitions that are sampled at both ends.
const PARTITIONS: usize = 3;
/// Maximum number of partitions that are searched for a header line.
const HEADER_PARTITIONS_MAX: usize = 256;

const NEWEST: Extent = Extent {
    records: DECISIVE_VALUES,
    bytes: 1 << 20,
};
const TEXT: Extent = Extent {
    records: 2_000,
    bytes: 256 << 10,
};
const HEADER: Extent = Extent {
    records: DECISIVE_VALUES,
    bytes: 16 << 10,
};

/// Limits on the sample that is kept from one fetch. The last value may be truncated.
#[derive(Clone, Copy)]
struct Extent {
    records: usize,
    bytes: usize,
}

/// Values by partition and offset.
type Sample = BTreeMap<TopicPartition, BTreeMap<i64, Arc<[u8]>>>;

/// The format of a topic's values.
#[derive(Clone, Debug)]
pub(super) struct Detected {
    pub topic: String,
    pub detection: Detection,
    pub schema: Option<(i32, SchemaText)>,
    /// True if the sampled keys have a schema id too.
    pub has_key_schema: bool,
    /// A simpler format that the query is written for, which replaces the detected one.
    pub simpler: Option<&'static str>,
}

impl Detected {
    pub fn format(&self) -> &str {
        self.simpler.unwrap_or(&self.detection.format)
    }

    /// Notes on how the query read the topic, and on what a job would need. Empty for plain JSON.
    pub fn notes(&self) -> Vec<String> {
        let (topic, format) = (&self.topic, &self.detection.format);
        match self.simpler {
            Some(simpler) => vec![format!(
                "This query reads '{topic}' as {simpler}. One that names other fields reads it in \
                 the format {format}, and leaves out the records that do not fit it"
            )],
            None => self.detection.notes(topic),
        }
    }
}

impl Session {
    pub(super) async fn detect(
        &mut self,
        topic: &str,
        logs: &Logs,
    ) -> Result<Detected, OperationError> {
        if self.tables.contains_key(topic) {
            return Ok(Detected {
                topic: topic.to_owned(),
                detection: Detection::named("json"),
                schema: None,
                has_key_schema: false,
                simpler: None,
            });
        }
        let filled = Vec::from_iter(logs.iter().filter(|(_, offsets)| !offsets.is_empty()));
        let (first, others) = filled.split_at(filled.len().min(PARTITIONS));
        let last = |offsets: &Range<i64>, extent: Extent| {
            offsets.start.max(offsets.end - extent.records as i64)
        };
        let (mut sample, mut has_key_schema) = (Sample::new(), true);
        for (partition, offsets) in first {
            has_key_schema &= self
                .sample(partition, last(offsets, NEWEST), NEWEST, &mut sample)
                .await?;
        }
        let schema = self.usual_schema(&sample).await?;
        let mut detection = match &schema {
            Some((_, schema)) => of_schema(schema),
            None => of_sample(&sample).await?,
        };
        if schema.is_none()
            && (detection.is_list
                || !detection.format.ends_with("json") && detection.format != "otlp")
        {
            for (partition, offsets) in first {
                self.sample(partition, offsets.start, TEXT, &mut sample)
                    .await?;
                if last(offsets, TEXT) > offsets.start {
                    self.sample(partition, last(offsets, TEXT), TEXT, &mut sample)
                        .await?;
                }
            }
            detection = of_sample(&sample).await?;
        }
        if detection.lacks_header && !others.is_empty() {
            for (partition, offsets) in others.iter().take(HEADER_PARTITIONS_MAX - PARTITIONS) {
                self.sample(partition, offsets.start, HEADER, &mut sample)
                    .await?;
            }
            detection = of_sample(&sample).await?;
        }
        Ok(Detected {
            topic: topic.to_owned(),
            detection,
            has_key_schema: has_key_schema && schema.is_some(),
            schema,
            simpler: None,
        })
    }

    /// Adds the values of one fetch to the sample. Returns whether all keys have a schema id.
    async fn sample(
        &mut self,
        partition: &TopicPartition,
        start: i64,
        extent: Extent,
        sample: &mut Sample,
    ) -> Result<bool, OperationError> {
        self.consumer.unassign_all();
        self.consumer
            .set_partition_bytes_max(extent.bytes.min(TEXT.bytes) as i32);
        self.consumer
            .assign(partition.clone(), StartOffset::At(start))
            .await?;
        // Poll repeatedly: a broker returns no records while it downloads them from its remote
        // store.
        let (began, mut batches) = (Instant::now(), Vec::new());
        while self.consumer.position(partition) == Some(start) {
            if began.elapsed() > STALL_TIME_MAX {
                return Err(stalled());
            }
            batches = self.consumer.poll_batches(FETCH_WAIT).await?;
        }
        let mut has_key_schema = true;
        for fetched in batches {
            let values = blocking(move || {
                let (mut values, mut room, mut has_ids) = (Vec::new(), extent.bytes, true);
                let _ = fetched.visit(|_, record| {
                    // Exclude id 0, since a key that is a long below 2^24 looks like that id.
                    let id = record.key.map(|key| split_schema_id(key).map(|it| it.0));
                    has_ids &= matches!(id, None | Some(Ok(1..)));
                    if let Some(value) = record.value {
                        let kept = value.get(..extent.bytes).unwrap_or(value);
                        room = room.saturating_sub(kept.len());
                        values.push((record.offset, Arc::from(kept)));
                    }
                    Ok(break_if(room == 0 || values.len() == extent.records))
                })?;
                Ok((values, has_ids))
            });
            let (values, has_ids) = values.await?;
            has_key_schema &= has_ids;
            sample.entry(partition.clone()).or_default().extend(values);
        }
        Ok(has_key_schema)
    }

    /// The schema of the last value, if most values have a schema id.
    async fn usual_schema(
        &mut self,
        sample: &Sample,
    ) -> Result<Option<(i32, SchemaText)>, OperationError> {
        let (mut ids, mut count) = (Vec::new(), 0);
        for (partition, values) in sample {
            count += values.len();
            for (offset, value) in values {
                ids.extend(
                    split_schema_id(value)
                        .ok()
                        .map(|(id, _)| (id, partition, *offset)),
                );
            }
        }
        let Some(&(id, partition, offset)) = ids.last().filter(|_| ids.len() * 2 > count) else {
            return Ok(None);
        };
        let schema = self.schema(id, partition, offset, "value").await?;
        Ok(schema.map(|schema| (id, schema)))
    }
}

fn of_schema(schema: &SchemaText) -> Detection {
    let mut detection = Detection::named(match schema.schema_type {
        SchemaType::Avro => "avro",
        SchemaType::Protobuf => "protobuf",
        SchemaType::Json => "json_schema",
    });
    let parts = ["io.debezium.connector", "after"];
    detection.changelog = parts
        .iter()
        .all(|it| schema.text.contains(it))
        .then_some("debezium");
    detection
}

async fn of_sample(sample: &Sample) -> Result<Detection, OperationError> {
    let sample = sample.clone();
    blocking(move || {
        let partitions = sample
            .values()
            .map(|it| it.values().map(|value| &**value).collect());
        Ok(Detection::of(&Vec::from_iter(partitions)))
    })
    .await
}
