//! The closed panes of a job with a floor, as values of [`Blocks`].
//!
//! A value has the aggregates of the pane that ends at the block's time, the result count of the
//! window that ends then, or both. A group's later values overwrite the fields that they contain.
//!
//! ```text
//! value   results * 8 + flags (1 has aggregates, 2 has results, 4 is shown) unsigned | aggregates
//! ```

use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::codec::{Reader, put_unsigned};

use crate::operators::operator::Reported;
use crate::operators::window::group::Archive;
use crate::state::blocks::Blocks;
use crate::state::store::AnyStore;

#[derive(Debug)]
pub(super) struct ClosedPanes {
    pub blocks: Blocks,
    /// See [`streamgauge_physical_plan::plan::Plan::keeps_latest_only`].
    keeps_latest_only: bool,
    windows: WindowAssigner,
    layout: RowLayout,
    /// How much longer panes are kept for counters, which look back before a revisable window.
    look_back_ms: i64,
}

/// The state of a group at the end of one pane.
#[derive(Debug, Default)]
pub struct Entry {
    pub aggregates: Option<Aggregates>,
    pub reported: Option<Reported>,
}

impl ClosedPanes {
    pub fn new(
        windows: WindowAssigner,
        layout: RowLayout,
        look_back_ms: i64,
        keeps_latest_only: bool,
    ) -> ClosedPanes {
        ClosedPanes {
            blocks: Blocks::default(),
            keeps_latest_only,
            windows,
            layout,
            look_back_ms,
        }
    }

    pub fn get(&self, end: i64, group: &[u8]) -> Entry {
        let mut entry = Entry::default();
        (self.blocks).read(end, group, |value| entry.apply(value, &self.layout));
        entry
    }

    /// Changes an entry, and drops the earlier versions of it.
    pub fn update<T>(&mut self, end: i64, group: &[u8], change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entry = Entry::default();
        self.blocks.take(end, group, |value| {
            entry.apply(value, &self.layout);
            true
        });
        let outcome = change(&mut entry);
        self.append(end, group, entry.aggregates.as_ref(), entry.reported);
        outcome
    }

    /// True if the group has a visible result for a later window. Requires `keeps_latest_only`.
    pub fn has_later_result(&self, end: i64, group: &[u8]) -> bool {
        self.blocks.latest_result(group) >= Some(end)
    }

    /// A lower bound on the end times of the stored panes.
    pub fn first_end(&self) -> i64 {
        let kept_ms = self.windows.reach_ms().saturating_add(self.look_back_ms);
        (self.blocks.store.expiry()).map_or(i64::MAX, |expiry| expiry.saturating_sub(kept_ms))
    }
}

impl Archive for ClosedPanes {
    const KEEPS: bool = true;

    #[inline]
    fn append(
        &mut self,
        end: i64,
        group: &[u8],
        aggregates: Option<&Aggregates>,
        reported: Option<Reported>,
    ) {
        let of_results = reported.map_or(0, |it| {
            u64::from(it.results) << 3 | u64::from(it.is_shown) << 2 | 2
        });
        let expiry = || {
            let last = (self.windows.pane_at(end - 1)).map_or(end, |it| it.last.end());
            (last - 1).saturating_add(self.look_back_ms)
        };
        self.blocks.append((end, expiry), group, |value| {
            put_unsigned(value, of_results | u64::from(aggregates.is_some()));
            aggregates
                .iter()
                .for_each(|it| it.encode(&self.layout, value));
        });
        if self.keeps_latest_only && reported.is_some_and(|it| it.is_shown) {
            self.blocks.note_result(group, end - 1);
        }
    }
}

impl Entry {
    fn apply(&mut self, value: &[u8], layout: &RowLayout) {
        const WHY: &str = "the job has written the entry, and its checksum was right";
        let mut reader = Reader::new("closed pane", value);
        let flags = reader.unsigned().expect(WHY);
        if flags & 2 != 0 {
            self.reported = Some(Reported {
                results: (flags >> 3) as u32,
                is_shown: flags & 4 != 0,
            });
        }
        if flags & 1 != 0 {
            let rest = &value[value.len() - reader.remaining()..];
            self.aggregates = Some(Aggregates::decode(layout, rest).expect(WHY));
        }
    }
}
