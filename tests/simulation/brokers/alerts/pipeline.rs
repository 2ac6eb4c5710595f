//! The producer of readings, and the jobs and rules that read them.
//!
//! ```text
//! readings -> extremes [-> extremes-rolled-up] -> extreme-alerts
//! ```

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::produce_request::PartitionProduceData;

use super::Shared;
use crate::client::Client;
use crate::topics;
use crate::windows::{now_ms, send};

pub const SOURCE: &str = "readings";
pub const JOB: &str = "extremes";
pub const ROLLUP: &str = "extremes-rolled-up";
pub const ALERTS: &str = "extreme-alerts";
pub const RULES: [&str; 2] = [HIGH, LOW];
pub const HIGH: &str = "High";
const LOW: &str = "Low";
/// The windows that the rules are evaluated on end at multiples of this, or in between too.
pub const WINDOW_MS: i64 = 4_000;
const PARTITIONS: i32 = 2;

#[derive(Debug, Clone, Copy)]
pub struct Pipeline {
    pub has_rollup: bool,
    pub has_append_time: bool,
}

impl Pipeline {
    /// The derived topics, each after its source.
    pub fn jobs(self) -> Vec<&'static str> {
        match self.has_rollup {
            true => vec![JOB, ROLLUP, ALERTS],
            false => vec![JOB, ALERTS],
        }
    }

    pub fn declaration(self, topic: &str) -> String {
        let time = match self.has_append_time {
            true => "append",
            // No record is late, however long the producer is held up.
            false => "{ field: t, unit: ms, idle_timeout: 1h }",
        };
        let results = if self.has_rollup { ROLLUP } else { JOB };
        match topic {
            JOB => format!(
                "\
topic: {JOB}
from: {{ topic: {SOURCE}, format: json }}
time: {time}
group_by: [k]
window: {{ tumbling: 2s }}
aggregate:
  peak: max(v)
  trough: min(v)
"
            ),
            ROLLUP => format!(
                "\
topic: {ROLLUP}
from: {{ topic: {JOB} }}
time: record
group_by: [k]
window: {{ tumbling: {WINDOW_MS}ms }}
aggregate:
  peak: max(peak)
  trough: min(trough)
"
            ),
            _ => format!(
                "\
topic: {ALERTS}
from: {{ topic: {results} }}
rules:
  - {{ alert: {HIGH}, expr: peak > 100 }}
  - {{ alert: {LOW}, expr: trough < 0 }}
notify: [ops]
"
            ),
        }
    }

    pub async fn create(self, client: &mut Client, topic: &str) {
        let declaration = self.declaration(topic);
        let config = match topic {
            SOURCE => ("message.timestamp.type", "LogAppendTime"),
            _ => ("aggregation", declaration.as_str()),
        };
        topics::ensure(client, topic, PARTITIONS, &[config]).await;
    }
}

/// A record of the source.
#[derive(Debug)]
pub struct Reading {
    pub partition: i32,
    pub key: String,
    pub value: i64,
    pub time_ms: i64,
    /// True if the jobs go by the time of the append instead.
    pub has_append_time: bool,
}

impl Reading {
    /// The rule that fires for the window and the key of this record.
    pub fn fires(&self) -> Option<&'static str> {
        match self.value {
            101.. => Some(HIGH),
            ..0 => Some(LOW),
            _ => None,
        }
    }
}

/// How the producer behaves.
#[derive(Debug, Default)]
pub struct Producer {
    pub is_quiet: bool,
    /// Writes CSV, which the job cannot read.
    pub has_other_format: bool,
    /// The keys and values of the next records.
    pub next: Vec<(String, i64)>,
    pub is_sending: bool,
}

/// Sends a record at a time to the partitions in turn. It is not idempotent, so that it outlives
/// its topic; a duplicate changes no maximum.
pub async fn produce(mut client: Client, shared: Shared, has_append_time: bool) {
    for partition in (0..PARTITIONS).cycle() {
        client.pause(800).await;
        let (reading, value) = {
            let mut state = shared.lock();
            if state.producer.is_quiet {
                continue;
            }
            // The sender of an incident is dead until some time after its alert was heard.
            let mut keys = state.model.firing_keys();
            keys.extend(["a", "b", "c"].map(str::to_owned));
            let (key, value) = state.producer.next.pop().unwrap_or_else(|| {
                (
                    client.random.one_of(&keys).clone(),
                    client.random.below(101) as i64,
                )
            });
            let time_ms = now_ms();
            let text = match state.producer.has_other_format {
                true => format!("{key},{value},{time_ms}"),
                false => json(&key, value, time_ms),
            };
            let reading = Reading {
                partition,
                key,
                value,
                time_ms,
                has_append_time,
            };
            state.model.sending(&reading);
            state.producer.is_sending = true;
            (reading, text)
        };
        send_text(&mut client, &reading, &value).await;
        let mut state = shared.lock();
        state.producer.is_sending = false;
        (state.model).acknowledged(&reading, PARTITIONS as usize, now_ms());
    }
}

/// Sends a high reading and then normal ones to each partition, and tells the model if it has one.
pub async fn send_old_incident(mut client: Client, key: &str, age_ms: i64, model: Option<Shared>) {
    let start_ms = now_ms() - age_ms;
    for (window, value) in (0..).zip([500, 50, 50, 50]) {
        for partition in 0..PARTITIONS {
            let reading = Reading {
                partition,
                key: key.to_owned(),
                value,
                time_ms: start_ms + window * WINDOW_MS,
                has_append_time: false,
            };
            if let Some(shared) = &model {
                shared.lock().model.sending(&reading);
            }
            send_text(&mut client, &reading, &json(key, value, reading.time_ms)).await;
            if let Some(shared) = &model {
                (shared.lock().model).acknowledged(&reading, PARTITIONS as usize, now_ms());
            }
        }
    }
}

fn json(key: &str, value: i64, time_ms: i64) -> String {
    format!(r#"{{"k":"{key}","v":{value},"t":{time_ms}}}"#)
}

async fn send_text(client: &mut Client, reading: &Reading, text: &str) {
    let batch = BatchBuilder::new().record(reading.time_ms, None, Some(text.as_bytes()));
    let data = PartitionProduceData::default()
        .with_index(reading.partition)
        .with_records(Some(batch.build().expect("a batch of a valid record")));
    send(client, SOURCE, data).await;
}
