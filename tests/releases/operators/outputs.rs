//! Reads the outputs of the jobs as lines that have only what a job promises. So another engine may
//! batch and order its work differently, but it cannot lose or repeat a result.

use std::collections::BTreeMap;

use serde_json::Value;
use streamgauge_client::ConsumedRecord;
use streamgauge_tests::broker::Broker;

use crate::reader::Reader;

/// How the records of a topic are compared. A job names this in its `description`.
#[derive(Clone, Copy)]
pub enum Comparison {
    /// Each record must be there as often as the release wrote it, in any order.
    AllRecords,
    /// The order must be the same too.
    RecordsInOrder,
    /// The last value of each key must be the same, apart from the number of its revision.
    FinalRows,
    /// Each alert must go through the same states. Times and reminders may depend on the clock.
    AlertTransitions,
}

struct Record {
    partition: i32,
    key: String,
    value: Option<String>,
}

/// The outputs of all jobs in these YAML files.
pub fn read(broker: &Broker, files: &[&str]) -> String {
    let mut reader = Reader::connect(broker);
    let mut outputs = String::new();
    for (topic, comparison) in files.iter().flat_map(|file| topics(file)) {
        let mut records = Vec::from_iter(reader.records(topic).iter().map(Record::of));
        // This alert is about the last hour of the clock, so it depends on the directory's age.
        records.retain(|it| !it.key.contains("ResultsIncomplete"));
        drop_resolved_stalls(&mut records);
        for line in comparison.lines(records) {
            outputs += &format!("{topic} {line}\n");
        }
    }
    outputs
}

/// On a starved machine, the last of a hundred jobs can take over 30 s to start, and its rules then
/// raise `RuleBlind`. Such an alert counts as an output until it has resolved.
fn drop_resolved_stalls(records: &mut Vec<Record>) {
    let states = records.iter().map(|it| (it.key.clone(), it.stall_state()));
    let last_states = BTreeMap::from_iter(states);
    let resolved = Some(Value::from("resolved"));
    records.retain(|it| it.stall_state().is_none() || last_states[&it.key] != resolved);
}

/// The derived topics of a file, and their topics for late records.
pub fn topics(file: &str) -> Vec<(&str, Comparison)> {
    let mut topics = Vec::new();
    for job in file.split("---\n") {
        let field = |start: &str| job.lines().find_map(|line| line.strip_prefix(start));
        let comparison = match field("description: ") {
            Some("all records") => Comparison::AllRecords,
            Some("records in order") => Comparison::RecordsInOrder,
            Some("final rows") => Comparison::FinalRows,
            Some("alert transitions") => Comparison::AlertTransitions,
            _ => panic!("the description names no comparison:\n{job}"),
        };
        topics.push((field("topic: ").expect("a topic"), comparison));
        if let Some(late) = field("late: { topic: ") {
            topics.push((late.trim_end_matches(" }"), Comparison::AllRecords));
        }
    }
    topics
}

impl Comparison {
    fn lines(self, records: Vec<Record>) -> Vec<String> {
        let mut lines: Vec<String> = match self {
            Comparison::RecordsInOrder => return records.iter().map(Record::line).collect(),
            Comparison::AlertTransitions => return transitions(&records),
            Comparison::AllRecords => records.iter().map(Record::line).collect(),
            Comparison::FinalRows => final_rows(records).map(|row| row.line()).collect(),
        };
        lines.sort();
        lines
    }
}

impl Record {
    fn of(record: &ConsumedRecord) -> Record {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
        Record {
            partition: record.partition,
            key: record.key.as_deref().map_or("null".to_owned(), text),
            value: record.value.as_deref().map(text),
        }
    }

    /// The alert's `state`, if this is `RuleBlind` for a job that is behind.
    fn stall_state(&self) -> Option<Value> {
        let value = (self.value.as_ref()).filter(|_| self.key.contains("RuleBlind"))?;
        let mut change: Value = serde_json::from_str(value).expect("an alert record is JSON");
        (change["expr"] == "not evaluated up to now").then(|| change["state"].take())
    }

    fn line(&self) -> String {
        let value = self.value.as_deref().unwrap_or("tombstone");
        format!("{} {} {value}", self.partition, self.key)
    }
}

fn final_rows(records: Vec<Record>) -> impl Iterator<Item = Record> {
    let by_key = records.into_iter();
    let by_key = by_key.map(|record| ((record.partition, record.key), record.value));
    let last: BTreeMap<_, _> = by_key.collect();
    last.into_iter().filter_map(|((partition, key), value)| {
        let value = Some(without_revision(&value?));
        Some(Record {
            partition,
            key,
            value,
        })
    })
}

fn without_revision(value: &str) -> String {
    match value.split_once(r#","revision":"#) {
        Some((before, after)) => before.to_owned() + after.trim_start_matches(char::is_numeric),
        None => value.to_owned(),
    }
}

/// The changes of state, by alert. Each says whether it has the `since` of the one before it.
fn transitions(records: &[Record]) -> Vec<String> {
    let mut alerts: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for record in records {
        let change: Value = serde_json::from_str(record.value.as_ref().expect("a value"))
            .expect("an alert record is JSON");
        if change["before"] != change["state"] {
            alerts.entry(&record.key).or_default().push(change);
        }
    }
    let mut lines = Vec::new();
    for (key, changes) in &alerts {
        let mut last_since = None;
        for change in changes {
            let [before, state, value, reason, since] =
                ["before", "state", "value", "reason", "since"].map(|name| &change[name]);
            // Earlier releases gave this reason without its first words.
            let reason = reason.to_string().replace("the data stopped: ", "");
            let continues = last_since.replace(since) == Some(since);
            lines.push(format!(
                "{key} {before} to {state}, value {value}, reason {reason}, continues {continues}"
            ));
        }
    }
    lines
}
