//! Random jobs, and how they are declared.

use std::fmt::Write as _;

use serde_json::{Value, json};
use streamgauge_tests::random::Random;

use crate::column::{Column, columns, condition};
use crate::stream::{CLOSING, Record};
use crate::window::Window;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// The timestamp of the Kafka record.
    Record,
    /// The field `t`, in milliseconds.
    Field,
}

pub struct Group {
    pub name: &'static str,
    pub declared: &'static str,
    pub sql_type: &'static str,
    of: fn(&Record) -> Value,
}

const GROUPS: [Group; 5] = [
    Group {
        name: "shop",
        declared: "shop",
        sql_type: "STRING",
        of: |record| json!(record.shop),
    },
    Group {
        name: "country",
        declared: "customer.country",
        sql_type: "STRING",
        of: |record| json!(record.country),
    },
    Group {
        name: "state",
        declared: "upper(status)",
        sql_type: "STRING",
        of: |record| json!(record.status.map(str::to_uppercase)),
    },
    Group {
        name: "pieces",
        declared: "quantity",
        sql_type: "BIGINT",
        of: |record| json!(record.quantity),
    },
    Group {
        name: "flagged",
        declared: "flag IS TRUE",
        sql_type: "BOOLEAN",
        of: |record| json!(record.flag == Some(true)),
    },
];

/// A job that both systems run.
pub struct Job {
    pub seed: u64,
    pub partitions: i32,
    pub time: Time,
    pub bound_ms: i64,
    /// Only with a single partition: elsewhere it depends on the order in which partitions are
    /// read whether a record is late.
    pub has_late_records: bool,
    pub window: Window,
    pub condition: Option<String>,
    pub groups: Vec<&'static Group>,
    pub columns: Vec<Column>,
    pub having: Option<String>,
    /// Whether results are also written before their window is over.
    pub has_early_results: bool,
}

impl Job {
    pub fn random(seed: u64, random: &mut Random) -> Job {
        let has_late_records = seed.is_multiple_of(2);
        let window = Window::random(seed, random);
        let mut groups = Vec::new();
        for _ in 0..random.below(3) {
            let group = &GROUPS[random.below(GROUPS.len() as u64) as usize];
            if groups.iter().all(|known: &&Group| known.name != group.name) {
                groups.push(group);
            }
        }
        let has_early_results = random.one_in(4);
        let least_bound = if has_late_records { 0 } else { 1 };
        Job {
            seed,
            has_early_results,
            partitions: if has_late_records { 1 } else { 3 },
            time: if window.zone.is_none() && random.one_in(3) {
                Time::Record
            } else {
                Time::Field
            },
            bound_ms: window.step_ms * random.one_of(&[least_bound, 4, 10, 40]),
            has_late_records,
            window,
            condition: (!random.one_in(3)).then(|| condition(random)),
            groups,
            columns: columns(random),
            having: random
                .one_in(2)
                .then(|| (*random.one_of(&["n >= 3", "n % 2 = 1", "(total > 5 OR n = 1)"])).into()),
        }
    }

    pub fn source(&self) -> String {
        format!("source-{}", self.seed)
    }

    pub fn derived(&self) -> String {
        format!("derived-{}", self.seed)
    }

    /// The topic with Flink's results.
    pub fn flink(&self) -> String {
        format!("flink-{}", self.seed)
    }

    pub fn group_of(&self, record: &Record) -> Vec<Value> {
        self.groups.iter().map(|group| (group.of)(record)).collect()
    }

    /// The names of the columns that tell results apart.
    pub fn key(&self) -> impl Iterator<Item = &'static str> {
        let groups = self.groups.iter().map(|group| group.name);
        ["window_start", "window_end"].into_iter().chain(groups)
    }

    /// The declaration. It drops late records as Flink does, and lets all closing records through,
    /// and their results.
    pub fn declaration(&self) -> String {
        let mut text = format!(
            "topic: {}\npartitions: 2\nfrom: {{ topic: {} }}\ntime: {{ {}max_out_of_orderness: {}ms, idle_timeout: 1s }}\nallowed_lateness: 0s\nwindow: {}\n",
            self.derived(),
            self.source(),
            match self.time {
                Time::Record => "",
                Time::Field => "field: t, unit: ms, ",
            },
            self.bound_ms,
            self.window.declared,
        );
        if let Some(condition) = &self.condition {
            _ = writeln!(text, "where: \"({condition}) OR closing\"");
        }
        if !self.groups.is_empty() {
            text.push_str("group_by:\n");
        }
        for group in &self.groups {
            _ = writeln!(text, "  {}: \"{}\"", group.name, group.declared);
        }
        if self.has_early_results {
            text.push_str("emit: on_change\n");
        }
        text.push_str("aggregate:\n");
        for column in &self.columns {
            _ = writeln!(text, "  {}: \"{}\"", column.name, column.declared);
        }
        if let Some(having) = &self.having {
            _ = writeln!(text, "having: \"{having} OR window_end > '{CLOSING}'\"");
        }
        text
    }
}
