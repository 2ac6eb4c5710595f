//! Reads results back from a derived topic: the inverse of `job.rs`.

use std::borrow::Cow;
use std::sync::Arc;

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Field, PathStep, Projection, RecordInput, Row};
use streamgauge_formats::encode::AvroResults;
use streamgauge_protocol::batch::{BatchRecords, RecordError, RecordRef};

use super::counts::{COUNTS_HEADER, Count};
use super::{Plan, StoredKey};
use crate::row_id::replaced_row;

/// Reads the results of one plan.
#[derive(Debug)]
pub struct ResultReader {
    projection: Projection,
    avro: Option<Arc<AvroResults>>,
    layout: Layout,
    /// Set if the keys of tombstones need [`Plan::read_tombstone`].
    view: Option<Box<Plan>>,
    /// See [`ResultReader::without_finer_groups`].
    grouped_by: Option<Box<Plan>>,
    window_start: usize,
    window_end: usize,
    /// Set if results omit a bound, which then follows from their timestamps.
    windows: Option<WindowAssigner>,
    has_local_bounds: bool,
    counts: Vec<Count>,
    groups: Vec<usize>,
    columns: Vec<usize>,
    /// A buffer that is reused across batches, with the decoder's hints about the records.
    row: Row<'static>,
}

/// What identifies a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    GroupAndWindow,
    /// The row of a table.
    Group,
    /// An upsert without group columns, such as a row of a top-N query.
    Key,
}

/// A record of a derived topic.
#[derive(Debug)]
pub struct StoredResult<'r> {
    pub offset: i64,
    /// `None` if the window's start cannot be determined from the record.
    pub window_start: Option<i64>,
    /// The window's end. Without windows, the millisecond after the record's timestamp.
    pub window_end: i64,
    pub key: Option<&'r [u8]>,
    /// The JSON text; `None` if the record retracts an earlier result. If a group can have several
    /// rows at one time, a revision is preceded by a retraction, whose numbers identify the old
    /// row.
    pub value: Option<&'r [u8]>,
    layout: Layout,
    groups: &'r [usize],
    columns: &'r [usize],
    counts: &'r [Count],
    /// The value of [`COUNTS_HEADER`].
    header: Option<&'r [u8]>,
    row: &'r Row<'r>,
}

impl Plan {
    /// True if the results have no windows, and the last one of each key is a current row.
    pub fn writes_rows(&self) -> bool {
        self.writes_table() || self.writes_records() && self.writes_upserts() && !self.has_row_ids()
    }
}

impl ResultReader {
    pub fn new(plan: &Plan) -> ResultReader {
        let mut projection = Projection::default();
        let mut slot = |name: &str| projection.slot(&[PathStep::Field(name.to_owned())]);
        let window_start = slot("window_start");
        let window_end = slot("window_end");
        let groups = plan.group_by.iter();
        let groups = groups.map(|column| slot(&column.name)).collect();
        let columns = plan.results.columns.iter();
        let columns = columns.map(|column| slot(&column.name)).collect();
        ResultReader {
            projection,
            grouped_by: None,
            avro: plan.avro.clone(),
            layout: if plan.writes_table() {
                Layout::Group
            } else if plan.writes_records() {
                Layout::Key
            } else {
                Layout::GroupAndWindow
            },
            view: plan.is_series_view().then(|| Box::new(plan.clone())),
            window_start,
            window_end,
            windows: plan.lacks_bounds().then(|| plan.window.clone()),
            has_local_bounds: plan.has_local_bounds(),
            counts: plan.counts(),
            groups,
            columns,
            row: Row::new(),
        }
    }

    /// Makes the reader skip results of job versions with additional group columns. Such a result
    /// would replace the plan's own result with a part of it, and its tombstone would delete it.
    #[must_use]
    pub fn without_finer_groups(mut self, plan: &Plan) -> ResultReader {
        let has_groups = self.layout == Layout::GroupAndWindow && self.view.is_none();
        self.grouped_by = has_groups.then(|| Box::new(plan.clone()));
        self
    }

