//! Detects a job that drops its source's current results as late, because its watermark is in the
//! future.
//!
//! Late results alone prove nothing, since a reset of the upstream job writes old windows again.
//! But such a replay advances event time faster than the wall clock, whereas current results keep
//! pace with it.

use streamgauge_common::blindness::Cause;
use streamgauge_physical_plan::plan::Plan;

use super::Blindness;

/// By how much the delay of late results may vary while they keep pace with the clock.
const JITTER_MS: u64 = 15_000;

/// A sample of a job's clock, watermark and late results.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub wall_ms: i64,
    pub watermark_ms: i64,
    /// The number of late results so far, and the event time of the latest.
    pub late: u64,
    pub late_time_ms: i64,
}

#[derive(Debug, Default)]
pub(super) struct WatermarkAhead {
    /// The first and the last sample of a streak of late results with the same delay and watermark.
    run: Option<(Reading, Reading)>,
    is_blind: bool,
}

impl WatermarkAhead {
    /// Adds a sample. If the job is blind, returns the number of consecutive results that it
    /// dropped.
    pub fn note(&mut self, now: Reading) -> Option<u64> {
        // Reset if the watermark has advanced, since the job has then accepted a newer result.
        if self
            .run
            .is_some_and(|(first, _)| now.watermark_ms > first.watermark_ms)
        {
            *self = WatermarkAhead::default();
        }
        if !self.is_blind && now.watermark_ms <= now.wall_ms {
            self.run = None;
            return None;
        }
        let (first, last) = self.run.get_or_insert((now, now));
        if now.late > last.late {
            *last = now;
            let by_clock = now.wall_ms.saturating_sub(first.wall_ms);
            let by_events = now.late_time_ms.saturating_sub(first.late_time_ms);
            if by_clock.abs_diff(by_events) <= JITTER_MS {
                let dropped = now.late.saturating_sub(first.late) + 1;
                self.is_blind |=
                    Cause::FutureWatermark.is_reached(dropped, by_clock.min(by_events));
            } else if !self.is_blind {
                *first = now;
            }
        }
        let dropped = last.late.saturating_sub(first.late) + 1;
        self.is_blind.then_some(dropped)
    }
}

/// Describes the blindness caused by a watermark in the future, with its remedy.
pub(super) fn blindness(plan: &Plan, dropped: u64) -> Blindness {
    let topic = &plan.topic;
    let remedy = match plan.rules {
        Some(_) => format!("delete topic '{topic}' and apply it again with from.start: latest"),
        None => format!("run: streamgauge job reset {topic} --from latest"),
    };
    let text = format!(
        "the last {dropped} results of '{}' are late, because earlier ones moved the watermark \
         into the future (wait until the clock reaches it, or {remedy})",
        plan.source.topic
    );
    Blindness::of_all(0, dropped, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The `step`th late result. They come every ten seconds, and are `apart_ms` in event time.
    fn late(step: i64, apart_ms: i64, watermark_ms: i64) -> Reading {
        Reading {
            wall_ms: step * 10_000,
            watermark_ms,
            late: step as u64,
            late_time_ms: step * apart_ms - 5_000,
        }
    }

    #[test]
    fn current_results_that_are_late_make_a_job_blind_until_its_watermark_advances() {
        let mut job = WatermarkAhead::default();
        let verdicts = [1, 2, 3].map(|step| job.note(late(step, 10_000, 600_000)));
        assert_eq!(verdicts, [None, None, Some(3)]);
        assert!(job.note(late(61, 10_000, 600_000)).is_some());
        assert_eq!(job.note(late(62, 10_000, 610_000)), None);
    }

    #[test]
    fn a_replay_or_a_watermark_in_the_past_makes_no_job_blind() {
        for (apart_ms, watermark_ms) in [(60_000, 9_000_000), (0, 9_000_000), (10_000, 0)] {
            let mut job = WatermarkAhead::default();
            for step in 1..50 {
                assert_eq!(job.note(late(step, apart_ms, watermark_ms)), None);
            }
        }
    }
}
