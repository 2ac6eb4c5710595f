//! Compares two YAML documents field by field.

use serde_json::{Map, Value};
use similar::{Algorithm, ChangeTag, capture_diff_slices};
use streamgauge_common::yaml;

/// The values of a document by their paths, such as `rules[Busy].for`, in the document's order.
pub type Fields = Map<String, Value>;

/// The fields that identify a list item regardless of its position.
const ITEM_NAMES: [&str; 3] = ["alert", "name", "title"];

pub fn fields_of(text: &str) -> Fields {
    let mut fields = Fields::new();
    for document in yaml::documents(text).unwrap_or_default() {
        flatten("", &document.root.to_json(), &mut fields);
    }
    fields
}

fn flatten(path: &str, value: &Value, fields: &mut Fields) {
    match value {
        Value::Null => {}
        Value::Object(members) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (name, member) in members {
                flatten(&format!("{path}{dot}{name}"), member, fields);
            }
        }
        Value::Array(items) if items.iter().all(Value::is_string) => {
            let items = Vec::from_iter(items.iter().filter_map(Value::as_str));
            fields.insert(path.to_owned(), format!("[{}]", items.join(", ")).into());
        }
        Value::Array(items) => {
            let mut names = Vec::new();
            for (position, item) in (1_usize..).zip(items) {
                let name = ITEM_NAMES.iter().find_map(|field| item[field].as_str());
                let label = match name {
                    Some(name) if !names.contains(&name) => name.to_owned(),
                    Some(name) => format!("{name} {position}"),
                    None => position.to_string(),
                };
                names.extend(name);
                flatten(&format!("{path}[{label}]"), item, fields);
            }
        }
        scalar => drop(fields.insert(path.to_owned(), scalar.clone())),
    }
}

/// Returns diff lines: `-` for each old value and `+` for each new one.
pub fn differences(old: &Fields, new: &Fields) -> Vec<String> {
    let mut lines = Vec::new();
    for path in old
        .keys()
        .chain(new.keys().filter(|it| !old.contains_key(*it)))
    {
        let [old, new] = [old, new].map(|fields| {
            let text = fields.get(path).and_then(Value::as_str).map(str::trim_end);
            Vec::from_iter(text.into_iter().flat_map(|text| text.split('\n')))
        });
        if old == new {
            continue;
        }
        let mut label = format!("{path}:");
        if old.len().max(new.len()) > 1 {
            lines.push(format!("  {label}"));
            label = " ".to_owned();
        }
        let edits = capture_diff_slices(Algorithm::Myers, &old, &new);
        for change in edits.iter().flat_map(|it| it.iter_changes(&old, &new)) {
            let sign = match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            };
            lines.push(format!("{sign} {label} {}", change.value()));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diff(old: &str, new: &str) -> String {
        differences(&fields_of(old), &fields_of(new)).join("\n")
    }

    #[test]
    fn layout_and_comments_are_no_difference() {
        assert_eq!(
            diff(
                "a: { b: [x, y] }\nc: 1",
                "c: '1' # one\r\na:\r\n  b:\r\n  - x\r\n  - y"
            ),
            ""
        );
    }

    #[test]
    fn items_are_compared_by_name_and_texts_by_line() {
        let old = "rules: [{ alert: A }, { alert: B, for: 1m }]\nsql: |\n  SELECT a\n  FROM s\n";
        let new = "rules: [{ alert: B, for: 2m }]\nsql: |\n  SELECT b\n  FROM s\n";
        let expected = "- rules[A].alert: A\n- rules[B].for: 1m\n+ rules[B].for: 2m\n  sql:\n\
                        -   SELECT a\n+   SELECT b\n    FROM s";
        assert_eq!(diff(old, new), expected);
    }
}
