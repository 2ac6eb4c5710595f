//! Replays batches that the first release wrote, using that release's rules.
//!
//! That release may have written outputs of a batch already, and the runtime skips them by their
//! sequence numbers. So a replay must give exactly the same outputs. Two rules have changed since:
//!
//! - While all source partitions were idle, the watermark stayed where it was.
//! - A late candidate did not advance the watermark. Windows closed only at the end of a batch.

use streamgauge_aggregates::partial::{
    LateCandidate, Partial, PartialHeader, decode_header, legacy,
};
use streamgauge_aggregates::watermark::least_active;
use streamgauge_common::codec::CodecError;

use crate::merge::budget::Amount;
use crate::merge::steps::Step;
use crate::merge::{DeadLetterRecord, LateRecord, MergeError, Merger, Outputs};
use crate::state::size::StateSize;

/// True if these are the records of a batch that the first release wrote.
pub(super) fn is_batch(values: &[&[u8]]) -> bool {
    values.first().is_some_and(|first| legacy::is_header(first))
}

impl Merger {
    /// [`Merger::apply`] for a batch of the first release. It ignores the state size limit: that
    /// release had its own limit, and such batches are no longer written.
    pub(super) fn apply_legacy(
        &mut self,
        base_offset: i64,
        end_offset: i64,
        values: &[&[u8]],
    ) -> Result<Outputs, MergeError> {
        let internal_partition = self.internal_partition;
        let corrupt = |error| MergeError::Corrupt {
            internal_partition,
            offset: base_offset,
            error,
        };
        let (header, partials) = decode_batch(values).map_err(corrupt)?;
        let mut outputs = Outputs {
            refused: self.refusal(&header),
            ..Outputs::default()
        };
        self.next_offset = end_offset;
        if outputs.refused.is_some() {
            self.counters.batches_refused += 1;
            return Ok(outputs);
        }
        self.take_ranges(&header);
        let others = self.least_of_other_combiners(header.combiner_id);
        for partial in partials {
            self.add_legacy(partial, others, &mut outputs)
                .map_err(corrupt)?;
        }
        let have_reported = self.sources.len() as i64 >= i64::from(self.source_partition_count);
        let least = least_active(self.sources.values().map(|offset_range| offset_range.state));
        self.steps
            .extend(least.filter(|_| have_reported).map(Step::Advance));
        self.counters.batches += 1;
        self.begin_steps(StateSize::default(), Amount::default());
        self.take_steps(&mut outputs)?;
        Ok(outputs)
    }

    /// Applies one partial of a legacy batch. `others` is the watermark of other combiners'
    /// sources.
    fn add_legacy(
        &mut self,
        partial: Partial<'_>,
        others: i64,
        outputs: &mut Outputs,
    ) -> Result<(), CodecError> {
        match partial {
            Partial::Rows(rows) => rows.iter().try_for_each(|row| {
                self.counters.rows += 1;
                self.add_rows(&[row?])
            }),
            Partial::LateCandidate(candidate) => {
                self.add_legacy_candidate(candidate, others, outputs)
            }
            Partial::DeadLetter(letter) => {
                outputs.dead_letters.push(DeadLetterRecord {
                    letter,
                    is_from_merge: false,
                    sequence: self.counters.dead_letters,
                });
                self.counters.dead_letters += 1;
                Ok(())
            }
            Partial::Events(_) | Partial::OutOfOrderEvent(_) => Err(CodecError::Invalid {
                what: "partial batch",
                detail: "events in a batch of a level that has none".to_owned(),
            }),
        }
    }

    fn add_legacy_candidate(
        &mut self,
        candidate: LateCandidate<'_>,
        others: i64,
        outputs: &mut Outputs,
    ) -> Result<(), CodecError> {
        let watermark = self.watermark.max(candidate.classified_at.min(others));
        let window = candidate.row.pane;
        if !window.is_closed_at(watermark) {
            return self.add_rows(&[candidate.row]);
        }
        outputs.late.push(LateRecord {
            record: candidate.record,
            event_time: candidate.event_time,
            window,
            watermark,
            sequence: self.counters.late,
        });
        self.counters.late += 1;
        Ok(())
    }
}

