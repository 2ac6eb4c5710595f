//! The live runs of a merger, which its stores share.
//!
//! ```text
//! manifest   format u8 = 1 | hash key: 2 u64 LE | runs, the oldest first: count, each: directory
//!            | for each store, to the end: its number unsigned, its head bytes,
//!              for deadlines and for expiries: count, each: run id u64 LE, and the rank and the
//!              serial of the run's first timer that may be valid, both unsigned
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use streamgauge_common::codec::{CodecError, Reader, put_unsigned, put_written};

use super::store::{Backing, Cache, Flush, TimerKind};
use crate::state::sst::{
    Compaction, CompactionScope, ExpiredByStore, HashKey, Order, Run, RunChunk, RunId, RunInfo,
    RunSource, Writer, choose,
};

const FORMAT: u8 = 1;

/// The maximum number of cells in one flush, which bounds its duration.
pub(crate) const FLUSH_CELLS_MAX: usize = 400_000;

/// A function that calls the given visitor on each cache of an operator.
pub(super) type Caches<'c> = &'c mut dyn FnMut(&mut dyn FnMut(&mut dyn Cache));

#[derive(Debug)]
pub(crate) struct LiveRuns {
    pub backing: Backing,
    /// The live runs, oldest first.
    runs: Vec<Arc<Run>>,
    /// The runs of a replaced operator, for as long as that operator is still being read.
    retired: Vec<Weak<Run>>,
    next_id: u64,
    /// Chunks that the runtime has not taken yet.
    pub chunks: VecDeque<RunChunk>,
    pub index_bytes: usize,
}

/// The saved head and timer positions of each store in a manifest, by store number.
pub struct Heads<'m>(BTreeMap<u32, (&'m [u8], TimerPlaces)>);

/// For each kind of timer, how far each run's timers have been read.
type TimerPlaces = [Vec<(RunId, Order)>; 2];

impl LiveRuns {
    pub fn new(source: Arc<dyn RunSource>, seed: u128) -> LiveRuns {
        let hash_key = HashKey([seed as u64, (seed >> 64) as u64]);
        LiveRuns {
            backing: Backing::new(source, hash_key),
            runs: Vec::new(),
            retired: Vec::new(),
            // Hash the first id, since ids appear in messages and must not reveal the hash key.
            next_id: hash_key.rank(b"first run"),
            chunks: VecDeque::new(),
            index_bytes: 0,
        }
    }

    fn all(&self) -> impl Iterator<Item = Arc<Run>> {
        let retired = self.retired.iter().filter_map(Weak::upgrade);
        retired.chain(self.runs.iter().cloned())
    }

    pub fn infos(&self) -> Vec<RunInfo> {
        self.all().map(|run| run.info()).collect()
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.all().map(|run| run.uncommitted_bytes()).sum()
    }

    pub fn disk_bytes(&self) -> u64 {
        self.all().map(|run| run.info().bytes).sum()
    }

    pub fn commit(&self, id: RunId) {
        self.all()
            .filter(|run| run.id == id)
            .for_each(|run| run.commit());
    }

    /// Removes and returns all runs. They still count as live until the returned list is dropped.
    pub fn retire(&mut self) -> Vec<Arc<Run>> {
        self.retired = self.all().map(|run| Arc::downgrade(&run)).collect();
        self.index_bytes = 0;
        std::mem::take(&mut self.runs)
    }

    fn new_id(&mut self) -> RunId {
        self.next_id = self.next_id.wrapping_add(1);
        RunId(self.next_id)
    }

    /// Flushes changed cells to a new run of up to about `bytes_max`. False if there are none.
    pub fn flush(&mut self, caches: Caches<'_>, bytes_max: usize) -> bool {
        let mut writer = Writer::new(self.new_id(), self.backing.source());
        let mut cells_left = FLUSH_CELLS_MAX;
        caches(&mut |cache| {
            let changed_bytes = cache.usage().changed_bytes;
            let mut flush = Flush::new(cache.cold(), &mut writer, bytes_max, &mut cells_left);
            flush.reserve(changed_bytes);
            cache.flush(&mut flush);
            flush.finish();
        });
        let Some(run) = writer.finish() else {
            return false;
        };
        let start = vec![(run.id, (0, 0))];
        let added = [start.clone(), start];
        self.chunks.extend(run.chunks());
        self.runs.push(Arc::new(run));
        self.announce(caches, |_| added.clone());
        true
    }

