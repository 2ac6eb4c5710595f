//! Shows each alert change, and a few results: the end of the window, the topic, the group and the
//! aggregates.
//!
//! ```text
//! 12:00:05  revenue-live       shop=amber                 orders=12  revenue=341.20
//! ```

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use streamgauge_client::ConsumedRecord;

/// The minimum time between two printed results of one job.
const RESULT_INTERVAL_MS: i64 = 300_000;
/// The interval with several brokers, shorter to show that the cluster survives a killed broker.
const CLUSTER_RESULT_INTERVAL_MS: i64 = 4_000;

const COLUMNS_MAX: usize = 3;

/// Formats alert changes and a sample of the results as lines for the terminal.
#[derive(Debug)]
pub(super) struct Screen {
    interval_ms: i64,
    /// When the next result of each topic may be printed.
    next_result_at_ms: BTreeMap<String, i64>,
}

enum Line {
    Alert(String),
    Result(String),
}

impl Screen {
    pub fn new(brokers: u16) -> Screen {
        Screen {
            interval_ms: if brokers > 1 {
                CLUSTER_RESULT_INTERVAL_MS
            } else {
                RESULT_INTERVAL_MS
            },
            next_result_at_ms: BTreeMap::new(),
        }
    }

    pub fn lines(&mut self, records: &[ConsumedRecord], now_ms: i64) -> String {
        let mut text = String::new();
        for record in records {
            let is_due = self.next_result_at_ms.get(&record.topic) <= Some(&now_ms);
            match line_of(record) {
                Some(Line::Alert(line)) => text += &(line + "\n"),
                Some(Line::Result(line)) if is_due => {
                    self.next_result_at_ms
                        .insert(record.topic.clone(), now_ms + self.interval_ms);
                    text += &(line + "\n");
                }
                _ => {}
            }
        }
        text
    }
}

/// Formats a record. `None` for tombstones, and for alert changes other than firing or resolving.
fn line_of(record: &ConsumedRecord) -> Option<Line> {
    record.value.as_ref()?;
    let object = |bytes: &Option<bytes::Bytes>| -> Map<String, Value> {
        let bytes = bytes.as_deref().unwrap_or_default();
        serde_json::from_slice(bytes).unwrap_or_default()
    };
    let (key, value) = (object(&record.key), object(&record.value));
    // Add 1 to get the window's end: a result's timestamp is its window's last millisecond.
    let time = time_of_day(record.timestamp + 1);
    if let (Some(Value::String(alert)), Some(Value::String(state))) =
        (value.get("alert"), value.get("state"))
    {
        let annotations = value.get("annotations");
        let summary = annotations.and_then(|annotations| annotations.get("summary"));
        let summary = summary.and_then(Value::as_str).unwrap_or_default();
        let before = value.get("before").and_then(Value::as_str);
        let is_news = matches!(&**state, "firing" | "resolved") && before != Some(state);
        return is_news.then(|| Line::Alert(format!("{time}  {alert} {state}: {summary}")));
    }
    // Omit the window bounds, which both the key and the value contain.
    let group = pairs(key.iter().filter(|(name, _)| !name.starts_with("window_")));
    let columns = pairs(
        value
            .iter()
            .filter(|(name, _)| !key.contains_key(*name))
            .take(COLUMNS_MAX),
    );
    Some(Line::Result(format!(
        "{time}  {:<18} {group:<28} {columns}",
        record.topic
    )))
}

fn pairs<'a>(fields: impl Iterator<Item = (&'a String, &'a Value)>) -> String {
    let pairs: Vec<String> = fields
        .map(|(name, value)| match value {
            Value::String(text) => format!("{name}={text}"),
            Value::Number(number) => format!("{name}={}", rounded(&number.to_string())),
            other => format!("{name}={other}"),
        })
        .collect();
    pairs.join("  ")
}

/// Rounds to at most four digits after the point, because averages can have many.
fn rounded(number: &str) -> String {
    match number.parse::<f64>() {
        Ok(value) if number.contains('.') && !number.contains(['e', 'E']) => {
            let decimals = number.len() - number.find('.').unwrap_or(0) - 1;
            format!("{value:.*}", decimals.min(4))
        }
        _ => number.to_owned(),
    }
}

/// Formats a timestamp as `HH:MM:SS` in UTC.
fn time_of_day(milliseconds: i64) -> String {
    let second = milliseconds.div_euclid(1000).rem_euclid(24 * 60 * 60);
    format!(
        "{:02}:{:02}:{:02}",
        second / 3600,
        second / 60 % 60,
        second % 60
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(topic: &str, key: &str, value: &str) -> ConsumedRecord {
        ConsumedRecord {
            topic: topic.to_owned(),
            partition: 0,
            offset: 0,
            timestamp: 1_767_268_804_999,
            key: Some(key.to_owned().into()),
            value: Some(value.to_owned().into()),
            headers: Vec::new(),
        }
    }

    #[test]
    fn a_result_shows_when_its_window_ended_its_group_and_its_columns() {
        let mut screen = Screen::new(1);
        let result = record(
            "revenue-live",
            r#"{"shop":"amber","window_start":"a","window_end":"b"}"#,
            r#"{"window_start":"a","window_end":"b","shop":"amber","orders":12,"revenue":341.2,"mean":1.23456789}"#,
        );
        assert_eq!(
            screen.lines(&[result], 0),
            "12:00:05  revenue-live       shop=amber                   orders=12  revenue=341.2  mean=1.2346\n"
        );
    }

    #[test]
    fn an_alert_is_shown_when_it_fires_and_when_it_is_over() {
        let mut screen = Screen::new(1);
        let mut line = |before: &str, state: &str| {
            let value = format!(
                r#"{{"alert":"Low","state":"{state}","before":"{before}","annotations":{{"summary":"amber took 3"}}}}"#
            );
            screen.lines(&[record("alerts", r#"{"alert":"Low"}"#, &value)], 0)
        };
        assert_eq!(line("inactive", "pending"), "");
        assert_eq!(
            line("pending", "firing"),
            "12:00:05  Low firing: amber took 3\n"
        );
        assert_eq!(line("firing", "firing"), "");
        assert_eq!(
            line("firing", "resolved"),
            "12:00:05  Low resolved: amber took 3\n"
        );
    }

    #[test]
    fn each_job_shows_one_result_in_an_interval() {
        let mut screen = Screen::new(1);
        let records = ["a", "a", "b"].map(|topic| record(topic, "{}", "{}"));
        let counts = [0, 60_000, RESULT_INTERVAL_MS]
            .map(|now_ms| screen.lines(&records, now_ms).lines().count());
        assert_eq!(counts, [2, 0, 2]);
    }
}
