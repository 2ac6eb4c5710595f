//! Adds a row to a packed group, or reports it for the last time, without unpacking the group.
//!
//! With millions of groups, nearly every record is a separate row, and nearly every group holds
//! only a few numbers in one open tumbling window. The packed states of these groups share a
//! prefix, which is computed once for all rows of a batch.

use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::partial::RowBytes;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{Prefix, Reader};

use super::encoding::StateWriter;
use super::group::{GroupWindows, Shared};

#[derive(Debug, Default)]
pub(super) struct Shortcut {
    /// The pane and the `late_at` for which `head` was computed.
    made_for: Option<(Window, i64)>,
    head: Option<Head>,
    /// The encoded head, followed by the aggregates of the group that was processed last.
    state: Vec<u8>,
    row: Aggregates,
}

/// The part of an abridged state before its aggregates: a window, a time and a flag.
#[derive(Debug, Clone, Copy)]
struct Head {
    window: Prefix,
    time: i64,
    bytes: usize,
}

impl Shortcut {
    /// Prepares the head for this pane. Returns true if [`Self::add`] may be tried with its rows.
    #[inline]
    pub fn serves<G: GroupWindows>(
        &mut self,
        rules: &Shared<G::Assigner>,
        pane: Window,
        late_at: i64,
    ) -> bool {
        if self.made_for != Some((pane, late_at)) {
            self.made_for = Some((pane, late_at));
            self.head = G::abridged_time(rules, pane, late_at).and_then(|time| {
                self.state.clear();
                let mut writer = StateWriter::pack(&rules.layout, Some(pane), &mut self.state);
                let window = Prefix::new(writer.out())?;
                writer.time(time);
                writer.abridges(true);
                Some(Head {
                    window,
                    time,
                    bytes: self.state.len(),
                })
            });
        }
        self.head.is_some()
    }

    /// Adds a row to the packed state `before`, or to a new group, and returns the new packed
    /// state. `None` if the group must be unpacked instead.
    #[inline]
    pub fn add<A>(
        &mut self,
        rules: &Shared<A>,
        row: &RowBytes<'_>,
        before: Option<&[u8]>,
    ) -> Option<&[u8]> {
        let head = self.head.as_ref()?;
        self.row.decode_from(&rules.layout, row.accumulators).ok()?;
        self.state.truncate(head.bytes);
        let before = match before {
            None => None,
            Some(before) => {
                let (time, reader) = self.behind_head(before, row.pane)?;
                Some((time <= head.time).then_some(reader)?)
            }
        };
        self.row.pack_with(before, &mut self.state)?;
        Some(&self.state)
    }

    /// Unpacks a group's aggregates, if its state holds only `window` and that is not yet reported.
    #[inline]
    pub fn only_aggregates<G: GroupWindows>(
        &mut self,
        rules: &Shared<G::Assigner>,
        window: Window,
        state: &[u8],
    ) -> Option<&mut Aggregates> {
        if !self.serves::<G>(rules, window, i64::MIN) {
            return None;
        }
        let (_, mut reader) = self.behind_head(state, window)?;
        self.row.unpack_from(&rules.layout, &mut reader).ok()?;
        Some(&mut self.row)
    }

    /// Returns a state's time and a reader of its aggregates, if it is abridged and has the head's
    /// window.
    #[inline(always)]
    fn behind_head<'s>(&self, state: &'s [u8], window: Window) -> Option<(i64, Reader<'s>)> {
        let mut reader = Reader::new("packed group", state);
        if !reader.skip(&self.head.as_ref()?.window) {
            return None;
        }
        let time = reader.signed().ok()?.wrapping_add(window.start());
        reader.bool().ok()?.then_some((time, reader))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use streamgauge_aggregates::accumulator::row::{Place, RowLayout};
    use streamgauge_aggregates::accumulator::{Accumulator, AggregateFunction, encode_all};
    use streamgauge_aggregates::partial::RowTime;
    use streamgauge_aggregates::window::WindowAssigner;
    use streamgauge_common::value::Value;

    use super::*;
    use crate::operators::window::panes::{PaneRules, PanesOfGroup};
    use crate::tests::values::any_value;

    proptest! {
        #![proptest_config(test_scale::cases(2000))]

        #[test]
        fn the_shortcut_gives_the_state_that_unpacking_does(
            rows in prop::collection::vec(
                (10..23i64, 0..19i64, prop_oneof![any_value(), (0..500i64).prop_map(Value::Int)]),
                1..6,
            ),
        ) {
            let functions = [AggregateFunction::Sum, AggregateFunction::Max];
            let windows = WindowAssigner::tumbling(10, 0).unwrap();
            let rules = Shared { times: None, losses: None, read_from: None,
                assigner: PaneRules::new(windows.clone(), None, &functions),
                layout: RowLayout::new(&functions, &[Place::Summary(0); 2]),
            };
            let (mut shortcut, mut group) = (Shortcut::default(), PanesOfGroup::new());
            let mut before = None;
            for (time, late_at, value) in rows {
                let (mut each, mut bytes) = (functions.map(Accumulator::new), Vec::new());
                each.iter_mut().for_each(|accumulator| accumulator.add(&value));
                encode_all(&each, &mut bytes);
                let (pane, time) = (windows.pane_at(time).unwrap().span, RowTime::First);
                let row = RowBytes { time, order: 0, pane, group: b"", accumulators: &bytes };
                let aggregates = Aggregates::decode(&rules.layout, &bytes).unwrap();
                group.add(&rules, pane, aggregates, late_at);
                let mut expected = Vec::new();
                group.save(&mut StateWriter::pack(&rules.layout, group.next(), &mut expected));

                prop_assert!(!shortcut.serves::<PanesOfGroup>(&rules, pane, pane.end() - 1));
                prop_assert!(shortcut.serves::<PanesOfGroup>(&rules, pane, late_at));
                match shortcut.add(&rules, &row, before.as_deref()) {
                    Some(state) => prop_assert_eq!(state, &expected),
                    None => prop_assert!(before.is_some() || !matches!(value, Value::Int(_))),
                }
                before = Some(expected);
            }
        }
    }
}
