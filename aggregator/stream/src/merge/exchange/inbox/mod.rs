//! The receiving side of an exchange: deduplicates items, and aligns the senders by their barriers.
//!
//! A sender's items up to its next barrier are a *segment*. A *round* releases the first segment of
//! each sender, and consumes the barriers of the lowest rank. So a row is processed at the
//! watermark at which its sender produced it, and before the watermark that the sender reached with
//! it.
//!
//! A flush without records does not change the rank, so each sender's barrier would end a round of
//! its own. Repeated barriers are therefore dropped, or each stage would multiply them by its
//! senders.

mod aligned;

use std::collections::{BTreeMap, VecDeque};

use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::tree::Stages;

use crate::operators::exchange::format::{Barrier, Item, Record, items};

/// Once the senders' first segments total this size, they are released without alignment.
const EARLY_BYTES: Knob<usize> = Knob {
    production: 1 << 20,
    test: 300,
};
/// Replaces `EARLY_BYTES` in a stage that needs whole rounds: to restore the order of the results
/// that it gathers, or to apply a table's versions before the rows that look them up.
const GATHERED_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub(super) struct Inbox {
    senders: BTreeMap<i32, Sender>,
    /// The other tasks of the same stage. Their items need no barrier alignment.
    peers: BTreeMap<i32, Sender>,
    early_bytes: usize,
    /// True if only barriers that all senders have sent are passed. See [`Stages::aligns`].
    pub aligns: bool,
    /// True if a round's table versions must be applied before its rows. See
    /// [`Stages::awaits_versions`].
    awaits_versions: bool,
    /// The next expected item number of each sender whose last record left a gap. Not in snapshots.
    gaps: BTreeMap<i32, u64>,
}

#[derive(Debug)]
struct Sender {
    /// The sequence number of the next expected item.
    next: u64,
    /// The last barrier consumed. Its `due.over_at` is the maximum of all barriers at its position.
    passed: Barrier,
    segments: VecDeque<(Vec<u8>, Barrier)>,
    /// The encoded items received since the last barrier.
    open: Vec<u8>,
}

pub struct Round {
    /// The encoded items of each sender.
    pub segments: Vec<Vec<u8>>,
    /// The barrier that ends the round; `None` if the items are released early because of their
    /// size.
    pub barrier: Option<Barrier>,
}

impl Inbox {
    pub fn new(stages: &Stages, receiver: i32) -> Inbox {
        let layout = &stages.layout;
        let feeds = |it: &i32| stages.feeds(layout.stage_of(*it), layout.stage_of(receiver));
        let sender = || Sender {
            next: 0,
            passed: Barrier::START,
            segments: VecDeque::new(),
            open: Vec::new(),
        };
        let peers = stages.peers(receiver);
        let gathers = stages.gather.is_some() && layout.writers().contains(&receiver);
        let awaits_versions = stages.awaits_versions(layout.stage_of(receiver));
        Inbox {
            peers: peers.map(|it| (it, sender())).collect(),
            senders: (0..receiver)
                .filter(feeds)
                .map(|it| (it, sender()))
                .collect(),
            early_bytes: match gathers || awaits_versions {
                true => GATHERED_BYTES_MAX,
                false => EARLY_BYTES.get(),
            },
            aligns: stages.aligns(layout.stage_of(receiver)),
            awaits_versions,
            gaps: BTreeMap::new(),
        }
    }

    /// Queues a record's items, skipping duplicates. Returns false, and ignores the record, if
    /// earlier items are missing.
    pub fn add(&mut self, record: &Record<'_>) -> Result<bool, CodecError> {
        let peer = self.peers.get_mut(&record.sender);
        let Some(sender) = self.senders.get_mut(&record.sender).or(peer) else {
            let detail = format!("partition {} does not feed this one", record.sender);
            return Err(Reader::new("exchange record", &[]).invalid(detail));
        };
        let Some(known) = sender.next.checked_sub(record.first) else {
            self.gaps.insert(record.sender, sender.next);
            return Ok(false);
        };
        self.gaps.remove(&record.sender);
        for (at, item) in (0..).zip(items(record.items)) {
            let item = item?;
            if at < known {
                continue;
            }
            sender.next += 1;
            if Item::is_barrier(item)
                && let Item::Barrier(barrier) = Item::decode(item)?
            {
                if self.aligns || !sender.is_repeated_by(&barrier) {
                    let segment = (std::mem::take(&mut sender.open), barrier);
                    sender.segments.push_back(segment);
                }
            } else {
                put_bytes(&mut sender.open, item);
            }
        }
        Ok(true)
    }

