//! Bypasses pre-aggregation, sending one row per record, while groups rarely repeat within a flush.
//!
//! Pre-aggregation saves nothing in that case. It is tried again after a number of records.

use streamgauge_aggregates::accumulator::summary::Summary;
use streamgauge_aggregates::partial::RowTime;
use streamgauge_formats::decode::cell::Cell;
use streamgauge_physical_plan::plan::Readings;

use super::Fold;
use crate::combine::Combiner;

impl Combiner {
    /// During a bypass, encodes one row per record and removes it from `records`. Records whose
    /// values do not fit summaries stay there.
    #[inline(never)]
    pub(super) fn bypass(
        &mut self,
        fold: &mut Fold,
        readings: &Readings<'_>,
        records: &mut Vec<(u32, u32)>,
        group: &mut Vec<u8>,
    ) {
        if self.bypass_left == 0 || !readings.arguments.own.is_empty() {
            return;
        }
        self.bypass_left = self.bypass_left.saturating_sub(records.len());
        let arguments = &readings.arguments.summarised;
        let mut summaries = vec![Summary::EMPTY; arguments.len()];
        let mut last_panes = vec![None; self.internals.len()];
        records.retain(|(at, _)| {
            let at = *at as usize;
            let all_fit = summaries.iter_mut().zip(arguments).all(|(summary, cells)| {
                let of_cell = match cells[at].number() {
                    Some((number, scale)) => Some(Summary::of(number, scale)),
                    None => (cells[at] == Cell::NULL).then_some(Summary::EMPTY),
                };
                of_cell.map(|of_cell| *summary = of_cell).is_some()
            });
            let Some(pane) = fold.pane_at(readings.times[at]).filter(|_| all_fit) else {
                return true;
            };
            readings.encode_group(at, group);
            let partition = self.partition_of_group(fold, group) as usize;
            let internal = &mut self.internals[partition];
            let encode = |out: &mut Vec<u8>| {
                out.extend(self.pending.tag());
                self.pending.layout().encode(1, &summaries, &[], &[], out)
            };
            let span = self.pending.sent_span(&pane, readings.times[at]);
            internal
                .builder
                .add_row(RowTime::First, 0, span, group, encode);
            if last_panes[partition].replace(pane.span) != Some(pane.span) {
                match self.pending.tag() {
                    None => internal.open_panes.add(pane),
                    Some(_) => internal.open_panes.have_changed = true,
                }
                internal.has_data = true;
            }
            self.pending.note_bypassed(&pane, group);
            self.counters.rows_out += 1;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use crate::combine::lanes::records_to_bypass;

    #[test]
    fn only_many_rows_of_about_one_record_each_begin_a_bypass() {
        assert_eq!(records_to_bypass(8_000, 9_000), 256_000);
        assert_eq!(records_to_bypass(8_000, 9_001), 0);
        assert_eq!(records_to_bypass(7_999, 7_999), 0);
    }
}
