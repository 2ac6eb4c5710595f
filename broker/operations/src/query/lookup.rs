//! Looks up the records of the keys in a WHERE clause on a broker, instead of scanning for them.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::Deserialize;
use streamgauge_aggregates::incomplete::Incomplete;
use streamgauge_batch::adhoc::skipping::KeyFilter;
use streamgauge_batch::adhoc::{AdHoc, Samples, Watermarks};
use streamgauge_catalog::check::SourceTopic;
use streamgauge_client::{ClientError, TopicPartition};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchHeader, BatchIter, Pieces};
use streamgauge_protocol::memory::Wait;

use super::QueryOptions;
use super::session::{Logs, Session};
use crate::ask;
use crate::error::{OperationError, blocking};
use crate::sources::Sources;

/// Maximum length of a lookup URL. A query with a longer list of values scans its topic.
const TARGET_BYTES_MAX: usize = 30_000;

/// The key filter and the outcome of a query's latest lookup request.
#[derive(Default)]
pub(super) struct Lookup {
    filter: Option<KeyFilter>,
    /// `None` if the query must scan its topics.
    pub records: Option<Records>,
    pub error: Option<OperationError>,
}

/// All records that a query needs.
pub(super) struct Records {
    topic: String,
    /// True if the format of the values needs no detection.
    pub is_json: bool,
    pub incomplete: Incomplete,
    partitions: BTreeMap<i32, Partition>,
}

struct Partition {
    offsets: Range<i64>,
    batches: Vec<(BatchHeader, Bytes)>,
}

#[derive(Deserialize)]
struct Response {
    is_json: bool,
    incomplete: Incomplete,
    partitions: Vec<EncodedPartition>,
}

#[derive(Deserialize)]
struct EncodedPartition {
    offsets: Range<i64>,
    batches: String,
}

impl Lookup {
    /// Whether a lookup can serve the query. False if records other than the latest of each key may
    /// count, as when only part of a topic is read.
    pub fn may_serve(statement: &AdHoc, options: &QueryOptions) -> bool {
        options
            .from_ms
            .or(options.to_ms)
            .or(options.newest)
            .is_none()
            && options.watermarks == Watermarks::Held
            && options.format.is_none()
            && !statement.is_script()
    }

    /// Looks up the query's records, unless its key filter is unchanged since the last call. Only
    /// derived topics are looked up, so the request never goes to a broker other than Streamgauge.
    pub async fn update(
        &mut self,
        session: &mut Session,
        sources: &Sources,
        declaration: &Declaration,
    ) {
        let is_derived = |topic: &str| matches!(sources.find(topic), SourceTopic::Derived(_));
        let reads_jobs = declaration.sources().all(|it| is_derived(&it.topic));
        let plan = reads_jobs.then(|| sources.plan(declaration).ok()).flatten();
        let filter = plan.as_ref().and_then(KeyFilter::of);
        if filter == self.filter {
            return;
        }
        let found = match &filter {
            Some(filter) => Records::find(session, filter).await,
            None => Ok(None),
        };
        (self.records, self.error) = match found {
            Ok(records) => (records, None),
            Err(error) => (None, Some(error)),
        };
        self.filter = filter;
    }

    /// Binds the statement to the fields of the looked-up records, which avoids sampling the topic.
    /// `None` if they are not enough: a name that they lack may be a field of other records.
    pub async fn bind(&self, statement: &AdHoc) -> Option<AdHoc> {
        let records = self.records.as_ref().filter(|it| it.is_json)?;
        let batches = records.partitions.values().flat_map(|it| &it.batches);
        let batches = Vec::from_iter(batches.map(|(_, batch)| batch.clone()));
        let (statement, topic) = (statement.clone(), records.topic.clone());
        let binding = blocking(move || {
            let mut samples = Samples::default();
            let pieces = batches.iter().flat_map(|it| Pieces::open(it, Wait::Never));
            for piece in pieces.flatten().flatten() {
                for value in piece.iter().flatten().filter_map(|it| it.value) {
                    samples.add_record(&topic, &String::from_utf8_lossy(value));
                }
            }
            Ok(match samples.is_empty() {
                true => Some(statement),
                false => statement.with_samples(&samples).ok(),
            })
        });
        (binding.await.ok()?).filter(|it| it.substituted_fields().is_empty())
    }

    /// Returns the looked-up records, unless the final `plan` has a different key filter, as it may
    /// with another format.
    pub fn into_records(self, plan: &Plan) -> Option<Records> {
        self.records.filter(|_| KeyFilter::of(plan) == self.filter)
    }
}

impl Records {
    async fn find(
        session: &mut Session,
        filter: &KeyFilter,
    ) -> Result<Option<Records>, OperationError> {
        let target = target(filter);
        if target.len() > TARGET_BYTES_MAX {
            return Ok(None);
        }
        let answer = (session.client().ask_monitoring("GET", &target, None)).await?;
        let response: Option<Response> = match answer.status {
            200 => ask::parse(&answer.body)?,
            // Fall back to a scan: there is no index, or the broker is older. The scan reports any
            // missing permission.
            400..500 => None,
            status => return Err(ask::refusal(status, &answer.body)),
        };
        response
            .map(|it| Records::of(&filter.topic, it))
            .transpose()
    }

    fn of(topic: &str, response: Response) -> Result<Records, OperationError> {
        let mut partitions = BTreeMap::new();
        for (index, EncodedPartition { offsets, batches }) in (0..).zip(response.partitions) {
            let bytes = BASE64_STANDARD.decode(batches).map_err(|error| {
                OperationError::Refused(format!("invalid response from the broker: {error}"))
            })?;
            let batches = BatchIter::new(bytes.into()).collect::<Result<_, _>>();
            let partition = TopicPartition::new(topic, index);
            let batches = batches.map_err(|error| ClientError::of_batch(&partition, error))?;
            partitions.insert(index, Partition { offsets, batches });
        }
        Ok(Records {
            topic: topic.to_owned(),
            is_json: response.is_json,
            incomplete: response.incomplete,
            partitions,
        })
    }

    pub fn logs(&self) -> Logs {
        let partitions = self.partitions.iter();
        let partition = |index: &i32| TopicPartition::new(&self.topic, *index);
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
