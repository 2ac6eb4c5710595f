//! The event times whose results may differ from their query, each with the cause.

use serde::{Deserialize, Serialize};

use crate::types::codec::{CodecError, Reader, put_signed, put_unsigned};
use crate::types::timestamp::timestamp_text;

/// Beyond this number, the nearest two ranges of a cause are joined.
const RANGES_MAX: usize = 64;
/// Ranges are cut to the years 0 to 9999, which every reader can show.
const TIMES: std::ops::Range<i64> = -62_167_219_200_000..253_402_300_799_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Loss {
    /// Records, updates or deletions have arrived after their windows were final.
    Late,
    Unreadable,
    /// Records were gone before the job read them.
    Missed,
    /// A reset has not replaced all results of the earlier versions.
    Reset,
    /// State, such as a counter's previous reading, links the window to one that lacks records.
    /// Or the window was open to missed records, whose event times are unknown.
    Indirect,
}

impl Loss {
    /// The causes that a batch can carry, in the order of their numbers.
    const ALL: [Loss; 4] = [Loss::Late, Loss::Unreadable, Loss::Missed, Loss::Reset];

    fn text(self) -> &'static str {
        match self {
            Loss::Late => "lack late records",
            Loss::Unreadable => "lack unreadable records",
            Loss::Missed => "lack records that were deleted unread",
            Loss::Reset => "may include those from before a reset",
            Loss::Indirect => "may depend on lost records",
        }
    }
}

/// The times `from..to`, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostRange {
    pub cause: Loss,
    pub from: i64,
    pub to: i64,
}

/// Ranges in the order of their causes and times. Those of one cause do not touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incomplete(Vec<LostRange>);

impl Incomplete {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> &[LostRange] {
        &self.0
    }

    pub fn add(&mut self, cause: Loss, from: i64, to: i64) {
        let (mut from, mut to) = (from.max(TIMES.start), to.min(TIMES.end));
        if from >= to {
            return;
        }
        let first = self
            .0
            .partition_point(|it| (it.cause, it.to) < (cause, from));
        let end = self
            .0
            .partition_point(|it| (it.cause, it.from) <= (cause, to));
        for touched in self.0.drain(first..end.max(first)) {
            (from, to) = (from.min(touched.from), to.max(touched.to));
        }
        self.0.insert(first, LostRange { cause, from, to });
        if self.0.len() > RANGES_MAX {
            let pairs = self.0.iter().zip(self.0.iter().skip(1));
            let gaps = pairs.filter(|(one, next)| one.cause == next.cause);
            if let Some((one, next)) = gaps.min_by_key(|(one, next)| next.from.abs_diff(one.to)) {
                self.add(one.cause, one.from, next.to);
            }
        }
    }

    pub fn add_instant(&mut self, cause: Loss, time: i64) {
        self.add(cause, time, time.saturating_add(1));
    }

    pub fn add_all(&mut self, other: &Incomplete) {
        for range in &other.0 {
            self.add(range.cause, range.from, range.to);
        }
    }

    /// The parts that lie in `from..to`.
    #[must_use]
    pub fn within(&self, from: i64, to: i64) -> Incomplete {
        self.map(|range| (range.from.max(from), range.to.min(to)))
    }

    pub(crate) fn map(&self, bounds: impl Fn(&LostRange) -> (i64, i64)) -> Incomplete {
        let mut mapped = Incomplete::default();
        for range in &self.0 {
            let (from, to) = bounds(range);
            mapped.add(range.cause, from, to);
        }
        mapped
    }

    /// The warning for a reader of the topic's results; `None` if there is no range.
    pub fn warning(&self, topic: &str) -> Option<String> {
        let causes = self.0.chunk_by(|one, next| one.cause == next.cause);
        let parts = Vec::from_iter(causes.filter_map(|ranges| {
            let (first, last) = (ranges.first()?, ranges.last()?);
            let (from, to) = (timestamp_text(first.from), timestamp_text(last.to));
            Some(format!("some from {from} to {to} {}", first.cause.text()))
        }));
        (!parts.is_empty()).then(|| {
            format!(
                "the results of topic '{topic}' are incomplete: {}; see: streamgauge job describe \
                 {topic}",
                parts.join(", and ")
            )
        })
    }

    /// Encoding: count, each: cause u8 | from signed | to signed.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.0.len() as u64);
        for range in &self.0 {
            out.push(range.cause as u8);
            put_signed(out, range.from);
            put_signed(out, range.to);
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Incomplete, CodecError> {
        let mut decoded = Incomplete::default();
        for _ in 0..reader.count()? {
            let number = reader.byte()?;
            let cause = Loss::ALL.get(usize::from(number));
            let cause = *cause.ok_or_else(|| reader.unknown(number.into()))?;
            decoded.add(cause, reader.signed()?, reader.signed()?);
        }
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn every_lost_time_stays_marked_and_few_losses_mark_no_other(
            losses in prop::collection::vec((0..4_usize, 0..900_i64, 0..4_i64), 0..120),
        ) {
            let mut marked = Incomplete::default();
            let mut times = std::collections::BTreeSet::new();
            for &(cause, from, length) in &losses {
                marked.add(Loss::ALL[cause], from, from + length);
                times.extend((from..from + length).map(|time| (Loss::ALL[cause], time)));
            }
            let all = marked.0.iter().flat_map(|it| (it.from..it.to).map(|time| (it.cause, time)));
            let all = Vec::from_iter(all);
            prop_assert!(marked.0.len() <= RANGES_MAX && all.is_sorted());
            prop_assert!(times.iter().all(|it| all.binary_search(it).is_ok()));
            prop_assert!(losses.len() > RANGES_MAX || all.len() == times.len());
            let mut bytes = Vec::new();
            marked.encode(&mut bytes);
            prop_assert_eq!(Incomplete::decode(&mut Reader::new("test", &bytes)), Ok(marked));
        }
    }
}
