//! Runs a job over some records in memory, to show what it makes of them.

use std::sync::Arc;

use bytes::Bytes;

use crate::combine::{Combiner, CombinerConfig, CombinerCounters};
use crate::merge::{Merger, MergerConfig, Outputs};
use crate::plan::Plan;

/// Later than all windows and intervals.
const END_OF_TIME: i64 = i64::MAX / 2;

/// A combiner and a merger without a log between them.
#[derive(Debug)]
pub struct Trial {
    combiner: Combiner<Plan>,
    merger: Merger<Plan>,
    now_ms: i64,
    outputs: Outputs,
}

impl Trial {
    /// `sources` has the [`crate::flow::source_id`] of each partition with records.
    pub fn new(mut plan: Plan, sources: &[i32], now_ms: i64) -> Trial {
        // The end of the records would otherwise give a day of empty windows.
        plan.forget_after_ms = None;
        let (plan, count) = (Arc::new(plan), sources.len() as i32);
        let config = CombinerConfig {
            empty_cover_interval_ms: 0,
            ..CombinerConfig::new(1, count)
        };
        let mut combiner = Combiner::new(Arc::clone(&plan), config);
        for source in sources {
            combiner.assign_source(*source, 0, 0, now_ms);
        }
        Trial {
            combiner,
            merger: Merger::new(plan, 0, count, MergerConfig::default()),
            now_ms,
            outputs: Outputs::default(),
        }
    }

    /// See [`Combiner::pick`].
    pub fn pick(&self, available: &[i32]) -> Option<i32> {
        self.combiner.pick(available)
    }

    /// Takes a batch. The plan must have the schemas of its records.
    pub fn add(&mut self, source: i32, batch: &Bytes) -> Result<(), String> {
        while !self
            .combiner
            .add_batch(source, batch, self.now_ms)
            .map_err(|error| error.to_string())?
            .complete
        {
            if let Some(id) = self.combiner.missing_schema() {
                return Err(format!("schema {id} is not known"));
            }
            self.flush()?;
        }
        Ok(())
    }

    /// Call this after the last record of each source partition.
    pub fn end(&mut self, source: i32) -> Result<(), String> {
        self.combiner
            .advance_watermark(source, END_OF_TIME)
            .map_err(|error| error.to_string())
    }

    pub fn finish(mut self) -> Result<(Outputs, CombinerCounters), String> {
        self.flush()?;
        Ok((self.outputs, self.combiner.counters().clone()))
    }

    fn flush(&mut self) -> Result<(), String> {
        for batch in self.combiner.flush(self.now_ms) {
            let values: Vec<&[u8]> = batch.records.iter().map(|record| &record[..]).collect();
            let offset = self.merger.next_offset();
            let mut next = Some(self.merger.apply(offset, offset + 1, &values));
            while let Some(outputs) = next {
                let outputs = outputs.map_err(|error| error.to_string())?;
                self.outputs.results.extend(outputs.results);
                self.outputs.late.extend(outputs.late);
                self.outputs.dead_letters.extend(outputs.dead_letters);
                next = (!self.merger.is_done()).then(|| self.merger.go_on());
            }
        }
        Ok(())
    }
}
