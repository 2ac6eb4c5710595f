//! Flows from records to results, through combine and merge.

mod changes;
mod joins;
mod lookups;
mod patterns;
mod random;
mod ranges;
mod rollups;
mod rows;
mod shuffle;
mod sql;
mod stateless;
mod temporal_filters;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_catalog::binding::with_defaults;
use streamgauge_catalog::check::{SourceTopic, compile};
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig, Outputs};
use streamgauge_stream::state::size::Extent;

use crate::on_disk::OnDisk;
use crate::stored;

/// Results come in small portions.
const CONFIG: MergerConfig = MergerConfig {
    state_bytes_max: 1 << 30,
    decompressed_bytes_max: 1 << 20,
    results_max: 3,
    targets: 2,
};

/// A job with the same number of partitions in each source. Every batch also goes to a merger that
/// is restored from the snapshots so far, and to one [`OnDisk`]. Both must give the same outputs.
pub(crate) struct Rig {
    pub plan: Arc<Plan>,
    combiner: Combiner,
    pub merger: Merger,
    snapshots: Vec<Vec<Bytes>>,
    on_disk: Option<OnDisk>,
    /// The next offset of each source partition.
    offsets: BTreeMap<i32, i64>,
    pub now_ms: i64,
    pub outputs: Outputs,
}

impl Rig {
    fn new(declaration: &str) -> Rig {
        let plan = compile("t", stored::job(&format!("topic: t\n{declaration}")));
        Rig::of(plan.unwrap_or_else(|diagnostics| panic!("{diagnostics}")))
    }

    /// With the defaults that a broker gives a new job.
    fn with_defaults(declaration: &str) -> Rig {
        let text = format!("topic: t\n{declaration}");
        let plan = compile(
            "t",
            with_defaults(text.as_str().into(), &|_| SourceTopic::Plain),
        );
        Rig::of(plan.unwrap_or_else(|diagnostics| panic!("{diagnostics}")))
    }

    pub fn of(plan: Plan) -> Rig {
        Rig::with_partitions(plan, 1)
    }

    pub fn with_partitions(mut plan: Plan, partitions: i32) -> Rig {
        plan.clock_lead_ms = i64::MAX;
        let plan = Arc::new(plan);
        let of_input =
            |input| (0..partitions).map(move |partition| (source_id(input, partition), 0));
        let offsets: BTreeMap<i32, i64> = (0..plan.inputs().len()).flat_map(of_input).collect();
        let inputs = offsets.len();
        let config = CombinerConfig {
            empty_range_interval_ms: 0,
            ..CombinerConfig::new(1, inputs as i32)
        };
        let mut combiner = Combiner::new(Arc::clone(&plan), config);
        for source in offsets.keys() {
            combiner.assign_source(*source, 0, 0, 0);
        }
        let merger = Merger::new(Arc::clone(&plan), 0, inputs as i32, CONFIG);
        Rig {
            on_disk: OnDisk::beside(&merger),
            merger,
            plan,
            combiner,
            snapshots: Vec::new(),
            offsets,
            now_ms: 0,
            outputs: Outputs::default(),
        }
    }

    /// Sends a record without a key. Its JSON may have single quotes.
    fn send(&mut self, input: usize, time_ms: i64, json: &str) {
        self.put(input, time_ms, None, Some(json));
    }

    fn put(&mut self, input: usize, time_ms: i64, key: Option<&str>, json: Option<&str>) {
        let value = json.map(|json| json.replace('\'', "\""));
        self.add(
            input,
            BatchBuilder::new().record(
                time_ms,
                key.map(str::as_bytes),
                value.as_deref().map(str::as_bytes),
            ),
        );
    }

    pub fn add(&mut self, input: usize, record: BatchBuilder) {
        self.add_to(source_id(input, 0), record);
    }

    pub fn add_to(&mut self, source: i32, record: BatchBuilder) {
        let mut batch = record.build().unwrap().to_vec();
        let offset = self.offsets.get_mut(&source).unwrap();
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        *offset += 1;
        self.combiner
            .add_batch(source, &batch.into(), self.now_ms)
            .unwrap();
    }

    /// Moves the watermarks of all inputs, and returns the new results.
    fn advance(&mut self, watermark: i64) -> Vec<String> {
        self.move_watermarks(watermark);
        self.results()
    }

    pub fn move_watermarks(&mut self, watermark: i64) {
        for source in self.offsets.keys() {
            self.combiner.advance_watermark(*source, watermark).unwrap();
        }
    }

    /// Moves the clock while no records come.
    pub fn move_clock(&mut self, now_ms: i64) {
        self.flush();
        self.now_ms = now_ms;
        for source in self.offsets.keys() {
            self.combiner.caught_up(*source, now_ms).unwrap();
        }
    }

