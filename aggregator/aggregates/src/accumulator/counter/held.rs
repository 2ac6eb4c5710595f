//! `time_weighted_avg(x)` and `locf(x)`: a reading is carried forward until its group's next one.
//!
//! Both store their readings as a counter with one series, and [`super::LastReadings`] finds the
//! reading in effect at a window's start. A reading expires after `horizon_ms`, so a result does
//! not depend on when its group's state is dropped.

use streamgauge_common::value::Value;

use super::series::Reading;
use super::{Counter, Times};
use crate::accumulator::AggregateFunction;
use crate::window::Window;

/// The window that is being emitted, and the last reading before it (`origin`).
#[derive(Debug, Clone)]
pub(super) struct Held {
    window: Window,
    horizon_ms: i64,
    origin: Option<Reading>,
    /// True once the search for `origin` is over, because no earlier piece can contain it.
    pub is_final: bool,
}

impl Held {
    pub fn new(window: Window, horizon_ms: i64) -> Held {
        Held {
            window,
            horizon_ms,
            origin: None,
            is_final: false,
        }
    }

    /// Looks for `origin` in the next earlier piece, given its time range and its last reading.
    pub fn look(&mut self, times: Option<Times>, last: Option<&Reading>) {
        if self.is_final {
            return;
        }
        let from = self.window.start().saturating_sub(self.horizon_ms);
        let holds = |it: &&Reading| (from + 1..self.window.start()).contains(&time_of(it));
        self.origin = last.filter(holds).cloned();
        // `times` is `None` if the piece exceeded the limit on readings, which ends the search.
        self.is_final = last.is_some() || times.is_none_or(|it| it.last <= from);
    }
}

fn time_of(reading: &Reading) -> i64 {
    reading.position.event_time
}

impl Counter {
    /// The result of `locf` or `time_weighted_avg`.
    pub(super) fn held_result(&self) -> Value<'static> {
        let held = self.held.as_deref();
        let own = self.series.values().flat_map(|it| &it.readings);
        let mut readings = held
            .and_then(|it| it.origin.as_ref())
            .into_iter()
            .chain(own);
        let result = match self.function {
            _ if self.has_overflowed => None,
            AggregateFunction::Locf => readings.next_back().map(|it| it.value.clone()),
            _ => average(readings, held).map(Value::Double),
        };
        result.unwrap_or(Value::Null)
    }
}

/// The time-weighted average over the window, or without one, from the first reading to the last.
fn average<'r>(readings: impl Iterator<Item = &'r Reading>, held: Option<&Held>) -> Option<f64> {
    let (mut readings, mut area, mut total_ms) = (readings.peekable(), 0.0, 0_i64);
    while let Some(reading) = readings.next() {
        let (time, next) = (time_of(reading), readings.peek().map(|it| time_of(it)));
        let (from, until) = match held {
            Some(held) => {
                let until = next.unwrap_or(held.window.end());
                let expiry = time.saturating_add(held.horizon_ms);
                (time.max(held.window.start()), until.min(expiry))
            }
            None => (time, next.unwrap_or(time)),
        };
        let length_ms = until.saturating_sub(from).max(0);
        area += reading.value.to_f64()? * length_ms as f64;
        total_ms = total_ms.saturating_add(length_ms);
    }
    (total_ms > 0).then(|| area / total_ms as f64)
}
