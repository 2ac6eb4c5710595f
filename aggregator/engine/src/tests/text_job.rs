//! A small job over text for the tests of combine and merge. Values have the form
//! `event_time,group,amount`.
//!
//! An empty amount is NULL, and the group `-` is filtered out. Anything else that does not parse is
//! a bad record.

use std::borrow::Cow;

use bytes::Bytes;
use streamgauge_protocol::batch::{BatchBuilder, RecordRef};

use crate::compiled::job::{Job, ResultText};
use crate::formats::decode::reading::Reading;
use crate::types::decimal::Decimal;
use crate::types::value::Value;
use crate::windowing::accumulator::row::{Place, RowState};
use crate::windowing::accumulator::{Accumulator, AggregateFunction};
use crate::windowing::emission::Emission;
use crate::windowing::window::{Window, WindowAssigner};

#[derive(Debug, Clone)]
pub struct TextJob {
    pub windows: WindowAssigner,
    pub bound_ms: i64,
    pub idle_timeout_ms: Option<i64>,
    pub max_ahead_ms: i64,
    pub allowed_lateness_ms: i64,
    pub emission: Emission,
    pub forget_after_ms: Option<i64>,
    pub keeps_latest_only: bool,
    /// Groups with this many records have no result.
    pub unwanted_count: i64,
    /// The aggregates share a summary. Otherwise each has an accumulator of its own.
    pub has_summary: bool,
}

pub const FUNCTIONS: [AggregateFunction; 5] = [
    AggregateFunction::Count,
    AggregateFunction::Sum,
    AggregateFunction::Min,
    AggregateFunction::Max,
    AggregateFunction::Avg,
];

impl TextJob {
    pub fn new(window_ms: i64, bound_ms: i64) -> TextJob {
        TextJob {
            windows: WindowAssigner::tumbling(window_ms, 0).unwrap(),
            bound_ms,
            idle_timeout_ms: None,
            max_ahead_ms: i64::MAX,
            allowed_lateness_ms: 0,
            emission: Emission::OnClose,
            forget_after_ms: None,
            keeps_latest_only: false,
            unwanted_count: -1,
            has_summary: true,
        }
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

impl Job for TextJob {
    type Scratch<'a> = Option<Value<'static>>;

    fn functions(&self) -> &[AggregateFunction] {
        &FUNCTIONS
    }

    fn windows(&self) -> WindowAssigner {
        self.windows.clone()
    }

    fn max_out_of_orderness_ms(&self) -> i64 {
        self.bound_ms
    }

    fn idle_timeout_ms(&self) -> Option<i64> {
        self.idle_timeout_ms
    }

    fn allowed_lateness_ms(&self) -> i64 {
        self.allowed_lateness_ms
    }

    fn emission(&self) -> Emission {
        self.emission
    }

    fn forget_after_ms(&self) -> Option<i64> {
        self.forget_after_ms
    }

    fn keeps_latest_only(&self) -> bool {
        self.keeps_latest_only
    }

    fn max_ahead_ms(&self) -> i64 {
        self.max_ahead_ms
    }

    fn keeps_late_records(&self) -> bool {
        true
    }

    fn keeps_dead_letters(&self) -> bool {
        true
    }

    fn read<'a>(
        &self,
        _: i32,
        record: &RecordRef<'a>,
        _: i64,
        scratch: &mut Option<Value<'static>>,
        group: &mut Vec<u8>,
    ) -> Reading {
        let Some((event_time, name, amount)) = parse(record.value) else {
            return Reading::Bad {
                reason: Cow::Borrowed("malformed"),
            };
        };
        if name == "-" {
            return Reading::Filtered { event_time };
        }
        group.extend_from_slice(name.as_bytes());
        *scratch = Some(amount.map_or(Value::Null, Value::from_decimal));
        Reading::Row { event_time }
    }

    fn add(&self, scratch: &Option<Value<'static>>, accumulators: &mut [Accumulator]) {
        let amount = scratch.as_ref().expect("a record was read");
        accumulators
            .iter_mut()
            .for_each(|accumulator| accumulator.add(amount));
    }

    fn places(&self) -> Vec<Place> {
        match self.has_summary {
            true => vec![Place::Summary(0); FUNCTIONS.len()],
            false => vec![Place::Accumulator; FUNCTIONS.len()],
        }
    }

    fn add_to_row(&self, scratch: &Option<Value<'static>>, row: &mut RowState<'_>) {
        match self.has_summary {
            true => row.summarise(0, scratch.as_ref().expect("a record was read")),
            false => self.add(scratch, row.own),
        }
    }

    fn write_group_key(&self, group: &[u8], out: &mut String) {
        out.push_str(std::str::from_utf8(group).unwrap());
    }

    fn write_result_key<'t>(
        &self,
        group_key: &str,
        window: Window,
        text: &'t mut ResultText,
    ) -> &'t [u8] {
        text.key = format!("{group_key} {}", window.start()).into_bytes();
        &text.key
    }

    fn write_result_value<'t>(
        &self,
        group: &[u8],
        _: &str,
        window: Window,
        revision: u32,
        accumulators: &[Accumulator],
        text: &'t mut ResultText,
    ) -> Option<&'t [u8]> {
        if accumulators[0].result() == Value::Int(self.unwanted_count) {
            return None;
        }
        let results: Vec<_> = accumulators
            .iter()
            .map(|accumulator| accumulator.result().to_json())
            .collect();
        let group = String::from_utf8_lossy(group);
        let revision = match revision {
            0 => String::new(),
            revision => format!(" revision {revision}"),
        };
        text.value = format!(
            "{}..{} {group}: {}{revision}",
            window.start(),
            window.end(),
            results.join(" ")
        );
        Some(text.value.as_bytes())
    }
}

/// A batch of text records from `base_offset` on.
pub fn batch(base_offset: i64, values: &[&str]) -> Bytes {
    let builder = values.iter().fold(
        BatchBuilder::new().base_offset(base_offset),
        |builder, value| builder.record(7, None, Some(value.as_bytes())),
    );
    builder.build().unwrap()
}
