//! Tracks which files have been imported into a topic, and how far. No I/O.
//!
//! An import sends rounds of consecutive rows, one round at a time and one batch for each
//! partition. A batch is stored whole or not at all, so its last record carries the [`Progress`]
//! that holds once it is stored. Merging all stored progress, in any order, gives exactly the rows
//! that are written. Some rounds are checkpoints that list all files, so a lookup can stop there.
//!
//! Transactions are not used: they would need more ACLs, and expose aborted rows to
//! `read_uncommitted` consumers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use streamgauge_files::Fingerprint;

pub(super) const FILES_MAX: usize = 1000;

/// One import of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    /// The import's sequence number. Later imports have higher ids.
    pub id: u64,
    pub file: Fingerprint,
    pub rows: u64,
    pub period_ms: Option<(i64, i64)>,
    /// The entry of the same file before it grew.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub continues: Option<u64>,
    /// The key column and the number of partitions, which select each row's partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitioning: Option<(String, i32)>,
    /// All rows up to and including this row number are written. Rows count from 1.
    pub written: u64,
    /// For each partition that is ahead of `written`: the row up to which its rows are written.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ahead: BTreeMap<i32, u64>,
    /// The CRC-32 of the last record, once that is written.
    pub last_crc: Option<u32>,
    /// True if rows were skipped because another file had them. `rows` is then the last row to
    /// write.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_rows: bool,
}

impl Entry {
    pub fn is_done(&self) -> bool {
        self.written >= self.rows
    }

    pub fn has_written(&self, row: u64, partition: i32) -> bool {
        row <= self.written || self.ahead.get(&partition).is_some_and(|it| row <= *it)
    }

    /// Returns the entry as it will be once a round that ends at `row` is stored.
    pub fn after(&self, row: u64) -> Entry {
        let mut after = self.clone();
        after.merge_progress(row, []);
        after
    }

    /// Returns the entry for the header of `partition`'s batch, in a round of `batches` batches
    /// that ends at `row`.
    pub fn header(&self, row: u64, partition: i32, batches: usize) -> Entry {
        let own = Entry {
            ahead: BTreeMap::from([(partition, row)]),
            ..self.clone()
        };
        own.after(if batches == 1 { row } else { 0 })
    }

    fn merge_progress(&mut self, written: u64, ahead: impl IntoIterator<Item = (i32, u64)>) {
        self.written = self.written.max(written);
        for (partition, row) in ahead {
            let known = self.ahead.entry(partition).or_default();
            *known = row.max(*known);
        }
        self.ahead.retain(|_, row| *row > self.written);
    }
}

/// The value of a record header, as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    /// The round number, which increases across all imports into the topic.
    pub round: u64,
    pub entries: Vec<Entry>,
    /// True if the entries include all progress of earlier rounds.
    pub is_checkpoint: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    entries: BTreeMap<(u64, Fingerprint), Entry>,
    /// The latest round, and the latest that was a checkpoint. 0 for none.
    pub round: u64,
    pub checkpoint: u64,
}

impl Ledger {
    pub fn merge(&mut self, progress: Progress) {
        self.round = self.round.max(progress.round);
        if progress.is_checkpoint {
            self.checkpoint = self.checkpoint.max(progress.round);
        }
        progress.entries.into_iter().for_each(|it| self.add(it));
        if self.entries.len() > 2 * FILES_MAX {
            let kept = self.most_useful().into_iter().take(FILES_MAX);
            self.entries = kept.map(|it| ((it.id, it.file), it.clone())).collect();
        }
    }

