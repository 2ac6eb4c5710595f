//! Folds a record that has several rows: the elements of a list, or lines.
//!
//! A record's rows are never split across flushes, so offset ranges still count them exactly once.
//! Each row is individually counted and classified as late or unreadable.

use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::bounds::SPLIT_BYTES_MAX;
use streamgauge_formats::decode::reading::{Reading, Split};
use streamgauge_physical_plan::plan::Scratch;
use streamgauge_protocol::batch::RecordRef;

use super::Fold;
use crate::combine::Combiner;

const TOO_LARGE: &str = "the rows of the record are larger than 32 MiB together, so the remaining \
                         ones were skipped; send fewer rows per record";

impl Combiner {
    /// Splits a record into rows and folds each. Returns false, doing nothing, if it is a single
    /// row.
    #[inline(never)]
    pub(super) fn add_if_split<'a>(
        &mut self,
        fold: &mut Fold,
        record: &RecordRef<'a>,
        scratch: &mut Scratch<'a>,
        group: &mut Vec<u8>,
    ) -> bool {
        let (split, keys) = fold.job.split_with_keys(fold.source_partition, record);
        let reading = match split {
            Split::Whole => return false,
            Split::Unread(reading) => reading,
            Split::Rows(values) if values.places.is_empty() => Reading::Skipped,
            // A pre-aggregator leaves over the whole record, since it cannot leave over single
            // rows.
            Split::Rows(_) if self.leaves_over(record, fold.state.watermark, fold.skew_ms) => {
                self.counters.records_in += 1;
                return true;
            }
            Split::Rows(values) => {
                let mut own = std::mem::take(scratch).reuse();
                own.begin_batch(&values.bytes);
                // Freeze the watermark, so that a record's unsorted rows cannot make each other
                // late.
                let others = std::mem::replace(&mut fold.others, WATERMARK_MIN);
                let mut bytes = 0;
                self.begin_rows();
                for (at, value) in values.iter().enumerate() {
                    let row = RecordRef {
                        key: keys.get(at).map_or(record.key, Option::as_deref),
                        value: Some(value),
                        ..*record
                    };
                    group.clear();
                    own.set_element(at);
                    let reading = self.read(fold, &row, &mut own, group);
                    bytes += group.len() + fold.job.argument_bytes(&own);
                    if bytes > SPLIT_BYTES_MAX {
                        let reason = TOO_LARGE.into();
                        self.add_reading(fold, record, Reading::Bad { reason }, &own, group);
                        break;
                    }
                    self.add_reading(fold, &row, reading, &own, group);
                    if self.missing_schema.is_some() {
                        // No row was folded: only the key's schema can be missing, and the first
                        // row needs it.
                        break;
                    }
                }
                self.end_rows();
                fold.others = others;
                if fold.is_active {
                    self.watermark = self.watermark.max(fold.state.watermark.min(others));
                }
                *scratch = own.reuse();
                return true;
            }
        };
        self.add_reading(fold, record, reading, scratch, group);
        true
    }
}
