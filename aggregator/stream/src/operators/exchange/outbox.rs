//! The sending side of an exchange: numbers the items for each receiver, and packs them in records.

use bytes::Bytes;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::{RowBytes, SourceRecord, put_source_record};
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned, put_written};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::tree::Stages;

use super::format::{Barrier, Item, Record};
use super::labels::Labels;

/// Items are packed into records of about this size.
const RECORD_BYTES: Knob<usize> = Knob {
    production: 32 << 10,
    test: 100,
};

/// Records for a peer, or for a partition of a later stage. They have no keys, and may be appended
/// in any batches that keep their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExchangeBatch {
    pub internal_partition: i32,
    pub records: Vec<Bytes>,
    /// False if the records have only barriers.
    pub has_rows: bool,
}

#[derive(Debug)]
pub struct Outbox {
    sender: i32,
    /// The channel to each internal partition; `None` for those to which this task does not send.
    channels: Vec<Option<Channel>>,
    /// The size of the items that `take` has not yet returned.
    bytes: usize,
    /// The earliest input time since the last barrier, which the next barrier will carry.
    first_time: i64,
    /// Set if the job is a running total.
    pub labels: Option<Labels>,
    /// A reusable buffer for the accumulators of a partial.
    pub(crate) accumulators: Vec<u8>,
}

#[derive(Debug, Default)]
struct Channel {
    /// True if the receiver needs only the barriers that end a batch from combine.
    gathers: bool,
    /// True if the receiver is a peer, which needs no barriers.
    is_peer: bool,
    /// The sequence numbers of the first item in `items` and of the next item to be added.
    first: u64,
    next: u64,
    watermark: i64,
    items: Vec<u8>,
    records: Vec<Bytes>,
    has_rows: bool,
}

impl Outbox {
    pub fn new(stages: &Stages, sender: i32) -> Outbox {
        let (layout, peers) = (&stages.layout, stages.peers(sender));
        let channel = |receiver: i32| {
            let is_fed = stages.feeds(layout.stage_of(sender), layout.stage_of(receiver));
            let is_peer = peers.contains(&receiver);
            (is_fed || is_peer).then(|| Channel {
                is_peer,
                gathers: stages.gather.is_some()
                    && layout.writers().contains(&receiver)
                    && !stages.aligns(layout.stage_of(receiver)),
                watermark: WATERMARK_MIN,
                ..Channel::default()
            })
        };
        Outbox {
            sender,
            channels: (0..layout.partitions()).map(channel).collect(),
            bytes: 0,
            first_time: i64::MAX,
            labels: Labels::of(&stages.tree),
            accumulators: Vec::new(),
        }
    }

    #[inline]
    pub fn send(&mut self, receiver: i32, item: &Item<'_>) {
        let channel = self.channels[receiver as usize].as_mut();
        let channel = channel.expect("a stage sends only to those that it feeds");
        channel.has_rows = true;
        self.bytes += channel.push(self.sender, item);
    }

    /// Sends a record to all tasks of the later stages.
    pub fn broadcast(&mut self, record: &[u8]) {
        for channel in self.channels.iter_mut().flatten().filter(|it| !it.is_peer) {
            self.bytes += channel.push(self.sender, &Item::Whole(record));
        }
    }

    /// See [`Item::Source`].
    pub(super) fn send_source(&mut self, receiver: i32, position: Position, record: &SourceRecord) {
        let mut encoded = Vec::new();
        put_source_record(&mut encoded, record);
        self.send(receiver, &Item::Source(position, &encoded));
    }

    /// Sends an untagged partial for `node` with labels. Returns false, and sends nothing, unless
    /// the node is the running total.
    pub(crate) fn send_labelled(&mut self, receiver: i32, node: usize, row: &RowBytes<'_>) -> bool {
        let Some(labels) = self.labels.as_ref().filter(|it| it.node == node) else {
            return false;
        };
        let mut labelled = std::mem::take(&mut self.accumulators);
        labelled.clear();
        // The caller sends a corrupt partial without labels, so that the receiver reports it.
        let is_whole = labels.add(row.accumulators, &mut labelled).is_ok();
        if is_whole {
            let accumulators = &labelled[..];
            self.send(
                receiver,
                &Item::Labelled(RowBytes {
                    accumulators,
                    ..*row
                }),
            );
        }
        self.accumulators = labelled;
        is_whole
    }

    /// See [`Barrier::first_time`].
    pub(crate) fn note_input(&mut self, time: i64) {
        self.first_time = self.first_time.min(time);
    }

    pub(crate) fn send_barrier(&mut self, mut barrier: Barrier) {
        let own = std::mem::replace(&mut self.first_time, i64::MAX);
        barrier.first_time = barrier.first_time.min(own);
        for channel in self.channels.iter_mut().flatten() {
            if !channel.is_peer && (barrier.ends_batch || !channel.gathers) {
                channel.watermark = barrier.watermark;
                self.bytes += channel.push(self.sender, &Item::Barrier(barrier));
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn take(&mut self) -> Vec<ExchangeBatch> {
        self.bytes = 0;
        let batches = (0..).zip(&mut self.channels).filter_map(|(at, channel)| {
            let channel = channel.as_mut()?;
            channel.seal(self.sender);
            (!channel.records.is_empty()).then(|| ExchangeBatch {
                internal_partition: at,
                records: std::mem::take(&mut channel.records),
                has_rows: std::mem::take(&mut channel.has_rows),
            })
        });
        batches.collect()
    }

    /// The number of items sent so far to each receiver.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (i32, u64)> {
        let all = (0..).zip(&self.channels);
        all.filter_map(|(at, channel)| Some((at, channel.as_ref()?.next)))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.counts().for_each(|(_, next)| put_unsigned(out, next));
        put_signed(out, self.first_time);
    }

    pub fn restore(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        for channel in self.channels.iter_mut().flatten() {
            channel.next = reader.unsigned()?;
            channel.first = channel.next;
        }
        self.first_time = reader.signed()?;
        Ok(())
    }
}

impl Channel {
    /// Appends an item, and returns its encoded size.
    #[inline]
    fn push(&mut self, sender: i32, item: &Item<'_>) -> usize {
        let before = self.items.len();
        put_written(&mut self.items, |out| item.encode(out));
        self.next += 1;
        let after = self.items.len();
        if after >= RECORD_BYTES.get() {
            self.seal(sender);
        }
        after - before
    }

    fn seal(&mut self, sender: i32) {
        if self.items.is_empty() {
            return;
        }
        let record = Record {
            sender,
            first: std::mem::replace(&mut self.first, self.next),
            watermark: self.watermark,
            items: &self.items,
        };
        self.records.push(record.encode().into());
        self.items.clear();
        self.items.shrink_to(2 * RECORD_BYTES.get());
    }
}
