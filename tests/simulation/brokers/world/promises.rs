//! The main scenario: starts the clients of all its workloads, and checks in the end what they were
//! promised.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::World;
use crate::tally::Tally;
use crate::topics::{self, Fate};
use crate::windows::{self, Order};
use crate::{bursts, changes, flows, groups, links, rollup, transfers};

impl World {
    /// Starts the cluster, and creates topics and clients.
    pub fn begin(&mut self) {
        self.form();
        let mut client = self.client();
        let mut declarations = self.windows.declarations().to_vec();
        declarations.extend(self.flow.map(|flow| (flows::DERIVED, flow.declaration())));
        if self.has_rollup {
            declarations.extend(rollup::declarations(self.windows, self.changes));
        }
        let jobs = declarations.clone();
        let setup = self.clients.spawn(async move {
            let mut new = vec![
                (groups::TOPIC, groups::PARTITIONS, vec![]),
                (
                    windows::SOURCE,
                    windows::SOURCE_PARTITIONS,
                    vec![("message.timestamp.type", "LogAppendTime")],
                ),
                (transfers::TOPIC, transfers::PARTITIONS, vec![]),
            ];
            for (topic, declaration) in &declarations {
                let configs = vec![("aggregation", declaration.as_str())];
                new.push((topic, windows::DERIVED_PARTITIONS, configs));
            }
            for (name, partitions, configs) in new {
                topics::ensure(&mut client, name, partitions, &configs).await;
            }
        });
        self.until("the topics are made", |_| setup.is_finished());
        if let Some(kind) = self.changes {
            let client = self.client();
            drop(self.clients.spawn(changes::operate(client, kind, jobs)));
        }
        for _ in 0..2 {
            let (client, topics) = (self.client(), Arc::clone(&self.topics));
            drop(self.clients.spawn(topics::administer(client, topics)));
        }
        for group in ["readers", "writers"] {
            for _ in 0..3 {
                let (client, groups) = (self.client(), Arc::clone(&self.groups));
                let task = groups::take_part(client, groups, group.to_owned());
                drop(self.clients.spawn(task));
            }
            let (client, groups) = (self.client(), Arc::clone(&self.groups));
            let task = groups::watch(client, groups, group.to_owned());
            drop(self.clients.spawn(task));
        }
        for number in 1..=transfers::PRODUCERS {
            let (client, transfers) = (self.client(), Arc::clone(&self.transfers));
            let task = transfers::transfer(client, transfers, number);
            drop(self.clients.spawn(task));
        }
        for partition in 0..windows::SOURCE_PARTITIONS {
            let (client, orders) = (self.client(), Arc::clone(&self.orders));
            drop(
                self.clients
                    .spawn(windows::produce(client, orders, partition)),
            );
        }
        if let Some(source) = self.source.clone() {
            let client = self.client();
            drop(self.clients.spawn(links::write(client, source)));
        }
    }

    /// Lets the clients finish, and checks that all promises were kept.
    pub fn finish(&mut self) -> Tally {
        self.stop_clients();
        self.check_end();
        let compactions = self
            .brokers()
            .map(|broker| broker.cleaner.meters.runs.get());
        self.tally.compactions = compactions.sum();
        // All promises must also survive a loss of power on all nodes.
        self.lose_power();
        self.check_end();
        self.until("nothing is left of deleted topics", |world| {
            world.stray().is_none()
        });
        let logs = self
            .brokers()
            .map(|broker| broker.node.controller.log().clone());
        let shortened = logs.filter(|log| log.view().log_start_offset() > 0);
        self.tally.snapshots = shortened.count() as u64;
        let (commits, refused, generations) = self.groups.tally();
        let (committed, aborted) = self.transfers.tally();
        Tally {
            transactions_committed: committed,
            transactions_aborted: aborted,
            commits,
            late_commits_refused: refused,
            generations: generations as u64,
            orders: self.orders.acknowledged_count() as u64,
            ..self.tally.clone()
        }
    }

