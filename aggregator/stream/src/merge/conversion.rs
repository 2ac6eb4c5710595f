//! A change in place: between two batches, all state goes from the
//! old operator into a new one, in portions.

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

/// The size of the items that a portion converts.
const PORTION_BYTES: Knob<usize> = Knob {
    production: 1 << 20,
    test: 64,
};

/// The rest of a conversion.
#[derive(Debug)]
pub struct Conversion {
    old: Export,
    converter: Converter,
}

impl Merger {
    /// The plan of the present state.
    pub fn plan(&self) -> &Arc<Plan> {
        &self.job
    }

    /// Goes on under a plan that can continue the state. No
    /// snapshot may be under way, and [`Merger::go_on`] is next. This changes the outputs, so a
    /// replay must call it at the same place, with the same `now_ms`.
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
            // A record from the far future must not keep all keys.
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
        // The limits count the same keys afterwards, but perhaps more bytes for each.
        self.lift_ceiling();
        let conversion = Box::new(Conversion { old, converter });
        self.steps.push_back(Step::Convert(conversion));
        // A stage that sends to another reports only at a barrier.
        let layout = self.job.layout();
        if layout.is_none_or(|it| it.writers().contains(&self.internal_partition)) {
            self.steps.push_back(Step::Report(due));
        }
    }

    /// A total without a TTL takes records from any future. Their watermark would expire all keys.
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
    /// Converts one portion. Returns false if there is more.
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
