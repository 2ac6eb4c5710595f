//! The events of Maxwell and Canal, which read MySQL's binary log. `data` has whole rows, and `old`
//! the former values of the columns that an update has changed.

use std::borrow::Cow;
use std::collections::HashSet;

use streamgauge_common::fault::Fault;

use super::{Event, Object, RowChange, elements, is_number, log_number, text_of};
use crate::decode::rows::Unread;
use crate::decode::{DecodeError, compact};

const NO_MAXWELL: &str = Fault::NoMaxwellEvent.text();
const NO_CANAL: &str = Fault::NoCanalEvent.text();

/// MySQL's numeric types, and their codes in `java.sql.Types`.
const NUMBER_TYPES: [&str; 11] = [
    "tinyint",
    "smallint",
    "mediumint",
    "int",
    "integer",
    "bigint",
    "decimal",
    "numeric",
    "float",
    "double",
    "bit",
];
const NUMBER_CODES: [&str; 9] = ["-6", "5", "4", "-5", "6", "7", "8", "2", "3"];

pub(super) fn read_maxwell<'j>(
    event: &Object<'j>,
    key: Option<&[u8]>,
) -> Result<Event<'j>, Unread> {
    let kind = event.text("type").unwrap_or_default();
    let data = event.get("data").filter(|data| data.starts_with('{'));
    let change = match (&*kind, data) {
        ("insert" | "bootstrap-insert", Some(row)) => RowChange::Insert(row.into()),
        ("update", Some(row)) => update(row.into(), event.get("old").unwrap_or_default()),
        ("delete", Some(row)) => RowChange::Delete(Some(row.into())),
        // Skip events that mark a bootstrap or change a schema, since they have no row.
        _ if matches!(
            kind.split_once('-'),
            Some(("bootstrap" | "table" | "database", _))
        ) =>
        {
            return Err(DecodeError::NoData.into());
        }
        _ => return Err(NO_MAXWELL.into()),
    };
    let of_key = key.and_then(|key| std::str::from_utf8(key).ok());
    let of_key = of_key.map(columns_in_key).unwrap_or_default();
    let position = event.text("position").and_then(|position| {
        let (file, offset) = position.split_once(':')?;
        Some([log_number(file)?, offset.parse().ok()?])
    });
    // The last row of a transaction has `commit` in place of an offset.
    let in_transaction = match event.get("commit") {
        Some("true") => i64::MAX,
        _ => event.number("xoffset").unwrap_or(0).saturating_add(1),
    };
    let [log, in_log] = position.unwrap_or([event.number("xid").unwrap_or(0), in_transaction]);
    Ok(Event {
        table: table_of(event),
        order: [0, event.number("ts").unwrap_or(0), log, in_log],
        has_row_key: !of_key.is_empty(),
        key_columns: match of_key.is_empty() {
            true => names(event.list("primary_key_columns")),
            false => of_key,
        },
        is_document: false,
        changes: vec![change],
    })
}

/// The primary key columns in Maxwell's key, which is `{"database":…,"table":…,"pk.id":1}` or
/// `[database, table, [{"id":1}]]`. Without a primary key, it has a new `_uuid` in each event.
fn columns_in_key(key: &str) -> Vec<String> {
    if let [_, _, columns] = elements(key)[..] {
        let columns = elements(columns)
            .into_iter()
            .flat_map(|it| Object::of(it).0);
        let names = columns.map(|(name, _)| name.into_owned());
        return names.filter(|name| name != "_uuid").collect();
    }
    let members = Object::of(key).0.into_iter();
    Vec::from_iter(members.filter_map(|(name, _)| Some(name.strip_prefix("pk.")?.to_owned())))
}

pub(super) fn read_canal<'j>(
    event: &Object<'j>,
    has_type: impl Fn(&str) -> bool,
) -> Result<Event<'j>, Unread> {
    let kind = event.text("type").unwrap_or_default();
    let mut numbers = number_columns(event);
    numbers.retain(|name| !has_type(name));
    let (rows, old) = (event.list("data"), event.list("old"));
    let has_rows = event.get("data").is_some_and(|it| it.starts_with('['))
        && rows.iter().all(|row| row.starts_with('{'));
    let rows = rows.into_iter().map(|row| with_numbers(row, &numbers));
    let changes = match &*kind {
        "INSERT" | "INIT" if has_rows => rows.map(RowChange::Insert).collect(),
        "UPDATE" if has_rows => Vec::from_iter(
            rows.enumerate()
                .map(|(at, row)| update(row, &with_numbers(old.get(at).unwrap_or(&""), &numbers))),
        ),
        "DELETE" if has_rows => rows.map(Some).map(RowChange::Delete).collect(),
        "TRUNCATE" => vec![RowChange::Truncate],
        "CREATE" | "QUERY" | "TIDB_WATERMARK" => Vec::new(),
        _ if event.get("isDdl") == Some("true") => Vec::new(),
        _ => return Err(NO_CANAL.into()),
    };
    let [sent, executed, batch] = ["ts", "es", "id"].map(|it| event.number(it).unwrap_or(0));
    Ok(Event {
        table: table_of(event),
        order: [sent, executed, batch, 0],
        key_columns: names(event.list("pkNames")),
        has_row_key: false,
        is_document: false,
        changes,
    })
}

fn number_columns<'j>(event: &Object<'j>) -> HashSet<Cow<'j, str>> {
    let is_number_type = |json: &str| {
        let mut words = json.trim_matches('"').split(['(', ' ']);
        let name = words.next().unwrap_or_default().to_ascii_lowercase();
        NUMBER_TYPES.contains(&&*name) || NUMBER_CODES.contains(&json)
    };
    // Prefer the type names to the codes, since an enum has the same code as an integer.
    let types = event.get("mysqlType").or(event.get("sqlType"));
    let types = Object::of(types.unwrap_or_default()).0.into_iter();
    HashSet::from_iter(types.filter(|it| is_number_type(&it.1)).map(|it| it.0))
}

/// Converts the columns in `numbers` to JSON numbers, since Canal writes all values as strings.
fn with_numbers<'j>(row: &'j str, numbers: &HashSet<Cow<'_, str>>) -> Cow<'j, str> {
    let mut row = Object::of(row);
    for (name, value) in &mut row.0 {
        let number = text_of(value).filter(|text| numbers.contains(&**name) && is_number(text));
        if let Some(number) = number.map(|text| compact(text.as_bytes())) {
            *value = number.into();
        }
    }
    row.to_json().into()
}

fn update<'j>(after: Cow<'j, str>, old: &str) -> RowChange<'j> {
    let (mut before, old) = (Object::of(&after), Object::of(old));
    let changed: HashSet<&str> = old.0.iter().map(|(name, _)| &**name).collect();
    before.0.retain(|(name, _)| !changed.contains(&**name));
    before.0.extend(old.0);
    let before = Some(before.to_json().into());
    RowChange::Update { before, after }
}

fn table_of<'j>(event: &Object<'j>) -> [Cow<'j, str>; 2] {
    ["database", "table"].map(|name| event.text(name).unwrap_or_default())
}

fn names(list: Vec<&str>) -> Vec<String> {
    Vec::from_iter(list.into_iter().filter_map(text_of).map(Cow::into_owned))
}