    pub fn add(&mut self, entry: Entry) {
        match self.entries.get_mut(&(entry.id, entry.file)) {
            Some(known) => {
                known.merge_progress(entry.written, entry.ahead);
                known.last_crc = known.last_crc.or(entry.last_crc);
            }
            None => drop(self.entries.insert((entry.id, entry.file), entry)),
        }
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    pub fn next_id(&self) -> u64 {
        self.entries()
            .last()
            .map_or(0, |it| it.id)
            .saturating_add(1)
    }

    /// Finds the latest import of the longest known file prefix among `beginnings`.
    pub fn find(&self, beginnings: &[Fingerprint]) -> Option<&Entry> {
        let known = self.entries().filter(|it| beginnings.contains(&it.file));
        known.max_by_key(|it| (it.file, it.id))
    }

    /// Returns the entries in order of retention priority: newest first, but superseded entries of
    /// grown files last, so that a log that is imported every minute evicts no other file.
    fn most_useful(&self) -> Vec<&Entry> {
        let continued = BTreeSet::from_iter(self.entries().filter_map(|it| it.continues));
        let mut entries = Vec::from_iter(self.entries());
        entries.sort_by_key(|it| (continued.contains(&it.id), Reverse(it.id)));
        entries
    }

    /// Builds the next round's progress, which contains `entry`. A checkpoint also lists the other
    /// files, as far as they fit into `checkpoint_bytes`.
    pub fn progress(&self, entry: Entry, checkpoint_bytes: Option<usize>) -> Progress {
        let mut entries = vec![entry];
        if let Some(mut room) = checkpoint_bytes {
            let fits = |it: &&Entry| {
                let size = serde_json::to_vec(it).map_or(0, |json| json.len() + 1);
                room.checked_sub(size).map(|left| room = left).is_some()
            };
            entries.extend(
                self.most_useful()
                    .into_iter()
                    .take(FILES_MAX)
                    .take_while(fits)
                    .cloned(),
            );
        }
        Progress {
            round: self.round.saturating_add(1),
            entries,
            is_checkpoint: checkpoint_bytes.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(id: u64, continues: Option<u64>) -> Entry {
        Entry {
            id,
            file: Fingerprint(id, 0),
            continues,
            ..Entry::default()
        }
    }

    proptest! {
        #![proptest_config(test_scale::cases(1024))]

        /// A round that loses a batch ends its run, and the next run knows only the headers.
        #[test]
        fn each_row_is_written_once_whichever_batches_are_lost(
            partitions in prop::collection::vec(0..4, 1..60),
            rounds in prop::collection::vec((1..9_usize, prop::collection::btree_set(0..12, 0..3)), 0..30),
        ) {
            let rows = Vec::from_iter((1..).zip(partitions));
            let mut current = Entry { rows: rows.len() as u64, ..entry(1, None) };
            let (mut stored, mut headers) = (Vec::new(), vec![current.clone()]);
            let mut rounds = rounds.into_iter();
            while !current.is_done() {
                let (length, lost) = rounds.next().unwrap_or((5, BTreeSet::new()));
                let missing = rows.iter().filter(|(row, to)| !current.has_written(*row, *to));
                let mut round = Vec::from_iter(missing.take(length).copied());
                let is_last = round.len() > 1 && round[round.len() - 1].0 == current.rows;
                round.truncate(round.len() - usize::from(is_last));
                let (end, batches) = (round[round.len() - 1].0, BTreeSet::from_iter(round.iter().map(|it| it.1)));
                stored.extend(round.iter().filter(|it| !lost.contains(&it.1)).copied());
                headers.extend(batches.difference(&lost).map(|it| current.header(end, *it, batches.len())));
                current = current.after(end);
                if !lost.is_empty() {
                    let mut ledger = Ledger::default();
                    headers.iter().rev().for_each(|it| ledger.add(it.clone()));
                    current = ledger.find(&[current.file]).unwrap().clone();
                }
            }
            stored.sort_unstable();
            prop_assert_eq!(stored, rows);
        }
    }

    #[test]
    fn a_growing_file_displaces_no_other() {
        let mut ledger = Ledger::default();
        ledger.add(entry(1, None));
        (2..3 * FILES_MAX as u64).for_each(|id| ledger.add(entry(id, (id > 2).then(|| id - 1))));
        for bytes_max in [400, usize::MAX] {
            let mut next = Ledger::default();
            next.merge(ledger.progress(entry(5000, None), Some(bytes_max)));
            assert!(next.find(&[Fingerprint(1, 0)]).is_some());
            assert!(next.entries().count() <= 1 + FILES_MAX.min(bytes_max / 60));
        }
    }
}
