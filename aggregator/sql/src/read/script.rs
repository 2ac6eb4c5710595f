//! Converts an SQL script into its stored declarations, one for each topic that it writes.

use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::declaration::wording::Form;

use crate::sql;

/// A script's offset in its declaration: the number of preceding lines, and the indentation.
pub const SCRIPT_MARGIN: (usize, usize) = (2, INDENT);
const INDENT: usize = 2;

/// Wraps a script in a declaration for each topic that it writes. A script that ends with a SELECT
/// writes to the topic `name`.
pub fn declarations_of_script(written: &str, name: &str) -> Vec<String> {
    let script = written
        .trim_start_matches('\u{feff}')
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    let indented: String = script
        .lines()
        .map(|line| format!("{:INDENT$}{line}\n", ""))
        .collect();
    // Ignore errors here: reading the declaration reports them again, with their positions.
    let mut topics = sql::targets(&Text::at_top().with_text(script)).unwrap_or_default();
    if topics.is_empty() {
        topics.push(name.to_owned());
    }
    let topics = topics.into_iter().map(serde_json::Value::from);
    topics
        .map(|topic| format!("topic: {topic}\nsql: |{INDENT}\n{indented}"))
        .collect()
}

/// Infers from a declaration's text whether it came from a script or from `apply -e`, since a
/// broker has only that text.
pub(super) fn form_of(declaration: &str) -> Form {
    match Vec::from_iter(declaration.lines().skip(1).take(2))[..] {
        ["sql: |2", ..] => Form::Script,
        [time, "sql: |2"] if time.starts_with("time: {") => Form::Statement,
        _ => Form::SqlInYaml,
    }
}
