//! Turns the results of a job into the rows of a query: applies upserts, selects the columns, sorts
//! and cuts.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::columns::in_zone;

use crate::compiled::plan::Plan;
use crate::compiled::upserts::UpsertKey;
use crate::engine::health::{SortedValues, Warning};
use crate::engine::merge::ResultRecord;
use crate::formats::decode::{children, compact};
use crate::parser::{AdHocStatement, OrderKey};
use crate::query::expression::{unescaped, value_of};
use crate::types::timestamp::read_timestamp;
use crate::types::value::{Value, write_json_string};

/// While a query follows its topics, this column marks a row that is no longer in the result.
pub const DELETED: &str = "_deleted";
const WINDOW_BOUNDS: [&str; 2] = ["window_start", "window_end"];
/// The memory of a row beside its text.
pub(super) const ROW_BYTES: usize = 128;

/// A row of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// An object on one line, with the columns in their order.
    pub json: String,
    /// The start of the row's window, even if it is not selected.
    pub window_start_ms: Option<i64>,
}

impl Row {
    /// The name of each column, and its value as JSON.
    pub fn cells(&self) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
        let members = children(&self.json).into_iter().flatten();
        members.map(|(name, value)| (unescaped(name), value))
    }
}

/// A row, and the values by which it is sorted. A time comes with the nanoseconds after its
/// millisecond.
type Sorted = (Vec<(Value<'static>, u32)>, Row);

#[derive(Debug)]
pub(super) struct Rows {
    pub columns: Option<Vec<String>>,
    /// The plan, if its results are in the format of its source.
    undecoded: Option<Arc<Plan>>,
    hidden: Vec<String>,
    /// The zone in which timestamps are written, unless it is UTC.
    zone: Option<TimeZone>,
    order: Vec<OrderKey>,
    /// For each key of `order`, whether a row has its column. `None` before the first row.
    found_keys: Vec<Cell<Option<bool>>>,
    /// For each key of `order`, examples of its values.
    key_values: Vec<RefCell<SortedValues>>,
    has_windows: bool,
    /// The rows that are still to be skipped, and to be returned after those.
    offset: usize,
    limit: usize,
    /// The latest value of each key, if results replace each other. `None` is a deletion.
    upserts: Option<IndexMap<(Bytes, i64), Option<Bytes>, RandomState>>,
    /// True if a key names a row only together with the timestamp.
    has_timed_keys: bool,
    appended: Vec<Sorted>,
    /// The rows that were taken last, if there is ORDER BY. `None` before the first time.
    taken: Option<Vec<Row>>,
    has_changed: bool,
    bytes: usize,
}

impl Rows {
    pub fn new(statement: &AdHocStatement, plan: &Arc<Plan>, rows_max: usize) -> Rows {
        let has_windows = !plan.writes_records() && !plan.writes_table();
        let bounds = WINDOW_BOUNDS.map(str::to_owned).into_iter();
        let bounds = bounds
            .filter(|_| (has_windows || statement.has_added_bounds) && !statement.selects_window);
        let latest = plan.latest.as_ref().filter(|_| plan.writes_records());
        let is_appended = plan.writes_records() && !plan.writes_upserts() && latest.is_none();
        Rows {
            columns: (statement.columns.clone()).map(|own| bounds.chain(own).collect()),
            undecoded: plan
                .selection()
                .is_some_and(|it| it.value.is_empty())
                .then(|| Arc::clone(plan)),
            hidden: statement.hidden.clone(),
            zone: (statement.time_zone.as_ref())
                .and_then(|it| TimeZoneDatabase::bundled().get(it).ok()),
            order: statement.order.clone(),
            found_keys: vec![Cell::default(); statement.order.len()],
            key_values: vec![RefCell::default(); statement.order.len()],
            has_windows,
            offset: statement.offset,
            limit: statement.limit.unwrap_or(usize::MAX).min(rows_max),
            upserts: (!is_appended).then(IndexMap::default),
            has_timed_keys: latest.is_some_and(|it| it.upserts.key != UpsertKey::Key),
            appended: Vec::new(),
            taken: None,
            has_changed: false,
            bytes: 0,
        }
    }

    /// True if each result is a final row as soon as it comes.
    pub fn is_streaming(&self) -> bool {
        self.upserts.is_none() && self.order.is_empty()
    }

    pub fn is_sorted(&self) -> bool {
        !self.order.is_empty()
    }

    /// The columns of ORDER BY that no row has.
    pub fn missing_keys(&self) -> impl Iterator<Item = &str> {
        let keys = self.order.iter().zip(&self.found_keys);
        keys.filter(|(_, found)| found.get() == Some(false))
            .map(|(key, _)| key.column.as_str())
    }

    /// The warnings about keys of ORDER BY whose texts spell numbers or times.
    pub fn order_warnings(&self, plan: &Plan) -> Vec<Warning> {
        let keys = self.order.iter().zip(&self.key_values);
        let warnings = keys.filter_map(|(key, values)| {
            let field = Some(&*key.column).filter(|_| !self.hidden.contains(&key.column));
            let warning = values.borrow().warning(field);
            warning.filter(|_| !plan.has_string_column(&key.column))
        });
        warnings.collect()
    }

    /// True if LIMIT or OFFSET would count the changes of rows.
    pub fn cuts_changes(&self) -> bool {
        self.has_upserts() && !self.is_sorted() && (self.limit < usize::MAX || self.offset > 0)
    }

    pub fn has_upserts(&self) -> bool {
        self.upserts.is_some()
    }

    /// True if no further result can change the rows.
    pub fn is_complete(&self) -> bool {
        self.limit == 0 || self.is_streaming() && self.appended.len() >= self.wanted()
    }

    /// Approximate memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn wanted(&self) -> usize {
        self.offset.saturating_add(self.limit)
    }

    pub fn add(&mut self, result: ResultRecord) {
        self.has_changed = true;
        let Some(upserts) = &mut self.upserts else {
            let value = result.value.into_iter();
            return value.for_each(|it| self.append(&it, result.timestamp));
        };
        // A copy, since a result shares its memory with the others of its batch.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let time = if self.has_timed_keys {
            result.timestamp
        } else {
            0
        };
        let key = (result.key.as_ref().map(copy).unwrap_or_default(), time);
        let key_bytes = ROW_BYTES + key.0.len();
        let size = |value: &Option<Bytes>| key_bytes + value.as_ref().map_or(0, Bytes::len);
        let reports_deletions = self.taken.is_some() && self.order.is_empty();
        let before = match result.value.is_some() || reports_deletions {
            true => {
                self.bytes += size(&result.value);
                upserts.insert(key, result.value.as_ref().map(copy))
            }
            false => upserts.swap_remove(&key),
        };
        self.bytes -= before.as_ref().map_or(0, size);
    }

    fn append(&mut self, value: &[u8], timestamp: i64) {
        if self.is_complete() {
            return;
        }
        let size = |(keys, row): &Sorted| {
            ROW_BYTES + row.json.len() + keys.iter().map(|it| it.0.payload_bytes()).sum::<usize>()
        };
        let row = self.row(value, Some(timestamp));
        self.bytes += size(&row);
        let mut rows = std::mem::take(&mut self.appended);
        rows.push(row);
        if self.keep_first(&mut rows) {
            self.bytes = rows.iter().map(size).sum();
        }
        self.appended = rows;
    }

    /// Now and then drops the rows that sort after the limit. Returns true if it did.
    fn keep_first(&self, rows: &mut Vec<Sorted>) -> bool {
        let is_due = rows.len() / 2 > self.wanted();
        if is_due {
            self.sort(rows);
        }
        is_due
    }

    fn sort(&self, rows: &mut Vec<Sorted>) {
        for at in 0..self.order.len() {
            // JSON has NaN and the infinities as strings. Among numbers, they are numbers.
            if rows.iter().any(|row| row.0[at].0.is_number()) {
                for (keys, _) in rows.iter_mut() {
                    if let Some(number) = non_finite(&keys[at].0) {
                        keys[at].0 = Value::Double(number);
                    }
                }
            }
            // `infinity` is the last time among times, and a word among words.
            let is_time = |row: &Sorted| matches!(row.0[at].0, Value::Timestamp(_));
            if !rows.iter().any(is_time) {
                continue;
            }
            for (keys, _) in rows.iter_mut() {
                if let Some((time, nanos)) = keys[at].0.last_instant() {
                    keys[at] = (Value::Timestamp(time), nanos);
                }
            }
        }
        rows.sort_by(|(one, _), (other, _)| {
            let keys = self.order.iter().zip(one.iter().zip(other));
            let mut orders = keys.map(|(key, (one, other))| {
                let has_null = one.0.is_null() || other.0.is_null();
                let is_reversed = if has_null {
                    !key.nulls_first
                } else {
                    key.is_descending
                };
                let order = one.0.total_cmp(&other.0).then(one.1.cmp(&other.1));
                if is_reversed { order.reverse() } else { order }
            });
            orders
                .find(|order| order.is_ne())
                .unwrap_or(Ordering::Equal)
        });
        rows.truncate(self.wanted());
    }

    /// The rows that are new or have changed since the last call. With ORDER BY, all rows if any has
    /// changed, or only [`DELETED`] if none is left.
    pub fn take(&mut self, is_last: bool) -> Vec<Row> {
        if is_last && self.taken.is_none() && self.has_changed && self.is_sorted() {
            return self.drain_sorted();
        }
        let before = self.taken.replace(Vec::new()).unwrap_or_default();
        if !std::mem::take(&mut self.has_changed) {
            self.taken = Some(before);
            return Vec::new();
        }
        if self.order.is_empty() {
            return self.drain();
        }
        let mut rows = self.appended.clone();
        for value in self.upserts.iter().flat_map(IndexMap::values).flatten() {
            rows.push(self.row(value, None));
            self.keep_first(&mut rows);
        }
        self.sort(&mut rows);
        let rows = Vec::from_iter(rows.into_iter().skip(self.offset).map(|(_, row)| row));
        self.taken = Some(rows.clone());
        match rows.is_empty() {
            _ if rows == before => Vec::new(),
            true => vec![deletion(b"{}")],
            false => rows,
        }
    }

    /// Like [`Rows::take`], without the copies that a later call would need.
    fn drain_sorted(&mut self) -> Vec<Row> {
        let mut rows = std::mem::take(&mut self.appended);
        let upserts = self.upserts.as_mut().map(std::mem::take);
        for value in upserts
            .into_iter()
            .flat_map(IndexMap::into_values)
            .flatten()
        {
            rows.push(self.row(&value, None));
            self.keep_first(&mut rows);
        }
        self.sort(&mut rows);
        (self.has_changed, self.bytes) = (false, 0);
        Vec::from_iter(rows.into_iter().skip(self.offset).map(|(_, row)| row))
    }

    fn drain(&mut self) -> Vec<Row> {
        let appended = std::mem::take(&mut self.appended).into_iter();
        let upserts = self
            .upserts
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default();
        let count = appended.len() + upserts.len();
        let changed = upserts.into_iter().map(|((key, _), value)| match value {
            Some(value) => self.row(&value, None).1,
            None => deletion(&key),
        });
        let rows = appended.map(|(_, row)| row).chain(changed);
        let rows = Vec::from_iter(rows.skip(self.offset).take(self.limit));
        self.offset = self.offset.saturating_sub(count);
        self.limit -= rows.len();
        self.bytes = 0;
        rows
    }

    fn row(&self, value: &[u8], timestamp: Option<i64>) -> Sorted {
        let decoded = self
            .undecoded
            .as_ref()
            .and_then(|plan| plan.decoder.to_json_at(value, timestamp.unwrap_or(-1)).ok());
        let text = as_object(decoded.as_deref().map_or(value, str::as_bytes));
        let members = children(&text).unwrap_or_default();
        let find = |name: &str| {
            let found = members.iter().find(|(own, _)| unescaped(own) == name);
            found.map_or("null", |(_, value)| *value)
        };
        let mut json = String::from("{");
        let mut push = |name: &str, value: &str| {
            json.push_str(if json.len() > 1 { "," } else { "" });
            write_json_string(name, &mut json);
            let local = self.zone.as_ref().and_then(|zone| in_zone(value, zone));
            json.extend([":", local.as_deref().unwrap_or(value)]);
        };
        match &self.columns {
            Some(columns) => columns.iter().for_each(|name| push(name, find(name))),
            None => {
                let all = members.iter().map(|(name, value)| (unescaped(name), value));
                let shown = all.filter(|(name, _)| self.hidden.iter().all(|it| it != name));
                shown.for_each(|(name, value)| push(&name, value));
            }
        }
        json.push('}');
        for (key, found) in self.order.iter().zip(&self.found_keys) {
            if found.get() != Some(true) {
                found.set(Some(
                    members
                        .iter()
                        .any(|(name, _)| unescaped(name) == key.column),
                ));
            }
        }
        // As in a job's top-N, a text that spells a time is sorted as that time.
        let keys = self
            .order
            .iter()
            .zip(&self.key_values)
            .map(|(key, values)| {
                let value = value_of(find(&key.column));
                let time = value.exact_instant();
                values.borrow_mut().add(&value, time.is_some());
                match time {
                    Some((time, nanos)) => (Value::Timestamp(time), nanos),
                    None => (value.array_key().unwrap_or_else(|| value.into_owned()), 0),
                }
            });
        let start = self
            .has_windows
            .then(|| find(WINDOW_BOUNDS[0]).trim_matches('"'));
        let window_start_ms = start.and_then(read_timestamp);
        (
            keys.collect(),
            Row {
                // The copy has no spare capacity.
                json: json.as_str().to_owned(),
                window_start_ms,
            },
        )
    }
}

/// The double that results spell as this string.
fn non_finite(value: &Value<'_>) -> Option<f64> {
    match value {
        Value::String(text) if ["NaN", "Infinity", "-Infinity"].contains(&&**text) => {
            text.parse().ok()
        }
        _ => None,
    }
}

/// A record as compact JSON. A value that is no object becomes the member `value`.
fn as_object(value: &[u8]) -> String {
    match compact(value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(value)) {
        json if json.starts_with('{') => json,
        json => format!(
            "{{\"value\":{}}}",
            if json.is_empty() { "null" } else { &json }
        ),
    }
}

/// The columns of a key, and [`DELETED`].
fn deletion(key: &[u8]) -> Row {
    let key = String::from_utf8_lossy(key);
    let mut json = String::from("{");
    match children(&key).filter(|_| key.starts_with('{')) {
        Some(members) => json.extend(members.iter().map(|(name, it)| format!("\"{name}\":{it},"))),
        None => {
            json.push_str("\"_key\":");
            write_json_string(&key, &mut json);
            json.push(',');
        }
    }
    Row {
        json: format!("{json}\"{DELETED}\":true}}"),
        window_start_ms: None,
    }
}