    /// Calls `take` with each result of a batch, in order. Skips records that are not results,
    /// which a client may have written.
    pub fn read(
        &mut self,
        records: &BatchRecords,
        mut take: impl FnMut(&StoredResult<'_>),
    ) -> Result<(), RecordError> {
        let mut texts = Vec::new();
        if let Some(avro) = &self.avro {
            texts.extend(
                records
                    .iter()
                    .map_while(Result::ok)
                    .map(|record| avro.to_json(record.value?)),
            );
        }
        let mut deleted = Vec::new();
        if let Some(view) = &self.view {
            deleted.extend(
                records.iter().map_while(Result::ok).map(|record| {
                    view.read_tombstone(record.key.filter(|_| record.value.is_none())?)
                }),
            );
        }
        let mut row = std::mem::take(&mut self.row).reuse();
        for (at, record) in records.iter().enumerate() {
            let mut record = record?;
            if let Some(Some(json)) = texts.get(at) {
                record.value = Some(json.as_bytes());
            }
            let key = record.key;
            if let Some(plan) = &self.grouped_by
                && key
                    .and_then(StoredKey::parse)
                    .is_some_and(|it| it.is_finer_than(plan))
            {
                continue;
            }
            if let Some(view) = &self.view
                && (record.value.is_none() || view.has_simultaneous_rows())
                && let Some(before) = replaced_row(&record)
            {
                let (key_of_old, value) = (Some(before), None);
                let old = RecordRef {
                    key: key_of_old,
                    value,
                    ..record
                };
                if let Some(result) = self.read_one(&old, &mut row) {
                    take(&StoredResult { key, ..result });
                }
                if record.value.is_none() {
                    continue;
                }
            }
            if let Some(Some((columns, timestamp))) = deleted.get(at) {
                record.key = Some(columns.as_bytes());
                record.timestamp = timestamp.unwrap_or(record.timestamp);
            }
            if let Some(result) = self.read_one(&record, &mut row) {
                take(&StoredResult { key, ..result });
            }
        }
        self.row = row.reuse();
        Ok(())
    }

    fn read_one<'r, 'a: 'r>(
        &'r self,
        record: &RecordRef<'a>,
        row: &'r mut Row<'a>,
    ) -> Option<StoredResult<'r>> {
        let input = RecordInput {
            // For a tombstone, decode the key, which has the group and usually the window.
            value: record.value.or(record.key),
            ..RecordInput::default()
        };
        let is_key_alone = self.layout == Layout::Key && record.value.is_none();
        if self.projection.decode(input, row).is_err() && !is_key_alone {
            return None;
        }
        row.approximate_numbers();
        let row: &'r Row<'a> = row;
        let time = |slot| match row.field(slot) {
            // Ignore a bound column here: after a join, it may belong to another window.
            _ if self.layout != Layout::GroupAndWindow || self.view.is_some() => None,
            _ if self.has_local_bounds && record.value.is_some() => None,
            Field::Value(Value::String(text)) => read_timestamp(text),
            _ => None,
        };
        let window_end = match record.value {
            Some(_) if self.layout == Layout::GroupAndWindow && self.windows.is_none() => {
                time(self.window_end)?
            }
            _ => time(self.window_end).unwrap_or(record.timestamp.saturating_add(1)),
        };
        Some(StoredResult {
            offset: record.offset,
            window_start: time(self.window_start).or_else(|| {
                let windows = self.windows.as_ref().filter(|it| !it.is_session())?;
                Some(windows.next_ending_after(record.timestamp)?.start())
            }),
            window_end,
            key: record.key,
            value: record.value,
            layout: self.layout,
            groups: &self.groups,
            columns: &self.columns,
            counts: &self.counts,
            header: (record.headers.flatten().find(|it| it.key == COUNTS_HEADER))
                .and_then(|it| it.value),
            row,
        })
    }
}

impl StoredResult<'_> {
    /// The values of the group columns.
    pub fn group(&self) -> impl Iterator<Item = &Value<'_>> {
        self.groups.iter().map(|slot| match self.row.field(*slot) {
            Field::Value(value) => value,
            _ => &Value::Null,
        })
    }

    /// Appends the group columns as JSON values with commas between them. Equal groups have equal
    /// texts. For upserts without group columns, appends the key.
    pub fn write_group(&self, out: &mut String) {
        if self.layout == Layout::Key {
            return out.push_str(&self.key_text());
        }
        for (at, value) in self.group().enumerate() {
            if at > 0 {
                out.push(',');
            }
            value.write_json(out);
        }
    }

    /// The group columns as text. For upserts without group columns, the key.
    pub fn labels(&self) -> Box<[Box<str>]> {
        match self.layout {
            Layout::Key => Box::from([self.key_text().into()]),
            _ => self.group().map(|value| group_text(value).into()).collect(),
        }
    }

    fn key_text(&self) -> Cow<'_, str> {
        let key = self.key.unwrap_or_default();
        std::str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string().into(), Cow::from)
    }

    /// The last millisecond of the window. Without windows, the record's timestamp.
    pub fn timestamp(&self) -> i64 {
        self.window_end.saturating_sub(1)
    }

    /// The columns as numbers, in the declared order. Numeric strings are parsed, true is 1, false
    /// is 0, and any other non-number is NaN. The counts of averages follow; see
    /// [`Plan::numbers_per_result`].
    pub fn numbers(&self) -> impl Iterator<Item = f64> {
        let number = |slot: &usize| match self.row.field(*slot) {
            Field::Value(Value::Bool(value)) => f64::from(u8::from(*value)),
            Field::Value(value) => {
                let number = value.to_number().and_then(|number| number.to_f64());
                number.unwrap_or(f64::NAN)
            }
            Field::NumberOutOfRange(text) => text.parse().unwrap_or(f64::NAN),
            _ => f64::NAN,
        };
        let counts = self.counts.iter().map(move |count| {
            let column = || count.column.and_then(|at| self.columns.get(at)).map(number);
            let stored = self.header.and_then(|header| count.read(header));
            stored.or_else(column).unwrap_or(1.0)
        });
        self.columns.iter().map(number).chain(counts)
    }
}

/// Formats a group's value for display, with strings unquoted.
pub fn group_text<'v>(value: &'v Value<'_>) -> Cow<'v, str> {
    value.to_text()
}
