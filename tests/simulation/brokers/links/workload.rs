//! What happens on the source: records, transactions, deletions, new configs, and lost records.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_tests::random::Random;
use uuid::Uuid;

use super::log::Log;
use super::source::{Source, State, Topic};
use crate::client::Client;

pub const COMPACTED: &str = "source-table";
/// The key of the record that every partition ends with.
pub const LAST_KEY: &str = "last";
/// With their partitions. Only those named `cut` go back, and links.yaml follows the start offsets
/// of those named `purged`.
const TOPICS: [(&str, usize); 7] = [
    ("source-plain", 2),
    ("source-purged", 1),
    (COMPACTED, 1),
    ("source-cut-a", 1),
    ("source-cut-b", 1),
    ("source-cut-c", 1),
    ("source-cut-purged", 1),
];
const PRODUCERS: [i64; 2] = [1, 2];

/// Half of the sources have neither topic ids nor leader epochs.
pub fn source(seed: u64) -> Source {
    let topics = (1..).zip(TOPICS).map(|(id, (name, partitions))| {
        let policy = if name == COMPACTED {
            "compact"
        } else {
            "delete"
        };
        let configs = [
            ("cleanup.policy", policy),
            ("delete.retention.ms", "1000"),
            ("retention.ms", "-1"),
        ];
        Topic {
            name,
            id: Uuid::from_u128(if seed.is_multiple_of(2) { id } else { 0 }),
            configs: BTreeMap::from(configs.map(|(name, value)| (name, value.to_owned()))),
            partitions: (0..partitions).map(|_| Log::default()).collect(),
        }
    });
    Source::new(State {
        topics: topics.collect(),
        restarts: 0,
        is_down: false,
        random: Random::new(seed),
    })
}

struct Workload {
    random: Random,
    /// Makes each value unique.
    records: u64,
    /// These topics get no records, so that their mirrors catch up before they go back.
    about_to_go_back: BTreeSet<&'static str>,
}

pub async fn run(mut client: Client, source: Source) {
    let mut workload = Workload {
        random: Random::new(client.random.number()),
        records: 0,
        about_to_go_back: BTreeSet::new(),
    };
    while !client.is_to_stop() {
        client.pause(150).await;
        workload.step(&mut source.state());
    }
    let mut state = source.state();
    state.is_down = false;
    for log in state.topics.iter_mut().flat_map(|it| &mut it.partitions) {
        workload.end_transactions(log);
        log.append(None, &[(LAST_KEY.to_owned(), Some(String::new()))]);
    }
}

/// Deletes all but the last record of a partition that is idle, and returns its start offset.
pub fn purge(source: &Source, name: &str, index: i32) -> i64 {
    let mut state = source.state();
    let topic = state.topics.iter_mut().find(|it| it.name == name);
    let log = &mut topic.expect("a topic").partitions[index as usize];
    let start = log.end() - 1;
    log.replicas.iter_mut().for_each(|it| it.start = start);
    start
}

impl Workload {
    fn step(&mut self, state: &mut State) {
        if self.random.one_in(if state.is_down { 15 } else { 100 }) {
            state.is_down = !state.is_down;
            state.restarts += 1;
        }
        let topic = &mut state.topics[self.random.below(TOPICS.len() as u64) as usize];
        let index = self.random.below(topic.partitions.len() as u64) as usize;
        let log = &mut topic.partitions[index];
        if self.about_to_go_back.contains(topic.name) {
            if log.fetch_offset == log.end() || self.random.one_in(8) {
                self.about_to_go_back.remove(topic.name);
                self.go_back(log);
                // After an unclean election, only the epoch tells.
                state.restarts += u64::from(topic.id.is_nil() || self.random.one_in(2));
            }
            return;
        }
        match self.random.below(20) {
            0 => (log.leader, log.epoch) = (1 - log.leader, log.epoch + 1),
            1 => {
                // Nothing expires with such a retention.
                let name = *self.random.one_of(&["retention.ms", "max.message.bytes"]);
                let least: u64 = if name == "retention.ms" {
                    1 << 50
                } else {
                    1 << 20
                };
                let value = least + self.random.below(1_000);
                topic.configs.insert(name, value.to_string());
            }
            2..5 if topic.name == COMPACTED => log.replicas[log.leader].compacted_to = log.end(),
            _ if topic.name == COMPACTED => {
                let (_, value) = self.record();
                let key = format!("key {}", self.random.below(5));
                log.append(None, &[(key, value.filter(|_| self.random.one_in(2)))]);
            }
            2 | 3 if topic.name.ends_with("purged") || topic.name.ends_with("plain") => {
                let (start, end) = (log.latest_start(), log.stable_end());
                let start = end.min(start + self.random.below(30) as i64).max(start);
                log.replicas[log.leader].start = start;
                // Retention works on one replica, and DeleteRecords on both.
                if self.random.one_in(2) {
                    log.replicas[1 - log.leader].start = start;
                }
            }
            4 if topic.name.contains("cut") => {
                self.end_transactions(log);
                if self.random.one_in(2) {
                    log.append(Some(PRODUCERS[0]), &[self.record(), self.record()]);
                    log.end_transaction(PRODUCERS[0], false);
                }
                self.about_to_go_back.insert(topic.name);
            }
            _ => self.write(log),
        }
    }

    fn go_back(&mut self, log: &mut Log) {
        log.go_back(1 + self.random.below(4));
        log.epoch += 1;
        for _ in 0..self.random.below(7) {
            self.write(log);
        }
    }

    fn write(&mut self, log: &mut Log) {
        let producer = *self.random.one_of(&PRODUCERS);
        let records = Vec::from_iter((0..=self.random.below(3)).map(|_| self.record()));
        match self.random.below(3) {
            0 => log.append(None, &records),
            1 => log.append(Some(producer), &records),
            _ => log.end_transaction(producer, self.random.one_in(2)),
        }
    }

    fn end_transactions(&mut self, log: &mut Log) {
        for producer in PRODUCERS {
            log.end_transaction(producer, self.random.one_in(2));
        }
    }

    fn record(&mut self) -> (String, Option<String>) {
        self.records += 1;
        let number = self.records;
        (format!("key {number}"), Some(format!("value {number}")))
    }
}