    pub fn is_peer(&self, sender: i32) -> bool {
        self.peers.contains_key(&sender)
    }

    /// Takes the items queued by peers as a round that ends with `barrier`; `None` if there are
    /// none.
    pub fn round_of_peers(&mut self, barrier: Barrier) -> Option<Round> {
        let open = self
            .peers
            .values_mut()
            .map(|it| std::mem::take(&mut it.open));
        let segments = Vec::from_iter(open.filter(|items| !items.is_empty()));
        (!segments.is_empty()).then_some(Round {
            segments,
            barrier: Some(barrier),
        })
    }

    pub fn next_round(&mut self) -> Option<Round> {
        if self.aligns {
            return self.next_aligned_round().or_else(|| self.early_round());
        }
        let heads = self.senders.values().filter_map(|it| it.segments.front());
        let rank = heads.map(|(_, barrier)| barrier.rank()).min();
        // Wait until all senders have reached that rank, by a queued barrier or the last one
        // passed.
        let has_reached = |rank: &_| self.senders.values().all(|it| it.reach().rank() >= *rank);
        let Some(rank) = rank.filter(has_reached) else {
            return self.early_round();
        };
        let reaches = || self.senders.values().map(Sender::reach);
        let round = Barrier {
            position: rank.0,
            watermark: reaches().map(|it| it.watermark).min()?,
            is_backlog: reaches().any(|it| it.is_backlog),
            is_idle: reaches().all(|it| it.is_idle),
            ..Barrier::START
        };
        self.end_round(round, |barrier| barrier.rank() == rank)
    }

    /// Releases the first segment of each sender, and consumes the barriers for which `is_passed`
    /// holds. Their requests are merged into `round`, which becomes the round's barrier.
    fn end_round(
        &mut self,
        mut round: Barrier,
        is_passed: impl Fn(&Barrier) -> bool,
    ) -> Option<Round> {
        let (mut segments, mut is_by_clock) = (Vec::new(), false);
        for sender in self.senders.values_mut() {
            let Some((items, barrier)) = sender.segments.front_mut() else {
                continue;
            };
            segments.push(std::mem::take(items));
            round.first_time = round.first_time.min(barrier.first_time);
            barrier.first_time = i64::MAX;
            if is_passed(barrier) {
                round.due.and_open |= barrier.due.and_open;
                round.ends_batch |= barrier.ends_batch;
                is_by_clock |= barrier.due.over_at > WATERMARK_MIN;
                sender.pass_barrier();
            }
        }
        if is_by_clock {
            let times = self.senders.values().map(|it| it.passed.due.over_at);
            round.due.over_at = times.min()?;
        }
        Some(Round {
            segments,
            barrier: Some(round),
        })
    }

    /// Releases the senders' first segments without a barrier, if they total at least
    /// `early_bytes`.
    fn early_round(&mut self) -> Option<Round> {
        let firsts = self.senders.values_mut().map(|it| it.first().len());
        (firsts.sum::<usize>() >= self.early_bytes).then(|| {
            let firsts = self.senders.values_mut().map(Sender::release_early);
            Round {
                segments: firsts.collect(),
                barrier: None,
            }
        })
    }

    /// The watermark after all queued items, and later records up to each sender's `ahead`
    /// watermark.
    pub fn watermark_after(&self, ahead: impl Fn(i32) -> Option<i64>) -> i64 {
        let watermarks = self.senders.iter().map(|(at, sender)| {
            let last = sender.segments.back().map_or(&sender.passed, |it| &it.1);
            last.watermark.max(ahead(*at).unwrap_or(WATERMARK_MIN))
        });
        watermarks.min().unwrap_or(WATERMARK_MIN)
    }

    pub fn gap(&self) -> Option<(i32, u64)> {
        self.gaps.first_key_value().map(|(at, next)| (*at, *next))
    }

    /// The number of items received so far from each sender.
    pub fn counts(&self) -> impl Iterator<Item = (i32, u64)> {
        self.senders.iter().map(|(at, sender)| (*at, sender.next))
    }

