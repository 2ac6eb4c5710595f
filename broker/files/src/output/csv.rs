//! Writes rows as CSV (RFC 4180). NULL is an empty cell, and an empty string is `""`. A string that
//! a spreadsheet would evaluate as a formula gets a leading apostrophe.

use indexmap::IndexMap;
use streamgauge_batch::adhoc::Row;
use streamgauge_formats::decode::Outline;

use super::text_of;
use crate::column_stats::position;

pub fn write_header<'n>(names: impl Iterator<Item = &'n String>, out: &mut String) {
    for (at, name) in names.enumerate() {
        out.extend((at > 0).then_some(','));
        write_cell(name, true, out);
    }
    out.push('\n');
}

/// Appends `rows` as CSV. Returns the first field name that is not among `columns`, if any.
pub fn write_rows(
    columns: &IndexMap<String, usize>,
    rows: &[Row],
    out: &mut String,
) -> Option<String> {
    let (mut values, mut unknown) = (vec!["null"; columns.len()], None);
    for row in rows {
        values.fill("null");
        let outline = Outline::of(&row.json, 1);
        for (at, member) in (outline.iter().flat_map(|it| it.root().children())).enumerate() {
            let name = member.unescaped_name();
            match position(columns, at, &name) {
                Some(at) => values[at] = member.text(),
                None => drop(unknown.get_or_insert_with(|| name.into_owned())),
            }
        }
        for (at, json) in values.iter().enumerate() {
            if at > 0 {
                out.push(',');
            }
            match text_of(json) {
                Some(text) => write_cell(&text, true, out),
                None if *json == "null" => {}
                None => write_cell(json, false, out),
            }
        }
        out.push('\n');
    }
    unknown
}

fn write_cell(cell: &str, is_text: bool, out: &mut String) {
    let signs = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
    let is_formula =
        is_text && (cell.starts_with(['\t', '\r']) || cell.trim_start().starts_with(signs));
    // Also quote semicolons and tabs, at which some spreadsheets split cells.
    let is_special = |byte| matches!(byte, b',' | b'"' | b'\n' | b'\r' | b';' | b'\t');
    if !is_formula && !cell.is_empty() && !cell.bytes().any(is_special) {
        return out.push_str(cell);
    }
    out.push_str(if is_formula { "\"'" } else { "\"" });
    for part in cell.split_inclusive('"') {
        out.push_str(part);
        out.extend(part.ends_with('"').then_some('"'));
    }
    out.push('"');
}