    pub fn change_rules(&mut self, mut plan: Plan) {
        plan.clock_lead_ms = i64::MAX;
        self.flush();
        self.plan = Arc::new(plan);
        let outputs = self.merger.change_rules(Arc::clone(&self.plan));
        gather(&mut self.outputs, outputs);
        while !self.merger.is_done() {
            gather(&mut self.outputs, self.merger.go_on().unwrap());
        }
    }

    /// Converts the state, and goes on with a new combiner.
    pub fn change_in_place(&mut self, mut plan: Plan) {
        self.flush();
        plan.clock_lead_ms = i64::MAX;
        self.plan = Arc::new(plan);
        if self.plan.state_text() == self.merger.plan().state_text() {
            // Such a plan, as with reordered columns, takes effect by a restart alone.
            self.restart_merger();
        }
        self.merger.change_plan(Arc::clone(&self.plan), self.now_ms);
        let mut outputs = Outputs::default();
        while !self.merger.is_done() {
            gather(&mut outputs, self.merger.go_on().unwrap());
        }
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.check_change(self.now_ms, &outputs, &self.merger);
        }
        gather(&mut self.outputs, outputs);
        self.snapshots.clear();
        let config = CombinerConfig {
            empty_range_interval_ms: 0,
            ..CombinerConfig::new(1, self.offsets.len() as i32)
        };
        self.combiner = Combiner::new(Arc::clone(&self.plan), config);
        let (offset_ranges, watermark) = (self.merger.offset_ranges(), self.merger.watermark());
        (self
            .combiner
            .set_internal_state(0, offset_ranges, watermark, []))
        .unwrap();
        for source in self.offsets.keys() {
            self.combiner.assign_source(*source, 0, 0, self.now_ms);
        }
    }

    fn restart_merger(&mut self) {
        self.merger.begin_snapshot(Extent::Everything);
        let chunks = std::iter::from_fn(|| self.merger.next_chunk());
        let snapshots = vec![Vec::from_iter(chunks.map(|chunk| chunk.bytes))];
        let restored = Merger::restore(Arc::clone(&self.plan), 0, CONFIG, snapshots.clone());
        self.merger = restored.unwrap();
        if let Some(on_disk) = &mut self.on_disk {
            *on_disk = OnDisk::restored(&self.merger, snapshots);
        }
    }

    /// The new results, each as its timestamp and its value without quotes.
    fn results(&mut self) -> Vec<String> {
        self.flush();
        let results = self.outputs.results.drain(..);
        results
            .map(|result| format!("{} {}", result.timestamp, plain(&result.value)))
            .collect()
    }

    /// The last value of each key among all results so far, sorted and without quotes.
    fn rows(&mut self) -> Vec<String> {
        self.flush();
        let last = BTreeMap::from_iter(self.outputs.results.iter().map(|it| (&it.key, &it.value)));
        let mut rows = Vec::from_iter(last.into_values().filter(|it| it.is_some()).map(plain));
        rows.sort();
        rows
    }

    pub fn flush(&mut self) {
        self.combiner.note_awaited(0, self.merger.next_due());
        for batch in self.combiner.flush(self.now_ms) {
            self.merger.begin_snapshot(match self.snapshots.len() {
                0 => Extent::Everything,
                _ => Extent::Changes,
            });
            let outputs = apply(&mut self.merger, &batch.records);
            let chunks = std::iter::from_fn(|| self.merger.next_chunk());
            self.snapshots
                .push(chunks.map(|chunk| chunk.bytes).collect());
            let restored =
                Merger::restore(Arc::clone(&self.plan), 0, CONFIG, self.snapshots.clone());
            assert_eq!(
                apply(&mut restored.unwrap(), &batch.records),
                outputs,
                "after a restart"
            );
            if let Some(on_disk) = &mut self.on_disk {
                on_disk.check(&batch.records, &outputs, &self.merger);
                // A job of an earlier release moves its state to runs.
                if self.snapshots.len() % 4 == 3 {
                    let mut moved = OnDisk::restored(&self.merger, self.snapshots.clone());
                    moved.check(&batch.records, &outputs, &self.merger);
                }
            }
            gather(&mut self.outputs, outputs);
        }
        assert_eq!(self.merger.counters().rows_for_closed_windows, 0);
    }
}

fn apply(merger: &mut Merger, records: &[Bytes]) -> Outputs {
    let values: Vec<&[u8]> = records.iter().map(|record| &record[..]).collect();
    let offset = merger.next_offset();
    let mut outputs = merger.apply(offset, offset + 1, &values).unwrap();
    while !merger.is_done() {
        gather(&mut outputs, merger.go_on().unwrap());
    }
    outputs
}

pub(crate) fn gather(all: &mut Outputs, more: Outputs) {
    assert_eq!(more.refused, None);
    all.results.extend(more.results);
    all.late.extend(more.late);
    all.dead_letters.extend(more.dead_letters);
}

fn plain(bytes: &Option<Bytes>) -> String {
    String::from_utf8_lossy(bytes.as_deref().unwrap_or(b"-")).replace('"', "")
}

const NOTHING: [&str; 0] = [];
