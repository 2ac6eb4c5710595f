//! Passes fetched batches to combine, in [chunks](crate::adhoc::ahead).

use streamgauge_protocol::batch::ReadError;

use super::{Run, Step, Watermarks};
use crate::adhoc::ahead::{Piece, sources_of};

impl Run {
    /// Loads the next chunk into `self.chunk`. Returns a step if the caller must act first.
    pub fn read(
        &mut self,
        now_ms: i64,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Option<Step>, String> {
        if self.ahead.is_empty()
            && let Some(partition) = self.scan.take_ended()
        {
            // Leave the last partition to `conclude`, because ending it emits all remaining rows.
            if self.options.watermarks != Watermarks::Following && !self.scan.partitions.is_empty()
            {
                self.end(partition.scan.source);
            }
            self.ended.push(partition.scan);
            return Ok(None);
        }
        let opened = self.open_pieces(now_ms);
        (self.ahead).begin(&self.combiner, || self.rows.top_n_filter(), now_ms);
        match (self.ahead.take()?, opened) {
            // Process the chunk despite a memory shortage, since its pieces may hold that memory.
            (Some(chunk), Ok(_) | Err(ReadError::Memory(_))) => self.chunk = chunk,
            (_, Err(error)) => return self.fail_to_read(error),
            (None, Ok(true)) => {}
            (None, Ok(false)) => return self.pause(now_ms, is_stopped).map(Some),
        }
        Ok(None)
    }

    /// Fills as many chunks as there is room for. Returns false if no batch was ready.
    fn open_pieces(&mut self, now_ms: i64) -> Result<bool, ReadError> {
        let mut has_read = false;
        while self.ahead.has_room() || self.ahead.is_empty() && !has_read {
            let ready = self.scan.ready();
            let next = match self.options.watermarks {
                Watermarks::OfJob => self.combiner.pick(&ready),
                _ => self.scan.oldest(&ready),
            };
            let Some(source) = next else { break };
            has_read = true;
            let Some(records) = self.scan.next_piece(source)? else {
                self.scan.pop(source);
                continue;
            };
            let is_full = self.ahead.push(Piece {
                source,
                batch: self.scan.batch(source).cloned().unwrap_or_default(),
                records,
                from_offset: self.combiner.next_offset(source).unwrap_or(0),
                columns: None,
                outcomes: None,
            });
            if is_full {
                (self.ahead).begin(&self.combiner, || self.rows.top_n_filter(), now_ms);
            }
        }
        Ok(has_read)
    }

    fn fail_to_read(&mut self, error: ReadError) -> Result<Option<Step>, String> {
        if let ReadError::Memory(shortage) = &error {
            // Record the shortage, so that the caller can distinguish it from an invalid query.
            self.memory.shortage = Some(*shortage);
        }
        match error {
            ReadError::Memory(shortage) if shortage.is_temporary() => {
                self.memory.lacks(shortage);
                Ok(Some(Step::MemoryFull))
            }
            error => Err(error.to_string()),
        }
    }

    /// Passes the current chunk to combine, and flushes if combine cannot accept all of it.
    pub fn combine(
        &mut self,
        now_ms: i64,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Option<Step>, String> {
        let may_add = !self.has_folded && !self.combiner.is_full();
        if let Some(pre_aggregate) = self.chunk.pre_aggregate.take_if(|_| may_add) {
            // No record is late, so the pre-aggregate is valid at the current watermarks too.
            let start = self
                .combiner
                .pre_aggregate_start(&sources_of(&self.chunk.pieces));
            let is_taken = self
                .combiner
                .add_pre_aggregate(&start, pre_aggregate, now_ms);
            if is_taken.map_err(|error| error.to_string())? {
                self.chunk.pieces.clear();
            }
        }
        while let (None, Some(piece)) = (&self.chunk.pre_aggregate, self.chunk.pieces.front()) {
            let held_bytes = self.memory.bytes() + self.scan.reserved_bytes();
            let source = piece.source;
            let _copies = match self
                .plan
                .reserve_for_copies(source, &piece.records, held_bytes)
            {
                Ok(reservation) => reservation,
                Err(shortage) => return self.fail_to_read(shortage.into()),
            };
            self.has_folded = true;
            let is_complete = self.ahead.fold(piece, &mut self.combiner, now_ms);
            if is_complete.map_err(|error| error.to_string())? {
                self.chunk.pieces.pop_front();
            } else if let Some(id) = self.combiner.missing_schema() {
                let batch = piece.batch.clone();
                return Ok(Some(Step::NeedsSchema { id, source, batch }));
            } else {
                break;
            }
        }
        // Flush top-N candidates at once, because they tighten the cutoff for the next chunks.
        let has_candidates = self.ahead.is_prefiltered && self.combiner.pending_bytes() > 0;
        if self.chunk.pieces.is_empty() && !has_candidates {
            return Ok(None);
        }
        let step = self.flush(now_ms, is_stopped)?;
        Ok(step.or(self.rows.come_early().then_some(Step::HasRows)))
    }
}