fn decode_batch<'a>(values: &[&'a [u8]]) -> Result<(PartialHeader, Vec<Partial<'a>>), CodecError> {
    let truncated = CodecError::Truncated {
        what: "partial batch",
    };
    let (first, rest) = values.split_first().ok_or(truncated.clone())?;
    let header = decode_header(first)?;
    if header.records as usize != rest.len() {
        return Err(truncated);
    }
    let partials = rest.iter().map(|value| legacy::decode_partial(value));
    Ok((header, partials.collect::<Result<_, _>>()?))
}

#[cfg(test)]
mod tests {
    use streamgauge_aggregates::accumulator::{Accumulator, encode_all};
    use streamgauge_aggregates::partial::{OffsetRange, put_range, put_window};
    use streamgauge_aggregates::window::Window;
    use streamgauge_common::codec::{put_bytes, put_signed, put_unsigned, put_written};

    use crate::merge::MergerConfig;
    use crate::merge::*;
    use crate::tests::text_job::{FUNCTIONS, TextJob, group_bytes};

    /// A header with an offset range for each of two sources: its watermark, and whether it is
    /// idle.
    fn header(from_offset: i64, sources: [(i64, bool); 2], records: u64) -> Vec<u8> {
        let mut out = vec![2];
        for number in [1, 2, i64::MAX] {
            put_signed(&mut out, number);
        }
        put_unsigned(&mut out, records);
        put_unsigned(&mut out, 2);
        for (source_partition, (watermark, idle)) in (0..).zip(sources) {
            let offset_range = OffsetRange {
                source_partition,
                leader_epoch: 0,
                from_offset,
                to_offset: from_offset + 1,
                watermark,
                idle,
                initial: from_offset == 0,
            };
            put_range(&mut out, &offset_range);
        }
        out
    }

    fn with_row(mut out: Vec<u8>, start: i64, group: &str) -> Vec<u8> {
        put_window(&mut out, Window::new(start, start + 10).unwrap());
        put_bytes(&mut out, &group_bytes(group));
        put_written(&mut out, |out| {
            encode_all(&FUNCTIONS.map(Accumulator::new), out)
        });
        out
    }

    fn candidate(classified_at: i64, start: i64) -> Vec<u8> {
        let mut out = vec![2];
        put_signed(&mut out, classified_at);
        put_signed(&mut out, start);
        // The source record has no key, value or headers.
        [with_row(out, start, "late"), vec![0; 6]].concat()
    }

    fn merger() -> Merger {
        Merger::new(TextJob::new(10, 0).plan(), 0, 2, MergerConfig::default())
    }

    fn apply(merger: &mut Merger, records: &[Vec<u8>]) -> Outputs {
        let values: Vec<&[u8]> = records.iter().map(Vec::as_slice).collect();
        let offset = merger.next_offset();
        merger.apply(offset, offset + 1, &values).unwrap()
    }

    #[test]
    fn the_watermark_stays_while_all_sources_are_idle() {
        let mut merger = merger();
        let rows = with_row(with_row(vec![1], 0, "b"), 0, "a");
        apply(
            &mut merger,
            &[header(0, [(5, false), (50, false)], 1), rows],
        );
        let outputs = apply(&mut merger, &[header(1, [(5, true), (50, true)], 0)]);
        assert_eq!((outputs.results.len(), merger.watermark()), (0, 5));
        let outputs = apply(&mut merger, &[header(2, [(9, false), (50, true)], 0)]);
        let [first, second] = &outputs.results[..] else {
            panic!("{outputs:?}");
        };
        assert!(first.key < second.key);
        let replayed = apply(&mut merger, &[header(2, [(9, false), (50, true)], 0)]);
        assert!(replayed.refused.is_some());
    }

    #[test]
    fn a_late_candidate_closes_no_window() {
        let mut merger = merger();
        let records = [
            header(0, [(5, false), (50, false)], 3),
            with_row(vec![1], 10, "a"),
            candidate(30, 10),
            candidate(30, 30),
        ];
        let outputs = apply(&mut merger, &records);
        assert_eq!((outputs.results.len(), merger.watermark()), (0, 5));
        let late: Vec<_> = outputs.late.iter().map(|late| late.event_time).collect();
        assert_eq!((late, merger.state_size().groups), (vec![10], 2));
    }
}
