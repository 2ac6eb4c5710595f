//! Turns the results of a job into the rows of a query: applies upserts, selects the columns,
//! sorts, and applies OFFSET and LIMIT.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::iter::zip;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use streamgauge_common::sorting::permuted;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_diagnostics::{SortedValues, Warning};
use streamgauge_formats::decode::{Outline, children, compact};
use streamgauge_logical_plan::expression::{unescaped, value_of};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::upserts::UpsertKey;
use streamgauge_sql::{AdHocStatement, OrderKey};
use streamgauge_stream::merge::ResultRecord;
use streamgauge_stream::state::sst::external_sort::ExternalSort;

use super::columns::in_zone;
use super::order::{
    Keys, Kinds, compare, is_ambiguous, key_of, owned, sorted_positions, with_types,
};
use super::top_n_filter::TopNFilter;

/// While a query follows its topics, this column marks a row that is no longer in the result.
pub const DELETED: &str = "_deleted";
const WINDOW_BOUNDS: [&str; 2] = ["window_start", "window_end"];
/// The memory overhead of a row, excluding its text.
pub(super) const ROW_BYTES: usize = 128;

/// A row of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The row as a single-line JSON object, with the columns in order.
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

/// The sort keys of a result, and its JSON object. It becomes a `Row` only if it is returned.
type Sorted = (Keys<'static>, Box<str>);

#[derive(Debug)]
pub(super) struct Rows {
    pub columns: Option<Vec<String>>,
    /// The plan, if its results are still in the source's format and must be decoded.
    undecoded: Option<Arc<Plan>>,
    hidden: Vec<String>,
    /// The zone in which timestamps are written, unless it is UTC.
    zone: Option<TimeZone>,
    order: Vec<OrderKey>,
    /// For each key of `order`, whether any row has its column. `None` before the first row.
    found_keys: Vec<Cell<Option<bool>>>,
    /// For each key of `order`, examples of its values.
    key_values: Vec<RefCell<SortedValues>>,
    has_windows: bool,
    /// The remaining OFFSET and LIMIT.
    offset: usize,
    limit: usize,
    /// The latest value of each key, if results replace each other. `None` is a deletion.
    upserts: Option<IndexMap<(Bytes, i64), Option<Bytes>, RandomState>>,
    /// True if a row is identified by its key together with its timestamp.
    has_timed_keys: bool,
    appended: Vec<Sorted>,
    /// True if the results are aggregates of groups, each emitted once, at the end of the input.
    is_deferred: bool,
    /// The sort keys of the last row within the limit, from the latest sort that had that many.
    cutoff: Option<Keys<'static>>,
    /// The external sort for results that do not fit in memory. Unused if there is a limit.
    pub external: Option<ExternalSort<Sorted>>,
    /// For each key of `order`, the kinds of its values in the spilled rows.
    external_kinds: Vec<Kinds>,
    /// True once `appended` is being filled from `external`, in the final order.
    is_merging: bool,
    /// The rows that `take` last returned, if there is ORDER BY. `None` before the first call.
    taken: Option<Vec<Row>>,
    has_changed: bool,
    bytes: usize,
}

impl Rows {
    /// `is_held` is true if the watermark advances only at the end of the input.
    pub fn new(
        statement: &AdHocStatement,
        plan: &Arc<Plan>,
        rows_max: usize,
        is_held: bool,
    ) -> Rows {
        let is_deferred = is_held && plan.writes_groups_once();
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
            order: with_types(&statement.order, plan),
            found_keys: vec![Cell::default(); statement.order.len()],
            key_values: vec![RefCell::default(); statement.order.len()],
            has_windows,
            offset: statement.offset,
            limit: statement.limit.unwrap_or(usize::MAX).min(rows_max),
            upserts: (!is_appended && !is_deferred).then(IndexMap::default),
            has_timed_keys: latest.is_some_and(|it| it.upserts.key != UpsertKey::Key),
            appended: Vec::new(),
            is_deferred,
            cutoff: None,
            external: None,
            external_kinds: vec![Kinds::default(); statement.order.len()],
            is_merging: false,
            taken: None,
            has_changed: false,
            bytes: 0,
        }
    }

    /// True if each result is a final row as soon as it arrives.
    pub fn is_streaming(&self) -> bool {
        self.upserts.is_none() && (self.order.is_empty() || self.is_merging)
    }

    /// True if rows can be returned while records are still being read.
    pub fn come_early(&self) -> bool {
        self.is_streaming() && !self.is_deferred
    }

    /// The filter for early top-N pruning. `None` unless the query is a top-N without upserts.
    pub fn top_n_filter(&self) -> Option<TopNFilter> {
        let is_top = self.is_sorted() && (1..usize::MAX).contains(&self.limit);
        (is_top && !self.has_upserts()).then(|| TopNFilter {
            order: self.order.clone(),
            wanted: self.wanted(),
            cutoff: self.cutoff.clone().filter(|it| !is_ambiguous(it)),
            examples: self
                .key_values
                .iter()
                .map(|it| it.borrow().clone())
                .collect(),
        })
    }

    /// The first sort key of the last row within the limit, if the final result reached the limit.
    pub fn last_key(&self) -> Option<&Value<'static>> {
        Some(&self.cutoff.as_ref()?.first()?.0)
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

    /// Warnings about ORDER BY keys whose strings contain numbers or times.
    pub fn order_warnings(&self, plan: &Plan) -> Vec<Warning> {
        let keys = self.order.iter().zip(&self.key_values);
        let warnings = keys.filter_map(|(key, values)| {
            let field = (!self.hidden.contains(&key.column)).then_some(&*key.column);
            let warning = values.borrow().warning(field);
            warning.filter(|_| !plan.has_string_column(&key.column))
        });
        warnings.collect()
    }

    /// True if LIMIT or OFFSET would apply to row updates rather than to rows.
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
        // Copy the bytes, so that the result does not keep its whole batch in memory.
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
        let text = self.text(value, Some(timestamp));
        let keys = self.keys(&text);
        if let Some(cutoff) = &self.cutoff
            && compare(&self.order, &keys, cutoff).is_ge()
            && !is_ambiguous(&keys)
            && !is_ambiguous(cutoff)
        {
            return;
        }
        let row = (owned(&keys), Box::from(&*text));
        self.bytes += size(&row);
        let mut rows = std::mem::take(&mut self.appended);
        rows.push(row);
        if self.keep_first(&mut rows) {
            self.bytes = rows.iter().map(size).sum();
            self.cutoff = rows.last().map(|(keys, _)| keys.clone());
        }
        self.appended = rows;
    }

    pub fn can_spill(&self) -> bool {
        let waits = self.limit == usize::MAX && !self.has_upserts() && !self.is_streaming();
        waits && self.external.as_ref().is_some_and(|it| !it.is_full())
    }

    /// Sorts the buffered results and writes them to disk as one run.
    pub fn spill(&mut self) -> Result<(), String> {
        let mut rows = std::mem::take(&mut self.appended);
        (self.external_kinds, self.bytes) = (self.sort(&mut rows), 0);
        let items = rows.iter().map(|(_, text)| [text.as_bytes()]);
        self.external
            .as_mut()
            .map_or(Ok(()), |it| it.add_run(items))
    }

    /// Reads about `bytes` of spilled results back, in order. Call it only after the last result.
    /// Returns true if more may follow.
    pub fn read_spilled(&mut self, bytes: usize) -> Result<bool, String> {
        if !self.is_merging && self.external.as_ref().is_some_and(ExternalSort::has_runs) {
            self.spill()?;
            self.is_merging = true;
        }
        let Some(mut external) = self.external.take().filter(|_| self.is_merging) else {
            return Ok(false);
        };
        while self.bytes <= bytes {
            let decode = |item: Bytes| {
                let text = Box::<str>::from(String::from_utf8_lossy(&item));
                let mut keys = owned(&self.keys(&text));
                zip(&self.external_kinds, &mut keys).for_each(|(kinds, key)| kinds.resolve(key));
                (keys, text)
            };
            let order = |one: &Sorted, other: &Sorted| compare(&self.order, &one.0, &other.0);
            let Some(row) = external.pop(decode, order)? else {
                return Ok(false);
            };
            self.bytes += size(&row);
            self.appended.push(row);
        }
        self.external = Some(external);
        Ok(true)
    }

    /// Sorts and truncates `rows` once it has over twice the wanted number. Returns true if it did.
    fn keep_first(&self, rows: &mut Vec<Sorted>) -> bool {
        let is_due = rows.len() / 2 > self.wanted();
        if is_due {
            self.sort(rows);
        }
        is_due
    }

    /// Sorts `rows` and drops those beyond the limit. Returns the kinds of each key's values.
    fn sort(&self, rows: &mut Vec<Sorted>) -> Vec<Kinds> {
        let (positions, kinds) = self.wanted_positions(rows);
        *rows = permuted(std::mem::take(rows), positions.into_iter());
        kinds
    }

    /// The indexes of the rows up to the limit in sorted order, and the kinds of each key's values.
    fn wanted_positions(&self, rows: &mut [Sorted]) -> (Vec<usize>, Vec<Kinds>) {
        let mut kinds = self.external_kinds.clone();
        let mut has_ambiguous = false;
        for (keys, _) in rows.iter() {
            zip(&mut kinds, keys).for_each(|(kinds, key)| kinds.add(key));
            has_ambiguous |= is_ambiguous(keys);
        }
        for (keys, _) in rows.iter_mut().take_while(|_| has_ambiguous) {
            zip(&kinds, keys).for_each(|(kinds, key)| kinds.resolve(key));
        }
        let mut positions = sorted_positions(&self.order, rows.len(), |at| &rows[at].0);
        positions.truncate(self.wanted());
        (positions, kinds)
    }

    /// The rows that are new or have changed since the last call. With ORDER BY, all rows if any
    /// has changed, or only [`DELETED`] if none is left.
    pub fn take(&mut self, is_last: bool) -> Vec<Row> {
        if self.is_streaming() {
            return self.drain();
        }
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
            rows.push(self.sorted(value));
            self.keep_first(&mut rows);
        }
        self.sort(&mut rows);
        let rows = Vec::from_iter(
            rows.iter()
                .skip(self.offset)
                .map(|it| self.row(it.1.clone())),
        );
        self.taken = Some(rows.clone());
        match rows.is_empty() {
            _ if rows == before => Vec::new(),
            true => vec![deletion(b"{}")],
            false => rows,
        }
    }

    /// Like [`Rows::take`] for the final call with ORDER BY, which need not keep copies of the
    /// rows.
    fn drain_sorted(&mut self) -> Vec<Row> {
        let mut rows = std::mem::take(&mut self.appended);
        let upserts = self.upserts.as_mut().map(std::mem::take);
        for value in upserts
            .into_iter()
            .flat_map(IndexMap::into_values)
            .flatten()
        {
            rows.push(self.sorted(&value));
            self.keep_first(&mut rows);
        }
        let (positions, _) = self.wanted_positions(&mut rows);
        (self.has_changed, self.bytes) = (false, 0);
        let last = positions
            .last()
            .filter(|_| positions.len() == self.wanted());
        self.cutoff = last.map(|at| rows[*at].0.clone());
        // Convert the rows before permuting them, so that memory is read sequentially.
        let rows = Vec::from_iter(rows.into_iter().map(|(_, text)| self.row(text)));
        permuted(rows, positions.into_iter().skip(self.offset))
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
            Some(value) => self.row(self.text(&value, None).into()),
            None => deletion(&key),
        });
        let rows = appended.map(|(_, text)| self.row(text)).chain(changed);
        let rows = Vec::from_iter(rows.skip(self.offset).take(self.limit));
        self.offset = self.offset.saturating_sub(count);
        self.limit -= rows.len();
        self.bytes = 0;
        rows
    }

    /// A result as a JSON object.
    fn text<'v>(&self, value: &'v [u8], timestamp: Option<i64>) -> Cow<'v, str> {
        let plan = self.undecoded.as_ref();
        // Skip decoding JSON, since `row` repairs it too, unless sort keys are read before that.
        if plan.is_none_or(|it| it.decoder.is_json() && !self.is_sorted())
            && let (Ok(text), [b'{', ..]) = (simdutf8::basic::from_utf8(value), value)
        {
            return text.into();
        }
        let decoded =
            plan.and_then(|it| it.decoder.to_json_at(value, timestamp.unwrap_or(-1)).ok());
        match decoded.or_else(|| std::str::from_utf8(value).ok().map(Cow::Borrowed)) {
            Some(text) if text.starts_with('{') => text,
            other => as_object(other.as_deref().map_or(value, str::as_bytes)).into(),
        }
    }

    fn sorted(&self, value: &[u8]) -> Sorted {
        let text = self.text(value, None);
        (owned(&self.keys(&text)), Box::from(&*text))
    }

    /// Extracts a result's sort keys, and records them for the warnings about ORDER BY.
    fn keys<'t>(&self, text: &'t str) -> Keys<'t> {
        let members = self.is_sorted().then(|| children(text)).flatten();
        let noted = zip(&self.found_keys, &self.key_values);
        Keys::from_iter(zip(&self.order, noted).map(|(key, (found, values))| {
            let member = members
                .iter()
                .flatten()
                .find(|it| unescaped(it.0) == key.column);
            found.set(found.get().max(Some(member.is_some())));
            let value = member.map_or(Value::Null, |(_, json)| value_of(json));
            let time = value.exact_instant();
            values.borrow_mut().add(&value, time.is_some());
            key_of(key, value, time)
        }))
    }

    fn row(&self, text: Box<str>) -> Row {
        let mut copy = String::new();
        let outline = Outline::of_compact(&text, 1, &mut copy);
        let members = || outline.iter().flat_map(|it| it.root().children());
        let find = |name: &str| {
            let found = members().find(|it| it.unescaped_name() == name);
            found.map_or("null", |it| it.text())
        };
        let start = (self.has_windows).then(|| find(WINDOW_BOUNDS[0]).trim_matches('"'));
        let has_columns = match &self.columns {
            Some(columns) => members().map(|it| it.name()).eq(columns),
            None => self.hidden.is_empty(),
        };
        let window_start_ms = start.and_then(read_timestamp);
        let json = match outline.as_ref().map(|it| it.root().text()) {
            Some(json) if has_columns && self.zone.is_none() => match std::ptr::eq(json, &*text) {
                true => {
                    drop(outline);
                    text.into()
                }
                false => json.to_owned(),
            },
            _ => match &self.columns {
                Some(columns) => self.object(columns.iter().map(|it| (it.into(), find(it)))),
                None => {
                    let all = members().map(|it| (it.unescaped_name(), it.text()));
                    self.object(all.filter(|(name, _)| self.hidden.iter().all(|it| it != name)))
                }
            },
        };
        Row {
            json,
            window_start_ms,
        }
    }

    /// Writes the members as a JSON object, with timestamps in the query's time zone.
    fn object<'m>(&self, members: impl Iterator<Item = (Cow<'m, str>, &'m str)>) -> String {
        let mut json = String::with_capacity(256);
        json.push('{');
        for (name, value) in members {
            json.push_str(if json.len() > 1 { "," } else { "" });
            write_json_string(&name, &mut json);
            let local = self.zone.as_ref().and_then(|zone| in_zone(value, zone));
            json.extend([":", local.as_deref().unwrap_or(value)]);
        }
        json.push('}');
        // Copy the string to drop its spare capacity.
        json.as_str().to_owned()
    }
}

fn size((keys, text): &Sorted) -> usize {
    ROW_BYTES + text.len() + keys.iter().map(|it| it.0.payload_bytes()).sum::<usize>()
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

/// The row that reports a deletion: the columns of the key, and [`DELETED`].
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
