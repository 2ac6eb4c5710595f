//! Two replicas of a partition with segments of different sizes. A list of committed entries stands
//! in for Raft: the leader applies them at once, and the follower when it is told to.

use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use streamgauge_config::TopicConfig;
use streamgauge_protocol::batch::{BatchHeader, StampedBatch, TransactionMarker};
use streamgauge_replica::shard::partition::log_config;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::Term;
use streamgauge_storage::disk::sim::SimDisk;
use streamgauge_storage::log::remote::RemoteLog;
use streamgauge_storage::log::{Entry, Log, LogConfig, LogReader, LogStart};
use streamgauge_storage::producer_state::{ProducerBatch, ProducerState};
use uuid::Uuid;

use crate::manifest::Manifest;
use crate::replica::Replica;
use crate::restore::Seed;
use crate::store::Store;

pub const KEY: PartitionKey = PartitionKey {
    topic_id: Uuid::from_u128(7),
    index: 0,
};
const DIRECTORY: &str = "/t-0";
const SEGMENT_BYTES: [u64; 2] = [500, 730];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proposals {
    Commit,
    CommitWithoutAnswer,
    Drop,
}

enum Change {
    Remote(RemoteLog),
    LogStart(i64),
}

pub struct Group {
    pub config: Arc<TopicConfig>,
    pub leader: usize,
    pub proposals: Proposals,
    pub logs: Vec<Log>,
    disks: [SimDisk; 2],
    producers: ProducerState,
    committed: Vec<Change>,
    applied: [usize; 2],
}

impl Group {
    pub fn new(config: TopicConfig) -> Self {
        let disks = [SimDisk::new(), SimDisk::new()];
        let create = |disk: &SimDisk| {
            let (disk, start) = (Arc::new(disk.clone()), LogStart::of_new_partition());
            Log::create(
                disk,
                Path::new(DIRECTORY),
                LogConfig::default(),
                start,
                "id",
                0,
            )
            .unwrap()
        };
        let logs = disks.iter().map(create).collect();
        Self::with_logs(Arc::new(config), logs, disks)
    }

    /// The replicas as a restore leaves them.
    pub async fn restored(
        config: Arc<TopicConfig>,
        store: &dyn Store,
        manifest: &Manifest,
        now_ms: i64,
    ) -> Self {
        let (disks, mut logs) = ([SimDisk::new(), SimDisk::new()], Vec::new());
        for (disk, segment_bytes) in disks.iter().zip(SEGMENT_BYTES) {
            let seed = Seed {
                key: KEY,
                manifest: manifest.clone(),
                saved: None,
                rewrite: None,
                disk: Arc::new(disk.clone()),
                directory: DIRECTORY.into(),
                config: LogConfig {
                    segment_bytes,
                    ..LogConfig::default()
                },
                now_ms,
            };
            seed.write(store).await.unwrap();
            disk.crash(&mut || 0);
            let (disk, directory) = (Arc::new(disk.clone()), Path::new(DIRECTORY));
            let (log, report) = Log::open(disk, directory, LogConfig::default(), now_ms).unwrap();
            assert!(report.corruption.is_none());
            logs.push(log);
        }
        let entries = |log: &Log| log.entries(log.first_index(), log.last_index().next(), u64::MAX);
        assert_eq!(entries(&logs[0]).unwrap(), entries(&logs[1]).unwrap());
        Self::with_logs(config, logs, disks)
    }

    fn with_logs(config: Arc<TopicConfig>, logs: Vec<Log>, disks: [SimDisk; 2]) -> Self {
        let mut group = Self {
            config,
            leader: 0,
            proposals: Proposals::Commit,
            logs,
            disks,
            producers: ProducerState::new(),
            committed: Vec::new(),
            applied: [0; 2],
        };
        group.configure();
        group
    }

    pub fn configure(&mut self) {
        for (log, segment_bytes) in self.logs.iter_mut().zip(SEGMENT_BYTES) {
            log.configure(LogConfig {
                segment_bytes,
                ..log_config(&self.config)
            });
            log.await_uploads(self.config.tiering.uploads());
        }
    }

    pub fn end_offset(&self) -> i64 {
        self.logs[0].next_offset()
    }

    pub fn term(&self) -> Term {
        let log = &self.logs[0];
        log.term(log.last_index()).unwrap().max(Term(1))
    }

