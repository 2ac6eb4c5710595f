//! Forms the rounds of a stage that [aligns](streamgauge_physical_plan::tree::Stages::aligns) its
//! barriers.
//!
//! Combine gives each flush an id, and makes all tasks of stage 0 emit at the same watermarks. So
//! all senders send the same barriers. A round is *whole* if it consumes that barrier from every
//! sender.
//!
//! If combine fails during a flush, some senders have barriers that the others lack. These are
//! dropped: their rows are released, but belong to the next whole round, and the watermark does not
//! advance. Before a lookup, the rows are held too, since the rest of the flush may have had table
//! versions.

use std::collections::BTreeSet;

use super::{Inbox, Round, Sender};
use crate::operators::exchange::format::Barrier;

/// The identity of a barrier: its flush id, and its watermark unless it ends the flush.
type Name = (u64, Option<i64>);

fn name(barrier: &Barrier) -> Option<Name> {
    let watermark = (!barrier.ends_batch).then_some(barrier.watermark);
    Some((barrier.flush?, watermark))
}

impl Inbox {
    pub(super) fn next_aligned_round(&mut self) -> Option<Round> {
        let heads = Vec::from_iter(self.senders.values().filter_map(Sender::head));
        let first = name(heads.first()?);
        let is_whole = first.is_some()
            && heads.len() == self.senders.len()
            && heads.iter().all(|it| name(it) == first);
        match is_whole {
            true => self.whole_round(heads.first()?.flush),
            false => self.drop_barrier(self.sender_of_unshared()?),
        }
    }

    fn whole_round(&mut self, flush: Option<u64>) -> Option<Round> {
        let mut round = self.end_round(
            Barrier {
                flush,
                ..Barrier::START
            },
            |_| true,
        )?;
        round.barrier = Some(self.with_progress(round.barrier?)?);
        Some(round)
    }

    /// Finds a sender whose first barrier must be dropped, because the others will never send it.
    fn sender_of_unshared(&self) -> Option<i32> {
        let heads = self.senders.iter();
        let heads = Vec::from_iter(heads.filter_map(|(at, it)| Some((*at, it.head()?))));
        if let Some((at, _)) = heads.iter().find(|(_, head)| head.flush.is_none()) {
            return Some(*at);
        }
        if heads.len() < self.senders.len() {
            return None;
        }
        let (at, lowest) = heads.iter().min_by_key(|(_, head)| head.position)?;
        if heads.iter().any(|it| it.1.position > lowest.position) {
            return Some(*at);
        }
        let names = self
            .senders
            .values()
            .map(|sender| BTreeSet::from_iter(sender.segments.iter().filter_map(|it| name(&it.1))));
        let shared = names.reduce(|one, other| &one & &other)?;
        let is_shared = |head: &Barrier| name(head).is_some_and(|it| shared.contains(&it));
        // If two combiners' flushes arrived in different orders, all are shared; drop any one.
        let unshared = heads.iter().find(|(_, head)| !is_shared(head));
        (!shared.is_empty()).then(|| unshared.map_or(*at, |it| it.0))
    }

    /// Drops a sender's first barrier without advancing time. Its segment is released, or joins the
    /// next segment if the stage awaits table versions.
    fn drop_barrier(&mut self, sender: i32) -> Option<Round> {
        let sender = self.senders.get_mut(&sender)?;
        let (mut items, dropped) = sender.segments.pop_front()?;
        if self.awaits_versions {
            items.append(sender.first());
            *sender.first() = std::mem::take(&mut items);
        }
        let mut round = Barrier {
            first_time: dropped.first_time,
            ends_batch: dropped.ends_batch,
            ..Barrier::START
        };
        round.due.and_open = dropped.due.and_open;
        let mut round = self.with_progress(round)?;
        round.is_backlog |= dropped.is_backlog;
        Some(Round {
            segments: vec![items],
            barrier: Some(round),
        })
    }

    /// Fills in `round` with the progress that all senders had made at the last whole round.
    fn with_progress(&self, round: Barrier) -> Option<Barrier> {
        let passed = || self.senders.values().map(|it| &it.passed);
        Some(Barrier {
            position: passed().map(|it| it.position).min()?,
            watermark: passed().map(|it| it.watermark).min()?,
            is_backlog: passed().any(|it| it.is_backlog),
            is_idle: passed().all(|it| it.is_idle),
            ..round
        })
    }
}

impl Sender {
    fn head(&self) -> Option<&Barrier> {
        self.segments.front().map(|(_, barrier)| barrier)
    }
}