    pub fn bytes(&self) -> usize {
        let of_segment = |(items, _): &(Vec<u8>, _)| items.len() + size_of::<(Vec<u8>, Barrier)>();
        let of_sender =
            |it: &Sender| it.open.len() + it.segments.iter().map(of_segment).sum::<usize>();
        self.senders.values().map(of_sender).sum()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        for sender in self.senders.values().chain(self.peers.values()) {
            put_unsigned(out, sender.next);
            sender.passed.encode(out);
            put_unsigned(out, sender.segments.len() as u64);
            for (items, barrier) in &sender.segments {
                put_bytes(out, items);
                barrier.encode(out);
            }
            put_bytes(out, &sender.open);
        }
    }

    pub fn restore(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        for sender in self.senders.values_mut().chain(self.peers.values_mut()) {
            (sender.next, sender.passed) = (reader.unsigned()?, Barrier::decode(reader)?);
            sender.segments.clear();
            for _ in 0..reader.count()? {
                let segment = (reader.bytes()?.to_vec(), Barrier::decode(reader)?);
                sender.segments.push_back(segment);
            }
            sender.open = reader.bytes()?.to_vec();
        }
        Ok(())
    }
}

impl Sender {
    /// The sender's progress for the next round: its first queued barrier, or else the last one
    /// passed.
    fn reach(&self) -> &Barrier {
        self.segments.front().map_or(&self.passed, |it| &it.1)
    }

    /// True if `barrier` is redundant: no items precede it, and it adds nothing to the previous
    /// one.
    fn is_repeated_by(&self, barrier: &Barrier) -> bool {
        let last = self.segments.back().map_or(&self.passed, |it| &it.1);
        let state = |it: &Barrier| (it.rank(), it.is_backlog, it.is_idle, it.ends_batch);
        self.open.is_empty()
            && state(barrier) == state(last)
            && barrier.due.over_at <= last.due.over_at
            && !barrier.due.and_open
            && barrier.first_time == i64::MAX
    }

    /// Takes the first segment's items without its barrier. A barrier that is yet to arrive must
    /// not be dropped as redundant, since a gathering stage holds these items until a barrier ends
    /// their batch.
    fn release_early(&mut self) -> Vec<u8> {
        if self.segments.is_empty() && !self.open.is_empty() {
            self.passed.ends_batch = false;
        }
        std::mem::take(self.first())
    }

    fn first(&mut self) -> &mut Vec<u8> {
        (self.segments.front_mut()).map_or(&mut self.open, |it| &mut it.0)
    }

    fn pass_barrier(&mut self) {
        let Some((_, mut barrier)) = self.segments.pop_front() else {
            return;
        };
        if barrier.position == self.passed.position {
            barrier.due.over_at = barrier.due.over_at.max(self.passed.due.over_at);
        }
        self.passed = barrier;
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_common::codec::put_written;

    use super::*;

    fn send(inbox: &mut Inbox, item: Item<'_>) -> Option<Round> {
        let mut items = Vec::new();
        put_written(&mut items, |out| item.encode(out));
        let record = Record {
            sender: 0,
            first: inbox.senders[&0].next,
            watermark: WATERMARK_MIN,
            items: &items,
        };
        assert!(inbox.add(&record).unwrap());
        inbox.next_round()
    }

    #[test]
    fn the_barrier_after_items_that_were_released_early_is_no_repetition() {
        let sender = Sender {
            next: 0,
            passed: Barrier::START,
            segments: VecDeque::new(),
            open: Vec::new(),
        };
        let mut inbox = Inbox {
            senders: BTreeMap::from([(0, sender)]),
            peers: BTreeMap::new(),
            early_bytes: EARLY_BYTES.get(),
            aligns: false,
            awaits_versions: false,
            gaps: BTreeMap::new(),
        };
        let end = Item::Barrier(Barrier {
            position: 1,
            ends_batch: true,
            ..Barrier::START
        });
        assert!(send(&mut inbox, end).is_some());
        assert!(send(&mut inbox, end).is_none());
        let early = send(&mut inbox, Item::Whole(&[0; EARLY_BYTES.test])).unwrap();
        assert!(early.barrier.is_none());
        let barrier = send(&mut inbox, end).and_then(|round| round.barrier);
        assert!(barrier.is_some_and(|it| it.ends_batch));
        assert!(send(&mut inbox, end).is_none());
    }
}
