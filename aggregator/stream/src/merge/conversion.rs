//! In-place job changes: between two batches, all state moves from the old operator to a new one, a
//! portion at a time.

use std::sync::Arc;

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::plan::Plan;

use super::Merger;
use super::spill::Export;
use super::steps::Step;
use crate::operators::operator::Due;
use crate::operators::tree::{Converter, Times, TreeOperator};

/// The number of bytes of state converted in one portion.
const PORTION_BYTES: Knob<usize> = Knob {
    production: 1 << 20,
    test: 64,
};

/// A state conversion in progress, with the old state that remains to be converted.
#[derive(Debug)]
pub struct Conversion {
    old: Export,
    converter: Converter,
}

impl Merger {
    /// The plan that the current state belongs to.
    pub fn plan(&self) -> &Arc<Plan> {
        &self.job
    }

    /// Switches to a plan that can take over the state. No snapshot may be in progress, and
    /// [`Merger::go_on`] must be called next. This changes the outputs, so a replay must call it at
    /// the same log position, with the same `now_ms`.
    pub fn change_plan(&mut self, plan: Arc<Plan>, now_ms: i64) {
        assert!(self.is_done(), "the batch before has outputs left");
        if plan.state_text() == self.job.state_text() {
            return;
        }
        let (Some(old), Some(new)) = (self.job.tree.as_ref(), plan.tree.as_ref()) else {
            return;
        };
        let before = TreeOperator::new(old, &self.job, self.internal_partition);
        let after = TreeOperator::new(new, &plan, self.internal_partition);
        if plan.max_ahead_ms < self.job.max_ahead_ms {
            self.forget_times_after(now_ms.saturating_add(plan.max_ahead_ms));
        }
        let watermarks = self
            .sources
            .values()
            .map(|offset_range| offset_range.state.watermark);
        let latest = match watermarks.fold(self.watermark, i64::max) {
            WATERMARK_MIN => now_ms,
            watermark => watermark.saturating_add(plan.max_out_of_orderness_ms + 1),
        };
        let duplicates_to = self.operator.duplicates_to().map_or(i64::MIN, |it| *it);
        let times = Times {
            late_at: plan.late_at(self.watermark),
            latest,
            // Cap the time, so that one record from the far future cannot keep all keys alive.
            duplicates_to: duplicates_to.min(latest.max(now_ms)),
        };
        let converter = Converter::new(&before, &after, times);
        let due = Due {
            over_at: WATERMARK_MIN,
            and_open: converter.has_new_columns() && matches!(plan.emission, Emission::Every(_)),
        };
        let old = self.replace_operator(Box::new(after));
        if let Some((exchange, stages)) = self.exchange.as_mut().zip(plan.stages.as_ref()) {
            exchange.change_stages(stages);
        }
        self.job = plan;
        // Do not interrupt the conversion: it keeps the same keys, but each may take more bytes.
        self.lift_ceiling();
        let conversion = Box::new(Conversion { old, converter });
        self.steps.push_back(Step::Convert(conversion));
        // Only the last stage emits here. A stage that sends to another emits only at a barrier.
        let layout = self.job.layout();
        if layout.is_none_or(|it| it.writers().contains(&self.internal_partition)) {
            self.steps.push_back(Step::Report(due));
        }
    }

    /// Resets the watermarks that are after `time_ms`. An aggregate without a TTL accepts times
    /// from any future, and such a watermark would expire all keys under the new plan.
    fn forget_times_after(&mut self, time_ms: i64) {
        let offset_ranges = self.sources.values_mut().map(|it| &mut it.state.watermark);
        for watermark in offset_ranges.chain([&mut self.watermark, &mut self.reported_to]) {
            if *watermark > time_ms {
                *watermark = WATERMARK_MIN;
            }
        }
    }
}

impl Merger {
    /// Converts the next portion of the state. Returns true once the conversion is complete.
    pub(crate) fn convert(&mut self, conversion: &mut Conversion) -> Result<bool, CodecError> {
        let items = conversion.old.next(PORTION_BYTES.get());
        let (mut reader, mut converted) = (Reader::new("items", &items), Vec::new());
        while !reader.is_empty() {
            converted.clear();
            (conversion.converter).convert(reader.bytes()?, &mut converted)?;
            if !converted.is_empty() {
                self.operator.restore(&converted)?;
            }
        }
        if items.is_empty() {
            if let Some(item) = conversion.converter.last_item() {
                self.operator.restore(&item)?;
            }
            self.operator.set_watermark(self.watermark);
            self.operator.finish_restore();
        }
        Ok(items.is_empty())
    }
}
