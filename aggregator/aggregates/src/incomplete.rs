//! The event time ranges whose results may be incomplete, each with the cause and size of the loss.
//!
//! A range stores the loss counts of its worst window. They remain an upper bound for each of its
//! windows when ranges are split or joined, and when a downstream job adds windows up.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_common::message::with_help;
use streamgauge_common::share::Share;
use streamgauge_common::timestamp::timestamp_text;

/// The maximum number of ranges. Beyond it, neighbouring ranges with the same cause are joined.
const RANGES_MAX: usize = 64;
/// Ranges are clamped to the years 0 to 9999, which every client can display.
const TIMES: std::ops::Range<i64> = -62_167_219_200_000..253_402_300_799_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    /// Records, updates or deletions have arrived after their windows were final.
    Late,
    Unreadable,
    /// Records were deleted before the job read them.
    Missed,
    /// The window depends, through state such as a counter's previous reading, on one that lacks
    /// records. Or missed records, whose event times are unknown, may have belonged to it. Earlier
    /// releases stored `reset` for results that may stem from a former job version.
    #[serde(alias = "reset")]
    Indirect,
}

impl Loss {
    /// The causes that a batch can carry, indexed by their encoded number.
    const ALL: [Loss; 4] = [Loss::Late, Loss::Unreadable, Loss::Missed, Loss::Indirect];

    fn text(self, size: Option<Share>) -> String {
        let records = match self {
            Loss::Late => "late records",
            Loss::Unreadable => "unreadable records",
            Loss::Missed => "records that were deleted unread",
            Loss::Indirect => return "may depend on lost records".to_owned(),
        };
        match size {
            Some(size) => format!("lack {records} (up to {size} of a window)"),
            None => format!("lack {records} (share unknown)"),
        }
    }
}

/// A loss that affects the event times `from..to`, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LostRange {
    pub cause: Loss,
    pub from: i64,
    pub to: i64,
    /// The counts of the worst window; `None` if they are unknown. Earlier releases ignore this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Share>,
}

impl LostRange {
    fn is_minor(&self) -> bool {
        self.size.is_some_and(Share::is_minor)
    }

    /// The cost of joining this range with `next`: the extra time that charts would shade as a
    /// major loss, and the extra time that would be marked at all.
    fn cost_of_joining(&self, next: &LostRange) -> (u64, u64) {
        let gap = next.from.abs_diff(self.to);
        let shaded = match (self.is_minor(), next.is_minor()) {
            (true, true) => 0,
            (true, false) => next.from.abs_diff(self.from),
            (false, true) => next.to.abs_diff(self.to),
            (false, false) => gap,
        };
        (shaded, gap)
    }
}

/// How the sizes of a new and an existing range with the same cause combine where they overlap.
#[derive(Clone, Copy, Debug)]
pub enum Overlap {
    /// Both may count the same records, so the worse size is kept.
    Worst,
    /// The two ranges count different records, so their sizes add up.
    Sum,
    /// The new range is a later count of the same records, so its size replaces the old one.
    Replace,
}

impl Overlap {
    fn size(self, known: Option<Share>, new: Option<Share>) -> Option<Share> {
        match self {
            Overlap::Worst => Some(known?.worse(new?)),
            Overlap::Sum => Some(known?.plus(new?)),
            Overlap::Replace => new,
        }
    }
}

/// Loss ranges, sorted by cause and then by time. Ranges with the same cause do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<LostRange>")]
pub struct Incomplete(Vec<LostRange>);

impl From<Vec<LostRange>> for Incomplete {
    fn from(ranges: Vec<LostRange>) -> Incomplete {
        let mut sorted = Incomplete::default();
        sorted.add_all(&Incomplete(ranges));
        sorted
    }
}

impl Incomplete {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> &[LostRange] {
        &self.0
    }

    /// Adds a loss of unknown size.
    pub fn add(&mut self, cause: Loss, from: i64, to: i64) {
        let size = None;
        self.insert(
            LostRange {
                cause,
                from,
                to,
                size,
            },
            Overlap::Worst,
        );
    }

    pub fn overlay(&mut self, other: &Incomplete, overlap: Overlap) {
        other.0.iter().for_each(|it| self.insert(*it, overlap));
    }

    pub fn drop_minor(&mut self) {
        self.0.retain(|it| !it.is_minor());
    }

