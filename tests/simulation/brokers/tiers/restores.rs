//! Checks that a restore from the store as it is would give a prefix of each log.
//!
//! This runs the code with which a restore chooses and downloads. To be cheap, it runs only after a
//! change that can alter the result, and downloads only the objects that are new.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use streamgauge_protocol::batch::{BATCH_HEADER_BYTES, BatchIter};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::RemoteLog;
use streamgauge_tiering::restore::{Choice, Chosen, Download, choose, choose_partition};

use super::history::{Batch, History, Kind};
use super::store::View;

/// What a restore gives of one partition.
#[derive(Default)]
pub struct Restored {
    /// `None` while the store lacks the topic or its first manifest.
    pub end_offset: Option<i64>,
    /// The objects before this offset have been compared with the history, and are no tail.
    compared_to: i64,
}

/// `None` until the store has the first image. No partition may lack an object, be it internal.
pub fn choose_all(store: View<'_>) -> Result<Option<Choice>, String> {
    let choice = at_once(choose(&store))?;
    for chosen in choice.iter().flat_map(|it| it.partitions.values()) {
        check_is_whole(chosen)?;
    }
    Ok(choice)
}

/// What a restore would now take of a partition, if it takes the image of `choice`.
pub fn choose_again(
    store: View<'_>,
    choice: &Choice,
    key: PartitionKey,
) -> Result<Option<Chosen>, String> {
    let epoch = choice.image.store_claim().epoch;
    let epoch = epoch.ok_or("the image in the store has no epoch")?;
    at_once(choose_partition(&store, epoch, key))
}

impl Restored {
    /// A restore must find all its objects, and reach at least as far as an earlier one.
    pub fn note(&mut self, chosen: Option<&Chosen>) -> Result<(), String> {
        chosen.map_or(Ok(()), check_is_whole)?;
        let end = chosen.map(|it| it.manifest.remote.end_offset);
        let earlier = std::mem::replace(&mut self.end_offset, end);
        match end < earlier {
            true => Err(format!("a restore ends at {end:?}, not at {earlier:?}")),
            false => Ok(()),
        }
    }

    /// Makes the next comparison download all objects.
    pub fn forget_objects(&mut self) {
        self.compared_to = 0;
    }

    /// A restore must give the history's batches, from within retention up to its end.
    pub fn compare(
        &mut self,
        store: View<'_>,
        key: PartitionKey,
        remote: &RemoteLog,
        history: &History,
    ) -> Result<(), String> {
        let (start, end, first_kept) =
            (remote.start_offset, remote.end_offset, history.first_kept());
        if start > first_kept || end > history.end() {
            let kept = first_kept..history.end();
            return Err(format!("a restore gives {start}..{end} of {kept:?}"));
        }
        let rest = RemoteLog {
            start_offset: start.max(self.compared_to),
            ..remote.clone()
        };
        if rest.start_offset >= end {
            return Ok(());
        }
        let mut expected = history.within(rest.start_offset..end).iter();
        let mut download = Download::new(&store, key, &rest);
        while let Some(batches) = at_once(download.next_object())? {
            for batch in batches {
                let committed = expected.next().ok_or("a restore goes past its end")?;
                check_batch(&batch, committed)?;
            }
        }
        if let Some(lost) = expected.next() {
            return Err(format!("a restore lacks {}", lost.header.base_offset));
        }
        // The last object may be a tail, which the next upload replaces.
        let last = remote.extents.last().filter(|it| it.level == 0);
        self.compared_to = last.map_or(end, |it| it.base_offset);
        Ok(())
    }
}

fn check_is_whole(chosen: &Chosen) -> Result<(), String> {
    match chosen.missing.first().or(chosen.skipped.as_ref()) {
        Some(name) => Err(format!("a restore does not find {name}")),
        None => Ok(()),
    }
}

/// A restore keeps all offsets, but neither transactions nor their aborted records.
fn check_batch(restored: &Bytes, committed: &Batch) -> Result<(), String> {
    let parsed = BatchIter::new(restored.clone()).next();
    let parsed = parsed.ok_or("a restored batch is empty")?;
    let (header, _) = parsed.map_err(|error| error.to_string())?;
    let (old, kind) = (&committed.header, committed.kind);
    let is_plain = !header.is_transactional()
        && (header.base_offset, header.next_offset()) == (old.base_offset, old.next_offset());
    let records = &restored[BATCH_HEADER_BYTES..];
    let is_right = match kind {
        Kind::Committed if old.is_transactional() => {
            is_plain && *records == committed.bytes[BATCH_HEADER_BYTES..]
        }
        Kind::Committed | Kind::Marker(_) => *restored == committed.bytes,
        Kind::Aborted { .. } => is_plain && records.is_empty(),
        Kind::Open => false,
    };
    match is_right {
        true => Ok(()),
        false => Err(format!(
            "a restore gives {header:?} for {old:?}, which is {kind:?}"
        )),
    }
}

fn at_once<T>(work: impl Future<Output = T>) -> T {
    match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => panic!("a restore waits for something other than the store"),
    }
}
