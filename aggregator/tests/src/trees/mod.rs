//! Queries that run as a tree of operators. Their examples are in `testdata/queries`.

mod changes;
mod model;
mod window_ranks;

use std::collections::BTreeMap;

use bytes::Bytes;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::partitioner::partition_for_key;
use streamgauge_stream::merge::{Outputs, ResultRecord};

use crate::flows::Rig;

/// A source record.
#[derive(Clone, Debug)]
pub struct Sent {
    pub topic: String,
    pub time_ms: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
}

impl Sent {
    /// Gives the record to each input with its topic.
    pub(crate) fn add_to(&self, rig: &mut Rig, partition: i32) {
        let topics = rig.plan.source_topics().into_iter().enumerate();
        let inputs = Vec::from_iter(topics.filter(|it| it.1 == self.topic).map(|it| it.0));
        assert!(!inputs.is_empty(), "the job does not read '{}'", self.topic);
        for input in inputs {
            let record = BatchBuilder::new().record(
                self.time_ms,
                self.key.as_deref(),
                self.value.as_deref(),
            );
            rig.add_to(source_id(input, partition), record);
        }
    }
}

/// Runs a job over the records to the end of time, with several batch sizes and partition counts
/// and a restore before each batch. Panics unless all runs leave the same rows, which it returns.
pub fn final_rows(plan: &Plan, records: &[Sent]) -> Outputs {
    let first = run(plan, records, 1, 1);
    for (batch, partitions) in [(2, 1), (3, 2), (usize::MAX, 1), (1, 3), (usize::MAX, 3)] {
        let other = run(plan, records, batch, partitions);
        let setting = format!("with batches of {batch} and {partitions} partitions");
        assert_eq!(values(&other), values(&first), "{setting}");
        assert_eq!(
            other.dead_letters.len(),
            first.dead_letters.len(),
            "{setting}"
        );
    }
    first
}

/// Of upserts, only the last value of each key is left.
pub(crate) fn run(plan: &Plan, records: &[Sent], batch: usize, partitions: i32) -> Outputs {
    let mut rig = Rig::with_partitions(plan.clone(), partitions);
    rig.now_ms = 2_000_000_000_000;
    for (at, record) in records.iter().enumerate() {
        let of_key = record
            .key
            .as_ref()
            .map(|key| partition_for_key(key, partitions));
        record.add_to(&mut rig, of_key.unwrap_or(at as i32 % partitions));
        if (at + 1) % batch == 0 {
            rig.flush();
        }
    }
    rig.flush();
    rig.move_watermarks(END_MS);
    rig.flush();
    table_of(plan, rig.outputs)
}

/// Keeps the last value of each key, if the results are upserts.
fn table_of(plan: &Plan, mut outputs: Outputs) -> Outputs {
    if plan.writes_upserts() || !plan.writes_records() {
        let mut table: BTreeMap<Option<Bytes>, ResultRecord> = BTreeMap::new();
        for result in outputs.results {
            match result.value {
                Some(_) => _ = table.insert(result.key.clone(), result),
                None => assert!(
                    table.remove(&result.key).is_some(),
                    "{result:?} deletes nothing"
                ),
            }
        }
        outputs.results = table.into_values().collect();
    }
    outputs
}

/// After all times of the tests.
const END_MS: i64 = 4_000_000_000_000;

/// Sorted, and without the number of revisions, which depends on the batches.
pub(crate) fn values(outputs: &Outputs) -> Vec<String> {
    let value = |result: &ResultRecord| {
        let mut json: serde_json::Value =
            serde_json::from_slice(result.value.as_ref().unwrap()).unwrap();
        json.as_object_mut().unwrap().remove("revision");
        json.sort_all_objects();
        json.to_string()
    };
    let mut values = Vec::from_iter(outputs.results.iter().map(value));
    values.sort();
    values
}