    fn check_end(&mut self) {
        self.await_health();
        self.check_topics();
        // What follows reads from leaders, and leadership may be on its way to preferred ones.
        self.until("all transactions have ended and can be read", |world| {
            world.unled().is_none()
                && (0..transfers::PARTITIONS).all(|index| !world.read_transfers(index).has_open())
        });
        let committed: Vec<_> = (0..transfers::PARTITIONS)
            .map(|index| self.read_transfers(index).committed)
            .collect();
        if let Err(violation) = self.transfers.check(&committed) {
            panic!("{violation}");
        }
        let mut stored = Vec::new();
        for partition in 0..windows::SOURCE_PARTITIONS {
            for (json, stored_ms) in self.read(windows::SOURCE, partition) {
                let order = Order::from_json(&json).expect("what was produced");
                stored.push((order, stored_ms));
            }
        }
        let orders: Vec<Order> = stored.iter().map(|(order, _)| order.clone()).collect();
        if let Err(violation) = self.orders.check(&orders) {
            panic!("{violation}");
        }
        let expected = windows::expected(self.windows, &orders);
        let of_flow = self
            .flow
            .map(|flow| flow.expected(&orders))
            .unwrap_or_default();
        self.until("all windows have results", |world| {
            let as_stored = world.results(windows::STORED).into_iter().collect();
            let expected_as_stored =
                windows::expected_as_stored(world.windows, &stored, &as_stored);
            BTreeMap::from_iter(world.results(windows::DERIVED)).len() >= expected.len()
                && world.read_all(flows::DERIVED).len() >= of_flow.len()
                && as_stored.len() >= expected_as_stored.len()
        });
        let rolled_up = self.has_rollup.then(|| rollup::expected(&expected));
        let found_rolled_up = |world: &World| rollup::found(world.read_current(rollup::DERIVED));
        if let Some(rolled_up) = &rolled_up {
            self.until("the rollup has the sums of the latest results", |world| {
                found_rolled_up(world) == *rolled_up
            });
        }
        // Wait for results that should not come.
        for _ in 0..300 {
            self.pass();
        }
        // Leadership may be on its way to preferred leaders.
        self.until("all partitions are led", |world| world.unled().is_none());
        let as_stored = self.results(windows::STORED).into_iter().collect();
        let expected_as_stored = windows::expected_as_stored(self.windows, &stored, &as_stored);
        for (topic, expected) in [
            (windows::DERIVED, &expected),
            (windows::STORED, &expected_as_stored),
        ] {
            let is_reset = topic == windows::DERIVED && self.changes == Some(changes::Kind::Resets);
            let mut results = BTreeMap::new();
            for (window, sums) in self.results(topic) {
                if let Some(before) = results.insert(window.clone(), sums)
                    && !(is_reset && before == sums)
                {
                    panic!("{topic}: {window:?} has two results: {before:?} and {sums:?}");
                }
            }
            assert_eq!(results, *expected, "{topic}: windows and what they come to");
            self.tally.windows += results.len() as u64;
        }
        let mut found: Vec<String> = self
            .read_all(flows::DERIVED)
            .into_iter()
            .map(|(json, _)| json)
            .collect();
        found.sort();
        assert_eq!(found, of_flow, "the records of {:?}", self.flow);
        assert_eq!(
            found_rolled_up(self),
            rolled_up.unwrap_or_default(),
            "the rollup"
        );
        for topic in windows::SIDE_TOPICS {
            let found = self.read_all(topic);
            assert!(found.is_empty(), "{topic} holds {found:?}");
        }
        if let Some(source) = self.source.clone() {
            let found = links::check(self, &source);
            self.tally.mirrored = found.mirrored;
            self.tally.mirrors_stopped = found.mirrors_stopped;
        }
        // The end is checked again after a restart, but the bursts are sent once.
        if std::mem::take(&mut self.has_bursts) {
            self.check_bursts();
        }
        self.check_panics();
    }

    fn check_bursts(&mut self) {
        let mut client = self.client();
        let producing = self.clients.spawn(async move {
            topics::ensure(&mut client, bursts::SOURCE, bursts::PARTITIONS, &[]).await;
            let declaration = bursts::declaration();
            let configs = [("aggregation", declaration.as_str())];
            topics::ensure(&mut client, bursts::DERIVED, 2, &configs).await;
            bursts::produce(client).await;
        });
        self.until("the bursts are sent", |_| producing.is_finished());
        self.until("the bursts have their results", |world| {
            world.unled().is_none()
                && (!world.read_all(bursts::LATE).is_empty()
                    || world.results(bursts::DERIVED).len() as i64 >= bursts::WINDOWS)
        });
        let late = self.read_all(bursts::LATE);
        assert!(late.is_empty(), "records of a burst are late: {late:?}");
        let results = self.results(bursts::DERIVED);
        let counts = Vec::from_iter(results.iter().map(|(_, (count, _))| *count));
        let expected = [i64::from(bursts::PARTITIONS); bursts::WINDOWS as usize];
        assert_eq!(counts, expected, "records of a burst are missing");
    }

    /// Checks that every broker has the topics that administrators were promised, and no deleted
    /// ones.
    fn check_topics(&self) {
        for (name, fate) in self.topics.fates() {
            for broker in self.brokers() {
                let there = broker
                    .node
                    .controller
                    .read(|image| image.topic(&name).map(|topic| topic.topic_id));
                let is_so = match fate {
                    Fate::Absent => there.is_none(),
                    Fate::Exists(id) => there == Some(id),
                    Fate::Unknown => true,
                };
                assert!(
                    is_so,
                    "{name} is to be {fate:?}; broker {} has {there:?}",
                    broker.node.id()
                );
            }
            if let Fate::Exists(id) = fate {
                let ends = self.brokers().filter_map(|broker| {
                    let partition = broker.node.topics.by_id(id)?.partition(0)?;
                    Some(partition.view().high_watermark())
                });
                let (end, promised) = (ends.max(), self.topics.end(id));
                assert!(
                    end.is_some_and(|end| end >= promised),
                    "{name} ends at {end:?}; {promised} records were acknowledged"
                );
            }
        }
    }

    /// The committed records and open transactions of a partition.
    fn read_transfers(&self, index: i32) -> transfers::Reader {
        transfers::Reader::of(self.batches(transfers::TOPIC, index))
    }

    pub(super) fn results(&self, topic: &str) -> Vec<(windows::Window, windows::Sums)> {
        self.read_all(topic)
            .into_iter()
            .map(|(json, timestamp)| {
                windows::result(&json, timestamp).unwrap_or_else(|| panic!("a result is {json}"))
            })
            .collect()
    }
}
