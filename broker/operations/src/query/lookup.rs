//! Asks a broker for the records of the keys that WHERE names, in place of a scan of a job's upserts.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::Deserialize;
use streamgauge_client::{ClientError, TopicPartition};
use streamgauge_engine::adhoc::Watermarks;
use streamgauge_engine::adhoc::skipping::KeyFilter;
use streamgauge_engine::check::SourceTopic;
use streamgauge_engine::declaration::Declaration;
use streamgauge_protocol::batch::{BatchHeader, BatchIter};

use super::QueryOptions;
use super::session::{Logs, Session};
use crate::ask;
use crate::error::OperationError;
use crate::sources::Sources;

/// A query with a longer list of values scans its topic.
const TARGET_BYTES_MAX: usize = 30_000;

/// All records that a query needs.
pub(super) struct Lookup {
    pub filter: KeyFilter,
    /// True if the format of the values needs no detection.
    pub is_json: bool,
    partitions: BTreeMap<i32, Partition>,
}

struct Partition {
    offsets: Range<i64>,
    batches: Vec<(BatchHeader, Bytes)>,
}

#[derive(Deserialize)]
struct Response {
    is_json: bool,
    partitions: Vec<EncodedPartition>,
}

#[derive(Deserialize)]
struct EncodedPartition {
    offsets: Range<i64>,
    batches: String,
}

impl Lookup {
    /// `None` if the query must scan its topics. Only Streamgauge is asked, since no other broker
    /// has derived topics.
    pub async fn find(
        session: &mut Session,
        sources: &Sources,
        declaration: &Declaration,
        options: &QueryOptions,
    ) -> Result<Option<Lookup>, OperationError> {
        // In a part of a topic, other records are the last of their keys.
        let reads_all = options
            .from_ms
            .or(options.to_ms)
            .or(options.newest)
            .is_none();
        let is_derived = |topic: &str| matches!(sources.find(topic), SourceTopic::Derived(_));
        let may_look_up = reads_all
            && options.watermarks == Watermarks::Held
            && options.format.is_none()
            && declaration.sources().all(|it| is_derived(&it.topic));
        let plan = may_look_up
            .then(|| sources.plan(declaration).ok())
            .flatten();
        let Some(filter) = plan.as_ref().and_then(KeyFilter::of) else {
            return Ok(None);
        };
        let target = target(&filter);
        if target.len() > TARGET_BYTES_MAX {
            return Ok(None);
        }
        let answer = (session.client().ask_monitoring("GET", &target, None)).await?;
        let response: Option<Response> = match answer.status {
            200 => ask::parse(&answer.body)?,
            // The topic has no index, or the broker is older. The scan reports a lack of rights.
            400..500 => None,
            status => return Err(ask::refusal(status, &answer.body)),
        };
        response.map(|it| Lookup::of(filter, it)).transpose()
    }

    fn of(filter: KeyFilter, response: Response) -> Result<Lookup, OperationError> {
        let mut partitions = BTreeMap::new();
        for (index, EncodedPartition { offsets, batches }) in (0..).zip(response.partitions) {
            let bytes = BASE64_STANDARD.decode(batches).map_err(|error| {
                OperationError::Refused(format!("invalid response from the broker: {error}"))
            })?;
            let batches = BatchIter::new(bytes.into()).collect::<Result<_, _>>();
            let partition = TopicPartition::new(&filter.topic, index);
            let batches = batches.map_err(|error| ClientError::of_batch(&partition, error))?;
            partitions.insert(index, Partition { offsets, batches });
        }
        Ok(Lookup {
            filter,
            is_json: response.is_json,
            partitions,
        })
    }

    pub fn logs(&self) -> Logs {
        let partitions = self.partitions.iter();
        let partition = |index: &i32| TopicPartition::new(&self.filter.topic, *index);
        partitions
            .map(|(index, it)| (partition(index), it.offsets.clone()))
            .collect()
    }

    /// The end offset of a partition, and all its batches.
    pub fn read(&self, partition: i32) -> Option<(i64, Vec<(BatchHeader, Bytes)>)> {
        let partition = self.partitions.get(&partition)?;
        Some((partition.offsets.end, partition.batches.clone()))
    }
}

fn target(filter: &KeyFilter) -> String {
    let (topic, has_windows) = (ask::encoded(&filter.topic), filter.has_windows);
    let mut target = format!("/api/topics/{topic}/lookup?windows={has_windows}");
    for (column, values) in &filter.values {
        for value in values {
            target += &format!("&column.{}={}", ask::encoded(column), ask::encoded(value));
        }
    }
    target
}
