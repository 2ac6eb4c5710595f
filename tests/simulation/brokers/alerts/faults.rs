//! What the operator does to the pipeline, and what happens to the brokers meanwhile.

use super::model::BOUND_MS;
use super::pipeline::{HIGH, JOB, RULES, SOURCE};
use super::{Run, note};
use crate::changes::{self, PAUSED};
use crate::host::world_ms;
use crate::topics::{self, Fate};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Of any job, that of the rules included.
    Pause,
    Limit,
    /// Retention deletes records while the first job is paused for a short time.
    Retention,
    /// A job renames the column of one rule.
    ChangedColumn,
    DeletedJob,
    DeletedSource,
    /// The producer changes its format.
    Unreadable,
}

pub const FAULTS: [Fault; 7] = [
    Fault::Pause,
    Fault::Limit,
    Fault::Retention,
    Fault::ChangedColumn,
    Fault::DeletedJob,
    Fault::DeletedSource,
    Fault::Unreadable,
];

impl Run {
    /// Does something that must page nobody.
    pub(super) fn do_no_harm(&mut self) {
        match self.random.below(4) {
            0 => {
                note(format_args!("the source is quiet"));
                self.until("all is heard", |state| state.model.is_calm());
                self.shared.lock().producer.is_quiet = true;
                self.wait(BOUND_MS);
                self.shared.lock().producer.is_quiet = false;
            }
            1 => {
                let job = *self.random.one_of(&self.pipeline.jobs());
                self.set(job, PAUSED, "true");
                self.live(8_000);
                self.set(job, PAUSED, "false");
            }
            2 => {
                let changed = self.pipeline.declaration(JOB) + "where: k <> 'none'\n";
                self.set(JOB, "aggregation", &changed);
            }
            _ => self.restart_in_turn(),
        }
        self.live(15_000);
    }

    pub(super) fn break_and_repair(&mut self, fault: Fault) {
        let mut jobs = self.pipeline.jobs();
        if fault != Fault::Pause {
            jobs.pop();
        }
        let job = match fault {
            Fault::Retention | Fault::DeletedSource => JOB,
            _ => *self.random.one_of(&jobs),
        };
        let rules: &[&str] = match fault {
            Fault::ChangedColumn => &[HIGH],
            _ => &RULES,
        };
        // A job that lacks a column is broken for all rules behind it.
        let affected = if jobs.last() == Some(&job) {
            rules
        } else {
            &RULES
        };
        note(format_args!("{fault:?}, job {job}"));
        self.shared.lock().model.wrong(affected, i64::MAX);
        self.inject(fault, job);
        let since_ms = world_ms();
        self.cause_incidents();
        self.disturb_brokers(|run| {
            run.shared.lock().model.wrong(affected, i64::MAX);
            run.await_blindness(fault, rules, since_ms);
            let longer_ms = run.random.below(30_000) as i64;
            run.live(longer_ms);
        });
        note(format_args!("the repair begins"));
        self.shared.lock().model.wrong(affected, i64::MAX);
        self.repair(fault, job);
        self.shared.lock().model.wrong(affected, world_ms());
        self.until("the rules are evaluated again", |state| {
            state.model.is_calm()
        });
    }

    fn inject(&mut self, fault: Fault, job: &'static str) {
        let declaration = self.pipeline.declaration(job);
        if !matches!(fault, Fault::Pause | Fault::Limit | Fault::Unreadable) {
            self.shared.lock().model.expect_deletions();
        }
        match fault {
            Fault::Pause => self.set(job, PAUSED, "true"),
            Fault::Limit => {
                let limited = declaration + "limits: { groups_per_partition: 1 }\n";
                self.set(job, "aggregation", &limited);
            }
            Fault::Retention => {
                self.set(job, PAUSED, "true");
                self.set(SOURCE, "retention.bytes", "1");
                self.live(15_000);
                self.set(SOURCE, "retention.bytes", "-1");
                self.set(job, PAUSED, "false");
            }
            Fault::ChangedColumn => {
                self.set(job, "aggregation", &declaration.replace("peak:", "top:"));
            }
            Fault::DeletedJob => self.delete(job),
            Fault::DeletedSource => {
                // The producer's request for metadata would create the topic.
                self.shared.lock().producer.is_quiet = true;
                self.until("the producer rests", |state| !state.producer.is_sending);
                self.delete(SOURCE);
                if self.random.one_in(2) {
                    self.restore_source();
                }
            }
            Fault::Unreadable => self.shared.lock().producer.has_other_format = true,
        }
    }