    pub fn last_stable_offset(&self) -> i64 {
        let start = self.logs[self.leader].log_start_offset();
        let stable = self.producers.last_stable_offset(start, self.end_offset());
        stable.unwrap()
    }

    /// Returns the batch as it is stored.
    pub fn append(&mut self, batch: Bytes, now_ms: i64) -> Bytes {
        let marker = TransactionMarker::of_batch(&batch);
        let (term, offset) = (self.term(), self.end_offset());
        let batch = StampedBatch::stamp(batch, offset, term.leader_epoch()).unwrap();
        let header: BatchHeader = batch.header();
        let marker = marker.filter(|_| header.is_control());
        if let Some(batch) = ProducerBatch::from_header(&header, marker) {
            self.producers.append_in_flight(batch);
        }
        let completed = self.producers.commit_through(header.next_offset(), now_ms);
        for log in &mut self.logs {
            let entry = Entry {
                index: log.last_index().next(),
                term,
                batch: batch.clone(),
            };
            log.append(&[entry], now_ms).unwrap();
            for completed in &completed {
                log.note_completed(completed).unwrap();
            }
        }
        batch.to_bytes()
    }

    /// Appends what compaction leaves of so many records.
    pub fn append_gap(&mut self, records: i64) {
        let (term, offset) = (self.term(), self.end_offset());
        for log in &mut self.logs {
            let batch = StampedBatch::gap(1, offset, offset + records, term.leader_epoch());
            let (index, batch) = (log.last_index().next(), batch.unwrap());
            log.append(&[Entry { index, term, batch }], 0).unwrap();
        }
    }

    pub fn delete_records(&mut self, offset: i64) {
        self.committed.push(Change::LogStart(offset));
        self.catch_up(self.leader);
    }

    pub fn catch_up(&mut self, id: usize) {
        for change in &self.committed[self.applied[id]..] {
            match change {
                Change::Remote(remote) => self.logs[id].set_remote(remote.clone()).unwrap(),
                Change::LogStart(offset) => self.logs[id].set_log_start_offset(*offset).unwrap(),
            }
        }
        self.applied[id] = self.committed.len();
    }

    pub fn expire(&mut self, id: usize, now_ms: i64) {
        let end = self.end_offset();
        self.logs[id].expire(now_ms, end).unwrap();
    }

    /// Restarts a replica, which then applies again all that it had applied.
    pub fn restart(&mut self, id: usize, now_ms: i64) {
        let (end, log) = (self.end_offset(), &mut self.logs[id]);
        log.write_producer_snapshot(&self.producers, end).unwrap();
        if let Some(ticket) = log.sync_ticket() {
            ticket.run().unwrap();
        }
        self.disks[id].crash(&mut || 0);
        let (disk, before) = (Arc::new(self.disks[id].clone()), log.remote());
        let (log, _) = Log::open(disk, Path::new(DIRECTORY), LogConfig::default(), now_ms).unwrap();
        assert_eq!(log.remote(), before);
        (self.logs[id], self.applied[id]) = (log, 0);
        self.configure();
        self.catch_up(id);
    }
}

pub struct Member {
    pub key: PartitionKey,
    pub group: Arc<Mutex<Group>>,
    pub id: usize,
    pub log: LogReader,
}

impl Replica for Member {
    fn key(&self) -> PartitionKey {
        self.key
    }

    fn log(&self) -> &LogReader {
        &self.log
    }

    fn last_stable_offset(&self) -> i64 {
        self.group.lock().unwrap().last_stable_offset()
    }

    fn leader_epoch(&self) -> i32 {
        self.group.lock().unwrap().term().leader_epoch()
    }

    fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.group.lock().unwrap().config)
    }

    async fn refresh_config(&self) -> bool {
        true
    }

    async fn propose(&self, mut remote: RemoteLog) -> bool {
        let mut group = self.group.lock().unwrap();
        if group.leader != self.id || group.proposals == Proposals::Drop {
            return false;
        }
        assert_eq!(
            remote.revision,
            self.log.remote().map_or(0, |it| it.revision)
        );
        remote.revision += 1;
        let remote = RemoteLog::decode(&remote.encode()).unwrap();
        group.committed.push(Change::Remote(remote));
        group.catch_up(self.id);
        group.proposals == Proposals::Commit
    }
}
