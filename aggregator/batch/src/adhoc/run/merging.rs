//! Passes combine's output through merge, and collects the rows. Merge works incrementally, and a
//! query can return to its caller after each portion.

use streamgauge_logical_plan::expression::SEVERAL_ROWS;
use streamgauge_stream::combine::BAD_REASONS_MAX;
use streamgauge_stream::combine::offset_counts::OffsetCounts;
use streamgauge_stream::merge::{MergeError, Outputs};

use super::{Run, Step, Tally, Watermarks};
use crate::adhoc::spill::{self, Spill};
use crate::dry_run::Unreadable;

/// Final rows are returned to the caller once they take this much memory.
const READY_BYTES_MAX: usize = 1 << 20;

const OF_SEVERAL_ROWS: &str = "a scalar subquery has more than one row; help: select an aggregate \
                               such as MAX, add ORDER BY with LIMIT 1, or compare by IN";

impl Run {
    /// Computes the remaining rows after the last record. To continue after any step other than
    /// [`Step::Done`], call it again.
    pub fn conclude(&mut self, now_ms: i64, is_stopped: &dyn Fn() -> bool) -> Result<Step, String> {
        while !self.has_ended || !self.merger.is_done() {
            let has_values = self.spill.as_ref().is_some_and(Spill::has_uncounted_values);
            let step = if !self.merger.is_done() {
                self.go_on(is_stopped)?
            } else if has_values && self.combiner.pending_bytes() > 0 {
                self.flush(now_ms, is_stopped)?
            } else if let Some(spill) = &mut self.spill
                && spill.count_values(&mut self.merger)?
            {
                spill.relieve(&mut self.merger, is_stopped)?;
                if is_stopped() {
                    return Ok(Step::Stopped);
                }
                None
            } else {
                for partition in std::mem::take(&mut self.ended) {
                    self.end(partition.source);
                }
                self.has_ended = true;
                self.flush(now_ms, is_stopped)?
            };
            // Ignore a limit that only the last portion exceeded, because the result is complete.
            if let Some(step) = step.filter(|_| self.is_interrupted || !self.merger.is_done()) {
                return Ok(step);
            }
        }
        Ok(match self.rows.read_spilled(self.ready_bytes_max())? {
            true => Step::HasRows,
            false => Step::Done,
        })
    }

    /// Flushes combine's output to merge, which must have finished its previous batch.
    pub fn flush(
        &mut self,
        now_ms: i64,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Option<Step>, String> {
        self.has_folded = false;
        // There is one internal partition, and so at most one batch.
        let Some(batch) = self.combiner.flush(now_ms).pop() else {
            return Ok(None);
        };
        let values = Vec::from_iter(batch.records.iter().map(|record| &record[..]));
        let offset = self.merger.next_offset();
        (self.merger).note_first_time(
            self.combiner
                .flushed_offset_counts(0)
                .and_then(OffsetCounts::first_time_ms),
        );
        let portion = self.merger.apply(offset, offset + 1, &values);
        match self.take(portion, is_stopped)? {
            None => self.go_on(is_stopped),
            step => Ok(step),
        }
    }

    /// Continues merge's current batch until it is done, or a step must be returned to the caller.
    pub fn go_on(&mut self, is_stopped: &dyn Fn() -> bool) -> Result<Option<Step>, String> {
        let mut step = None;
        while step.is_none() && !self.merger.is_done() {
            let portion = self.merger.go_on();
            step = self.take(portion, is_stopped)?;
        }
        Ok(step)
    }

    fn take(
        &mut self,
        portion: Result<Outputs, MergeError>,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Option<Step>, String> {
        match (portion, self.merger.run_error()) {
            (_, Some(error)) => return Err(format!("the query's temporary file: {error}")),
            (Ok(outputs), _) => self.add_outputs(outputs)?,
            (Err(MergeError::StateFull { .. }), _) => {
                self.is_interrupted = true;
                return Ok(Some(Step::MemoryFull));
            }
            (Err(error), _) => return Err(error.to_string()),
        }
        if self.rows.is_complete() {
            return Ok(Some(Step::Done));
        }
        let bytes_max = self.options.memory_bytes_max;
        if let Some(spill) = &mut self.spill
            && !(self.has_ended && self.merger.is_done())
        {
            spill.relieve(&mut self.merger, is_stopped)?;
            if self.rows.bytes() > bytes_max
                && self.rows.can_spill()
                && spill.has_room(self.rows.bytes())
            {
                self.rows.spill()?;
            }
        }
        let can_return = self.rows.is_streaming() && !self.is_finished;
        if self.rows.bytes() > bytes_max && !can_return
            || spill::is_full(&self.merger, bytes_max)
            || !self.has_memory()
        {
            self.is_interrupted = !self.merger.is_done();
            if let Some(reason) = self.spill.as_mut().and_then(Spill::take_shortage) {
                self.cut_reason.get_or_insert(reason);
            }
            return Ok(Some(Step::MemoryFull));
        }
        let has_rows = can_return && self.rows.bytes() > self.ready_bytes_max();
        Ok(is_stopped()
            .then_some(Step::Stopped)
            .or(has_rows.then_some(Step::HasRows)))
    }

    fn ready_bytes_max(&self) -> usize {
        READY_BYTES_MAX.min(self.options.memory_bytes_max)
    }

    fn add_outputs(&mut self, outputs: Outputs) -> Result<(), String> {
        self.results += outputs.results.len() as u64;
        count(&mut self.tally, &outputs);
        if let Some(reason) = self.merger.failures().fatal() {
            return Err(reason.to_owned());
        }
        let mut reasons = outputs.dead_letters.iter().map(|it| &it.letter.reason);
        match self.options.watermarks {
            Watermarks::Held if reasons.any(|it| it.contains(SEVERAL_ROWS)) => {
                return Err(OF_SEVERAL_ROWS.to_owned());
            }
            Watermarks::OfJob => {}
            _ => outputs.results.into_iter().for_each(|it| self.rows.add(it)),
        }
        Ok(())
    }
}

fn count(tally: &mut Tally, outputs: &Outputs) {
    tally.late += outputs.late.len() as u64;
    for dead in outputs.dead_letters.iter().filter(|it| it.is_from_merge) {
        let (reason, record) = (&dead.letter.reason, &dead.letter.record);
        let has_room =
            tally.unreadable.len() < BAD_REASONS_MAX || tally.unreadable.contains_key(&**reason);
        let reason = if has_room { &**reason } else { "other reasons" };
        let first = Unreadable {
            count: 0,
            source: record.source_partition,
            offset: record.offset,
        };
        tally
            .unreadable
            .entry(reason.to_owned())
            .or_insert(first)
            .count += 1;
    }
}
