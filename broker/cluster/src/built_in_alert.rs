//! The records of the alerts that brokers raise themselves, without a rule: `LinkDown`, and those
//! of `alerting::built_in`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use streamgauge_physical_plan::alert::change::{Change, State, Time};

pub const LINK_DOWN: &str = "LinkDown";

/// Builds a firing alert without receivers. If it is already firing, `before` is its last record,
/// whose start time is kept.
pub fn firing(
    name: &str,
    labels: BTreeMap<String, String>,
    summary: String,
    before: Option<&Change>,
    since_ms: i64,
    now_ms: i64,
) -> Change {
    let now = Time::new(now_ms);
    Change {
        alert: name.to_owned(),
        state: State::Firing,
        labels,
        annotations: [("summary".to_owned(), summary)].into(),
        value: Value::Null,
        values: Map::new(),
        expr: String::new(),
        source: String::new(),
        window_start: now,
        window_end: now,
        since: before.map_or(Time::new(since_ms), |it| it.since),
        fired_at: before.map_or(Some(now), |it| it.fired_at),
        reason: None,
        is_event: false,
        lacks_data: false,
        notify: Vec::new(),
        group: BTreeMap::new(),
    }
}

/// Builds the record that resolves a firing alert.
pub fn resolved(firing: Change, reason: Option<String>, now_ms: i64) -> Change {
    let now = Time::new(now_ms);
    Change {
        state: State::Resolved,
        window_start: now,
        window_end: now,
        reason,
        ..firing
    }
}
