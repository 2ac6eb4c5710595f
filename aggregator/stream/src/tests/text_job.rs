//! A small job over CSV for the tests of combine and merge. Records have the form
//! `event_time,group,amount`, with times in milliseconds.
//!
//! An empty amount is NULL, and the group `-` is filtered out. Anything else that does not parse is
//! a bad record.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_common::decimal::Decimal;
use streamgauge_common::fault::Fault;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::Value;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;

/// The parts of the job's declaration that tests vary.
#[derive(Debug, Clone)]
pub struct TextJob {
    /// The members of the mapping `window`.
    pub window: String,
    pub bound_ms: i64,
    pub idle_timeout_ms: Option<i64>,
    pub max_ahead_ms: i64,
    pub allowed_lateness_ms: i64,
    /// Further lines of the declaration.
    pub fields: &'static str,
    /// If false, the least and the greatest amount have accumulators of their own.
    pub has_summary: bool,
    /// If true, a record's timestamp is its event time.
    pub has_record_time: bool,
}

/// The aggregates of a job that has a summary. Those of the others give the same results.
pub const FUNCTIONS: [AggregateFunction; 5] = [
    AggregateFunction::Count,
    AggregateFunction::Sum,
    AggregateFunction::Min,
    AggregateFunction::Max,
    AggregateFunction::Avg,
];

/// Why a record without commas is bad.
pub const MALFORMED: &str = Fault::CsvTooFew.text();

impl TextJob {
    pub fn new(window_ms: i64, bound_ms: i64) -> TextJob {
        TextJob {
            window: format!("tumbling: {window_ms}ms"),
            bound_ms,
            idle_timeout_ms: None,
            max_ahead_ms: i64::MAX,
            allowed_lateness_ms: 0,
            fields: "",
            has_summary: true,
            has_record_time: false,
        }
    }

    pub fn plan(&self) -> Arc<Plan> {
        let time = match self.has_record_time {
            true => "",
            false => "field: 'to_timestamp_ltz(ms, 3)', ",
        };
        let extremes = match self.has_summary {
            true => "low: min(amount), high: max(amount)",
            false => "low: 'min_by(amount, amount)', high: 'max_by(amount, amount)'",
        };
        let text = format!(
            "topic: results
from: {{ topic: orders, format: {{ csv: [ms: number, shop, amount: number] }} }}
time: {{ {time}max_out_of_orderness: {}ms }}
where: shop <> '-'
group_by: [shop]
window: {{ {} }}
aggregate: {{ n: count(amount), total: sum(amount), {extremes}, mean: avg(amount) }}
allowed_lateness: {}ms
late: {{ topic: late }}
dead_letter: {{ topic: bad }}
{}",
            self.bound_ms, self.window, self.allowed_lateness_ms, self.fields
        );
        let mut plan = Plan::compile(&parse_declarations(&text, "t.yaml").unwrap()[0]).unwrap();
        // No duration of a declaration means "never", or is negative.
        plan.idle_timeout_ms = self.idle_timeout_ms.unwrap_or(i64::MAX);
        plan.max_ahead_ms = self.max_ahead_ms;
        plan.clock_lead_ms = i64::MAX;
        Arc::new(plan)
    }
}

/// `(event time, group, amount)`.
pub fn parse(value: Option<&[u8]>) -> Option<(i64, &str, Option<Decimal>)> {
    let text = std::str::from_utf8(value?).ok()?;
    let mut fields = text.split(',');
    let (time, group, amount) = (fields.next()?.parse().ok()?, fields.next()?, fields.next()?);
    let amount = match amount {
        "" => None,
        amount => Some(Decimal::parse(amount).ok()?),
    };
    Some((time, group, amount))
}

/// The canonical bytes of a group.
pub fn group_bytes(name: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Value::String(name.into()).encode(&mut bytes);
    bytes
}

/// The inverse of [`group_bytes`].
pub fn group_name(mut bytes: &[u8]) -> String {
    let name = Value::decode(&mut bytes).unwrap().to_json();
    name.trim_matches('"').to_owned()
}

/// A result's value in short, such as `0..10 a: 2 3 1 2 1.5 revision 1`, or its key, such as
/// `0..10 a`.
pub fn result_text(json: &[u8]) -> String {
    let members = std::str::from_utf8(json).unwrap().trim_matches(['{', '}']);
    let (mut bounds, mut group) = (Vec::new(), "");
    let (mut aggregates, mut revision) = (String::new(), String::new());
    for member in members.split(',') {
        let (name, value) = member.split_once(':').unwrap();
        let value = value.trim_matches('"');
        match name.trim_matches('"') {
            "window_start" | "window_end" => {
                bounds.push(read_timestamp(value).unwrap().to_string());
            }
            "shop" => group = value,
            "revision" => revision = format!(" revision {value}"),
            "n" => aggregates = format!(": {value}"),
            _ => aggregates.extend([" ", value]),
        }
    }
    format!("{} {group}{aggregates}{revision}", bounds.join(".."))
}

/// A batch of text records from `base_offset` on.
pub fn batch(base_offset: i64, values: &[&str]) -> Bytes {
    let builder = values.iter().fold(
        BatchBuilder::new().base_offset(base_offset),
        |builder, value| builder.record(7, None, Some(value.as_bytes())),
    );
    builder.build().unwrap()
}