    /// The `before_ms` before and the `after_ms` after each range, as indirect losses of its size.
    #[must_use]
    pub fn around(&self, before_ms: i64, after_ms: i64) -> Incomplete {
        let (mut around, cause) = (Incomplete::default(), Loss::Indirect);
        for it in &self.0 {
            let before = (it.from.saturating_sub(before_ms), it.from);
            for (from, to) in [before, (it.to, it.to.saturating_add(after_ms))] {
                around.insert(
                    LostRange {
                        cause,
                        from,
                        to,
                        ..*it
                    },
                    Overlap::Worst,
                );
            }
        }
        around
    }

    /// True if a major loss here, which charts shade, overlaps a minor one of its cause in `later`.
    pub fn overstates(&self, later: &Incomplete) -> bool {
        self.0.iter().filter(|it| !it.is_minor()).any(|major| {
            let mut minor = later.0.iter().filter(|it| it.is_minor());
            minor.any(|it| it.cause == major.cause && it.from < major.to && major.from < it.to)
        })
    }

    pub fn insert(&mut self, mut new: LostRange, overlap: Overlap) {
        (new.from, new.to) = (new.from.max(TIMES.start), new.to.min(TIMES.end));
        if new.from >= new.to {
            return;
        }
        let first = self
            .0
            .partition_point(|it| (it.cause, it.to) < (new.cause, new.from));
        let end = self
            .0
            .partition_point(|it| (it.cause, it.from) <= (new.cause, new.to));
        let mut pieces: SmallVec<LostRange, 4> = SmallVec::new();
        let mut push = |from: i64, to: i64, size| match pieces.last_mut() {
            _ if from >= to => {}
            Some(last) if last.size == size => last.to = to,
            _ => pieces.push(LostRange {
                from,
                to,
                size,
                ..new
            }),
        };
        let mut done_to = new.from;
        for known in self.0.drain(first..end.max(first)) {
            push(known.from, new.from, known.size);
            push(done_to, known.from, new.size);
            done_to = known.to.min(new.to);
            push(
                known.from.max(new.from),
                done_to,
                overlap.size(known.size, new.size),
            );
            push(new.to, known.to, known.size);
        }
        push(done_to, new.to, new.size);
        self.0.splice(first..first, pieces);
        while self.0.len() > RANGES_MAX && self.join_cheapest().is_some() {}
    }

    fn join_cheapest(&mut self) -> Option<()> {
        let pairs = self.0.iter().zip(self.0.iter().skip(1)).enumerate();
        let pairs = pairs.filter(|(_, (one, next))| one.cause == next.cause);
        let (at, _) = pairs.min_by_key(|(_, (one, next))| one.cost_of_joining(next))?;
        let next = self.0.remove(at + 1);
        let one = self.0.get_mut(at)?;
        (one.to, one.size) = (next.to, Overlap::Worst.size(one.size, next.size));
        Some(())
    }

    pub fn add_instant(&mut self, cause: Loss, time: i64) {
        self.add(cause, time, time.saturating_add(1));
    }

    pub fn add_all(&mut self, other: &Incomplete) {
        self.overlay(other, Overlap::Worst);
    }

    /// The ranges clipped to `from..to`.
    #[must_use]
    pub fn within(&self, from: i64, to: i64) -> Incomplete {
        self.map(|range| (range.from.max(from), range.to.min(to)))
    }

    pub fn map(&self, bounds: impl Fn(&LostRange) -> (i64, i64)) -> Incomplete {
        let mut mapped = Incomplete::default();
        for range in &self.0 {
            let (from, to) = bounds(range);
            mapped.insert(LostRange { from, to, ..*range }, Overlap::Worst);
        }
        mapped
    }