    pub fn begin_compaction(
        &mut self,
        caches: Caches<'_>,
        scope: CompactionScope,
    ) -> Option<Compaction> {
        let (id, mut cells, mut expired) = (self.new_id(), 0, ExpiredByStore::default());
        caches(&mut |cache| {
            cells += cache.usage().cells as u64;
            let store = cache.cold().store();
            expired.0.extend(cache.expired().map(|it| (store, it)));
        });
        let inputs = choose(&self.runs, scope, cells, &expired);
        let is_oldest = inputs.first()?.id == self.runs.first()?.id;
        let source = self.backing.source();
        Some(Compaction::new(id, inputs, is_oldest, source).dropping(expired))
    }

    pub fn finish_compaction(&mut self, caches: Caches<'_>, compaction: Compaction) {
        let (id, inputs) = (compaction.id(), compaction.inputs());
        let is_input = |id: RunId| inputs.iter().any(|input| input.id == id);
        // The inputs are gone if the operator has been replaced meanwhile.
        let Some(first) = self.runs.iter().position(|run| is_input(run.id)) else {
            return;
        };
        let output = compaction.finish().map(Arc::new);
        self.runs.splice(first..first + inputs.len(), output);
        self.announce(caches, |cache| {
            TimerKind::BOTH.map(|kind| {
                let places = cache.cold().timer_places(kind).into_iter();
                let of_inputs = places.filter_map(|(run, from)| is_input(run).then_some(from));
                Vec::from_iter(of_inputs.min().map(|from| (id, from)))
            })
        });
    }

    /// Passes the current runs to each store. For `added`, see [`super::store::Cold::set_runs`].
    fn announce(
        &mut self,
        caches: Caches<'_>,
        mut added: impl FnMut(&mut dyn Cache) -> TimerPlaces,
    ) {
        self.index_bytes = self.runs.iter().map(|run| run.index_bytes()).sum();
        caches(&mut |cache| {
            let added = added(cache);
            cache.cold().set_runs(&self.runs, &added);
            cache.runs_changed();
        });
    }

    /// Encodes the manifest. Flush first: a cell may be pending only if it equals its stored copy.
    pub fn manifest(&self, caches: Caches<'_>) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.extend(self.backing.hash_key().0.map(u64::to_le_bytes).concat());
        put_unsigned(&mut out, self.runs.len() as u64);
        for run in &self.runs {
            run.encode_directory(&mut out);
        }
        caches(&mut |cache| {
            put_unsigned(&mut out, cache.cold().store().into());
            put_written(&mut out, |head| cache.save_head(head));
            for places in TimerKind::BOTH.map(|kind| cache.cold().timer_places(kind)) {
                put_unsigned(&mut out, places.len() as u64);
                for (run, (rank, serial)) in places {
                    out.extend_from_slice(&run.0.to_le_bytes());
                    put_unsigned(&mut out, rank);
                    put_unsigned(&mut out, serial);
                }
            }
        });
        out
    }

    /// Reads a manifest. Attach the stores next, and then call [`LiveRuns::restore_stores`].
    pub fn open(
        manifest: &[u8],
        source: Arc<dyn RunSource>,
        seed: u128,
    ) -> Result<(LiveRuns, Heads<'_>), CodecError> {
        let mut reader = Reader::new("list of runs", manifest);
        match reader.byte()? {
            FORMAT => {}
            other => return Err(reader.unknown(other.into())),
        }
        let hash_key = HashKey([reader.unsigned64_le()?, reader.unsigned64_le()?]);
        let mut live = LiveRuns::new(Arc::clone(&source), seed);
        for _ in 0..reader.count()? {
            live.runs.push(Arc::new(Run::open(&mut reader, &source)?));
        }
        live.backing = Backing::new(source, hash_key);
        let mut heads = BTreeMap::new();
        while !reader.is_empty() {
            let (store, head) = (reader.unsigned32()?, reader.bytes()?);
            let mut places = [Vec::new(), Vec::new()];
            for places in &mut places {
                for _ in 0..reader.count()? {
                    let run = RunId(reader.unsigned64_le()?);
                    places.push((run, (reader.unsigned()?, reader.unsigned()?)));
                }
            }
            heads.insert(store, (head, places));
        }
        Ok((live, Heads(heads)))
    }

    pub fn restore_stores(
        &mut self,
        caches: Caches<'_>,
        Heads(mut heads): Heads<'_>,
    ) -> Result<(), CodecError> {
        let mut outcome = Ok(());
        self.announce(caches, |cache| {
            // A store without a head in the manifest was restored from the snapshot's items
            // instead.
            let Some((head, places)) = heads.remove(&cache.cold().store()) else {
                return Default::default();
            };
            let mut reader = Reader::new("head of a store", head);
            if outcome.is_ok() {
                outcome = (cache.restore_head(&mut reader)).and_then(|()| reader.finish());
            }
            places
        });
        match heads.first_key_value() {
            Some((store, _)) => Err(Reader::new("store in runs", &[]).unknown((*store).into())),
            None => outcome,
        }
    }
}
