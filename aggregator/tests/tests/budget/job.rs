//! Runs a job as a broker does, and keeps only the counts of its outputs.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_catalog::check::{compile, parse};
use streamgauge_physical_plan::events::source_id;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{MergeError, Merger, MergerConfig};

use crate::allocator::peak_of;

/// The timestamp of the first record.
const START_MS: i64 = 1_800_000_000_000;

/// A declaration without its field `topic`, and the records of each input.
#[derive(Clone, Debug)]
pub struct Case {
    pub declaration: String,
    /// For each record: its milliseconds after the start, and its value.
    pub inputs: Vec<Vec<(i64, String)>>,
    /// The job is abandoned after so many calls of merge. A join may have billions of results.
    pub portions_max: usize,
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub peak_bytes: usize,
    /// The largest state size that the job has reported.
    pub state_bytes: usize,
    pub is_at_limit: bool,
    pub results: usize,
    /// The reasons why records were unreadable.
    pub unreadable: Vec<String>,
}

struct Job {
    combiner: Combiner,
    merger: Merger,
    portions_left: usize,
    outcome: Outcome,
}

impl Case {
    pub fn run(&self) -> Outcome {
        let text = format!("topic: t\n{}", self.declaration);
        let plan = Arc::new(compile("t", &text).unwrap_or_else(|error| panic!("{error}\n{text}")));
        let limits = parse(&text).unwrap().limits;
        let inputs = plan.inputs().len();
        let batches: Vec<Bytes> = self.inputs[..inputs].iter().map(|it| batch(it)).collect();
        let (outcome, peak_bytes) = peak_of(|| {
            let config = CombinerConfig::new(1, inputs as i32);
            let mut job = Job {
                combiner: Combiner::new(Arc::clone(&plan), config),
                merger: Merger::new(plan, 0, inputs as i32, MergerConfig::default()),
                portions_left: self.portions_max,
                outcome: Outcome::default(),
            };
            job.combiner
                .deduplicate(limits.state_bytes.unwrap_or(0) / 4);
            job.merger.set_limits(limits);
            job.read(&batches);
            let reasons = job.combiner.counters().bad.keys();
            job.outcome
                .unreadable
                .extend(reasons.map(|it| it.to_string()));
            job.outcome
        });
        Outcome {
            peak_bytes,
            ..outcome
        }
    }
}

fn batch(records: &[(i64, String)]) -> Bytes {
    let mut builder = BatchBuilder::new();
    for (at, (time_ms, value)) in records.iter().enumerate() {
        let key = at.to_string();
        builder.push(
            START_MS + time_ms,
            Some(key.as_bytes()),
            Some(value.as_bytes()),
            &[],
        );
    }
    builder.build().unwrap()
}

impl Job {
    /// Returns `None` if the job has stopped before the end.
    fn read(&mut self, batches: &[Bytes]) -> Option<()> {
        let sources: Vec<i32> = (0..batches.len()).map(|at| source_id(at, 0)).collect();
        let now_ms = START_MS + 86_400_000;
        for source in &sources {
            self.combiner.assign_source(*source, 0, 0, now_ms);
        }
        for (source, batch) in sources.iter().zip(batches).rev() {
            while !self
                .combiner
                .add_batch(*source, batch, now_ms)
                .unwrap()
                .complete
            {
                self.flush(now_ms)?;
            }
        }
        for source in &sources {
            self.combiner.advance_watermark(*source, now_ms).unwrap();
        }
        self.flush(now_ms)
    }

    fn flush(&mut self, now_ms: i64) -> Option<()> {
        for batch in self.combiner.flush(now_ms) {
            let values: Vec<&[u8]> = batch.records.iter().map(|record| &record[..]).collect();
            let offset = self.merger.next_offset();
            let mut next = Some(self.merger.apply(offset, offset + 1, &values));
            while let Some(applied) = next {
                let outcome = &mut self.outcome;
                outcome.state_bytes = outcome.state_bytes.max(self.merger.state_size().bytes);
                outcome.is_at_limit = matches!(applied, Err(MergeError::StateFull { .. }));
                if outcome.is_at_limit {
                    return None;
                }
                let outputs = applied.unwrap();
                outcome.results += outputs.results.len();
                let dead = outputs
                    .dead_letters
                    .into_iter()
                    .filter(|it| it.is_from_merge);
                outcome
                    .unreadable
                    .extend(dead.map(|dead| dead.letter.reason));
                drop(outputs.results);
                self.portions_left = self.portions_left.checked_sub(1)?;
                next = (!self.merger.is_done()).then(|| self.merger.go_on());
            }
        }
        Some(())
    }
}