    /// The warning for a reader of the topic's results; `None` if there is no range.
    pub fn warning(&self, topic: &str) -> Option<String> {
        let causes = self.0.chunk_by(|one, next| one.cause == next.cause);
        let is_direct = |it: &LostRange| it.cause != Loss::Indirect;
        let parts = Vec::from_iter(causes.filter_map(|ranges| {
            // Ignore minor losses if there is a major one, so that they do not widen its period.
            let is_minor = ranges.iter().all(LostRange::is_minor);
            let ranges = || ranges.iter().filter(|it| it.is_minor() == is_minor);
            let (first, last) = (ranges().next()?, ranges().next_back()?);
            if is_minor && !is_direct(first) && self.0.iter().any(is_direct) {
                return None;
            }
            let size = ranges().fold(first.size, |size, it| Overlap::Worst.size(size, it.size));
            let (to, loss) = (timestamp_text(last.to), first.cause.text(size));
            // A range whose start is unknown begins at 0.
            Some(match first.from {
                ..=0 => format!("some before {to} {loss}"),
                from if last.to >= TIMES.end => {
                    format!("some from {} on {loss}", timestamp_text(from))
                }
                from => format!("some from {} to {to} {loss}", timestamp_text(from)),
            })
        }));
        let (parts, is_minor) = (parts.join(", and "), self.0.iter().all(LostRange::is_minor));
        (!parts.is_empty()).then(|| match is_minor {
            true => format!("the results of topic '{topic}' are nearly complete: {parts}"),
            false => with_help(
                format!("the results of topic '{topic}' are incomplete: {parts}"),
                format!("run `streamgauge job describe {topic}`"),
            ),
        })
    }

    /// Encoding, without the sizes: count, each: cause u8 | from signed | to signed.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.0.len() as u64);
        for range in &self.0 {
            out.push(range.cause as u8);
            put_signed(out, range.from);
            put_signed(out, range.to);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Incomplete, CodecError> {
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

    #[test]
    fn a_range_without_a_known_start_names_only_its_end() {
        let mut marks = Incomplete::default();
        marks.add(Loss::Indirect, 0, 1_767_268_800_000);
        let warning = marks.warning("t").unwrap();
        assert!(warning.contains(": some before 2026-01-01T12:00:00.000Z may "));
    }

    #[test]
    fn a_stored_mark_of_a_reset_becomes_an_indirect_one() {
        let stored = r#"[{"cause":"reset","from":5,"to":9},{"cause":"indirect","from":1,"to":6}]"#;
        let mut expected = Incomplete::default();
        expected.add(Loss::Indirect, 1, 9);
        assert_eq!(
            serde_json::from_str::<Incomplete>(stored).unwrap(),
            expected
        );
    }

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

        #[test]
        fn no_size_is_understated_and_few_losses_have_exact_ones(
            losses in prop::collection::vec((0..400_i64, 1..9_i64, 0..15_u64), 0..120),
        ) {
            let (mut marked, mut model) = (Incomplete::default(), [Some(0); 410]);
            for &(from, length, lost) in &losses {
                marked.insert(late(from, from + length, lost), Overlap::Sum);
                for sum in &mut model[from as usize..(from + length) as usize] {
                    *sum = sum.filter(|_| lost > 0).map(|it| it + lost);
                }
            }
            prop_assert!(marked.0.len() <= RANGES_MAX);
            for (time, expected) in (0..).zip(model) {
                let found = marked.within(time, time + 1).0.pop();
                let found = found.map_or(Some(0), |it| Some(it.size?.lost));
                prop_assert!(found.unwrap_or(u64::MAX) >= expected.unwrap_or(u64::MAX));
                prop_assert!(2 * losses.len() > RANGES_MAX || found == expected);
            }
        }
    }

    /// So many of 1,000 records, or an unknown share for 0.
    fn late(from: i64, to: i64, lost: u64) -> LostRange {
        let (cause, size) = (Loss::Late, Share::new(lost, 1_000));
        LostRange {
            cause,
            from,
            to,
            size,
        }
    }

    #[test]
    fn a_major_loss_keeps_its_window_among_any_number_of_minor_ones() {
        let mut marked = Incomplete::default();
        for minute in (0..2_000).filter(|it| it % 3 > 0) {
            let lost = if minute == 61 {
                250
            } else {
                1 + minute as u64 % 3
            };
            marked.insert(
                late(minute * 60_000, (minute + 1) * 60_000, lost),
                Overlap::Sum,
            );
        }
        let warning = marked.warning("t").unwrap();
        let major = "incomplete: some from 1970-01-01T01:01:00.000Z to 1970-01-01T01:02:00.000Z \
                     lack late records (up to 25 % of a window)";
        assert!(warning.contains(major), "{warning}");
        let note = marked.within(0, 3_600_000).warning("t").unwrap();
        assert!(
            note.contains("nearly complete") && note.ends_with("0.3 % of a window)"),
            "{note}"
        );
    }
}
