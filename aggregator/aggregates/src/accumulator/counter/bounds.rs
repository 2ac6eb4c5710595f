//! The highest finite `le` that a Prometheus histogram has had since its last reset.
//!
//! A window may have no sample of that bucket's series. The bucket's observations would then be
//! attributed to a lower bound, so the pieces (such as panes) before the window are searched too.

use std::collections::BTreeMap;
use std::ops::Bound;

use streamgauge_common::value::Value;

use super::series::Reading;
use crate::accumulator::histogram::Sample;

/// A backward search for the highest finite `le`, from a window to the `+Inf` series' last reset.
#[derive(Debug, Clone)]
pub(super) struct LastBound {
    pub le: Option<f64>,
    /// The earliest reading of the `+Inf` series so far. `None` after the reset was found.
    earliest: Option<Reading>,
    /// Only samples with an event time in this range are considered.
    times: std::ops::Range<i64>,
}

impl LastBound {
    /// `first` is the window's first reading of the `+Inf` series.
    pub fn new(first: &Reading, horizon_ms: i64) -> LastBound {
        let time = first.position.event_time;
        LastBound {
            le: None,
            earliest: Some(first.clone()),
            times: time.saturating_sub(horizon_ms)..time,
        }
    }

    pub fn is_final(&self) -> bool {
        self.earliest.is_none()
    }

    /// Continues the search with the next earlier piece. `own` yields that piece's readings of the
    /// `+Inf` series `name`, the latest first.
    pub fn look<'p, S>(
        &mut self,
        name: &[u8],
        own: impl Iterator<Item = &'p Reading> + Clone,
        piece: &BTreeMap<Box<[u8]>, S>,
        last_of: fn(&S) -> Option<&Reading>,
    ) {
        let Some(earliest) = self.earliest.take() else {
            return;
        };
        let reset = before_reset(&earliest, own.clone());
        if reset.is_none() {
            self.earliest = Some(own.last().cloned().unwrap_or(earliest));
        }
        let counts = |last: &Reading| {
            self.times.contains(&last.position.event_time) && Some(scraped(last)) > reset
        };
        let buckets = finite_buckets(name, piece);
        let buckets = buckets.filter(|(_, _, series)| last_of(series).is_some_and(counts));
        self.le = buckets.map(|it| it.1).chain(self.le).reduce(f64::max);
    }
}

/// True for the name of a `+Inf` series.
pub(super) fn is_infinite(name: &[u8]) -> bool {
    name.ends_with(&f64::INFINITY.to_le_bytes())
}

/// The time of the last scrape before the latest reset, if there is a reset. `earlier` yields the
/// readings before `last`, the latest first.
pub(super) fn before_reset<'p>(
    last: &Reading,
    earlier: impl Iterator<Item = &'p Reading>,
) -> Option<i64> {
    let mut next = last;
    for reading in earlier {
        if reading.precedes_reset(Some(next)) {
            return Some(scraped(reading));
        }
        next = reading;
    }
    None
}

/// The name, `le` and state of each finite bucket of the histogram whose `+Inf` series is `name`.
pub(super) fn finite_buckets<'p, S>(
    name: &'p [u8],
    piece: &'p BTreeMap<Box<[u8]>, S>,
) -> impl Iterator<Item = (&'p [u8], f64, &'p S)> {
    let histogram = name.split_last_chunk::<8>().map_or(name, |it| it.0);
    let later = piece.range::<[u8], _>((Bound::Included(histogram), Bound::Unbounded));
    let own = later.take_while(move |(name, _)| name.starts_with(histogram));
    own.filter_map(move |(name, series)| {
        let le = f64::from_le_bytes(name.strip_prefix(histogram)?.try_into().ok()?);
        le.is_finite().then_some((&**name, le, series))
    })
}

/// The timestamp that the sender gave a sample, or else its event time.
pub(super) fn scraped(reading: &Reading) -> i64 {
    let time = match &reading.value {
        Value::Bytes(bytes) => Sample::time_of(bytes),
        _ => None,
    };
    time.unwrap_or(reading.position.event_time)
}
