//! Folds only the records that may qualify for an ad hoc top-N, and just counts the others.

use streamgauge_formats::decode::columns::{Columns, Outcome};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::observed::Sample;

use crate::combine::{CombineError, Combiner};

impl Combiner {
    /// Like [`Combiner::add_columns`], with an outcome for each record. Only undecided records are
    /// read and advance the watermark. Returns false if the combiner had to stop before the end.
    pub fn add_candidates(
        &mut self,
        source: i32,
        columns: &Columns,
        places: &[usize],
        outcomes: &[Outcome],
        now_ms: i64,
    ) -> Result<bool, CombineError> {
        let mut fold =
            (self.begin_fold(source, now_ms)).ok_or(CombineError::NotAssigned(source))?;
        if let Some((_, records)) = columns.batches.last() {
            self.sample(&fold, records, now_ms);
        }
        let (input, partition) = split_source(source);
        let mut block = columns.block("", partition, places, 0..outcomes.len());
        block.outcomes.copy_from_slice(outcomes);
        self.counters.observed.leave_unclear(input, &mut block);
        let sample_at = |at| Sample::of(source, &columns.cursor()(at));
        (self.counters.observed.exemplars).classify_block(input, &block, sample_at);
        let mut scratch = std::mem::take(&mut self.scratch).reuse();
        let (mut record_at, mut event) = (columns.cursor(), Vec::new());
        let mut at = columns.positions(fold.next_offset..i64::MAX).start;
        while at < outcomes.len() && !self.is_full() {
            let rest = &block.outcomes[at..];
            let decided = rest
                .iter()
                .take_while(|it| **it != Outcome::Undecided)
                .count();
            let filtered = rest[..decided]
                .iter()
                .filter(|it| **it == Outcome::Filtered);
            self.counters.filtered += filtered.count() as u64;
            self.counters.records_in += decided as u64;
            (self.counters.observed).note_columns(input, &block.fields, at..at + decided);
            if decided == 0 {
                event.clear();
                self.add_record(&mut fold, &record_at(at), &mut scratch, &mut event);
                if self.missing_schema.is_some() {
                    break;
                }
            }
            at += decided.max(1);
            fold.next_offset = block.heads[at - 1].offset + 1;
        }
        self.scratch = scratch.reuse();
        self.end_fold(&fold, now_ms);
        Ok(at == outcomes.len())
    }
}