    /// Rules that are certainly not evaluated must be reported, even if they would not fire.
    fn await_blindness(&mut self, fault: Fault, rules: &[&str], since_ms: i64) {
        let is_certain = !matches!(fault, Fault::Retention | Fault::Limit);
        let shared = self.shared.clone();
        while !rules.iter().all(|rule| shared.lock().model.is_blind(rule)) {
            if shared.lock().model.is_overdue(since_ms, world_ms()) {
                assert!(
                    !is_certain,
                    "RuleBlind is not heard after {fault:?}; {}",
                    self.world.state()
                );
                return;
            }
            if self.random.one_in(15) {
                self.cause_incidents();
            }
            self.wait(1_000);
        }
    }

    /// After a pause or a limit, the receiver must still hear of all alerts.
    fn repair(&mut self, fault: Fault, job: &'static str) {
        if !matches!(fault, Fault::Pause | Fault::Limit) {
            self.shared.lock().model.give_up_blind();
        }
        match fault {
            Fault::Pause => self.set(job, PAUSED, "false"),
            Fault::Limit | Fault::ChangedColumn => {
                self.set(job, "aggregation", &self.pipeline.declaration(job));
            }
            Fault::Retention | Fault::DeletedSource => {
                self.restore_source();
                self.set(job, "aggregation.reset", "earliest");
            }
            Fault::DeletedJob => {
                self.create(job);
                let jobs = self.pipeline.jobs().into_iter();
                for reader in jobs.skip_while(|it| *it != job).skip(1) {
                    self.delete(reader);
                    self.create(reader);
                }
            }
            Fault::Unreadable => self.shared.lock().producer.has_other_format = false,
        }
    }

    fn restore_source(&mut self) {
        self.create(SOURCE);
        self.shared.lock().producer.is_quiet = false;
    }

    /// Lets brokers fail before or during `meanwhile`, or not at all. They all serve afterwards.
    fn disturb_brokers(&mut self, meanwhile: impl FnOnce(&mut Run)) {
        let node = self.random.below(self.nodes as u64) as usize;
        match self.random.below(6) {
            0 | 1 => {
                note(format_args!("random faults begin"));
                self.shared.lock().model.outage_until(i64::MAX);
                self.world.trouble(5_000 + self.random.below(25_000));
                self.world.settle();
                self.shared.lock().model.outage_until(world_ms());
                note(format_args!("random faults have ended"));
                meanwhile(self);
            }
            // A majority is left, so the bound holds.
            choice @ (2 | 3) if self.nodes > 1 => {
                self.shared.lock().model.wrong(&RULES, i64::MAX);
                if choice == 2 {
                    note(format_args!("node {node} is down"));
                    self.world.take_down(node, 3_600_000);
                } else {
                    note(format_args!("node {node} is cut off"));
                    self.world.isolate(node);
                }
                meanwhile(self);
                self.world.settle();
                self.shared.lock().model.wrong(&RULES, world_ms());
            }
            4 => {
                meanwhile(self);
                self.restart_in_turn();
            }
            _ => meanwhile(self),
        }
    }

    fn restart_in_turn(&mut self) {
        for node in 0..self.nodes {
            note(format_args!("node {node} restarts"));
            self.world.take_down(node, 4_000);
            self.live(4_000);
            self.world.settle();
            self.wait(4_000);
        }
    }

    fn set(&mut self, topic: &'static str, name: &'static str, value: &str) {
        note(format_args!("{name} of {topic} is set to {value:?}"));
        let value = value.to_owned();
        self.operate(|mut client| async move {
            while !changes::set(&mut client, topic, name, &value).await {
                client.pause(300).await;
            }
        });
    }

    fn delete(&mut self, topic: &'static str) {
        self.operate(|mut client| async move {
            while topics::delete(&mut client, topic, Fate::Unknown).await != Fate::Absent {
                client.pause(300).await;
            }
        });
    }
}
