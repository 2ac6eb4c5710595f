//! The declarations in which a script is stored: one for each topic that it writes.

use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::declaration::wording::Form;

use crate::sql;

/// The lines of a declaration before its script, and the spaces before each line of that.
pub const SCRIPT_MARGIN: (usize, usize) = (2, INDENT);
const INDENT: usize = 2;

/// A script that ends with a SELECT writes to the topic `name`.
pub fn declarations_of_script(written: &str, name: &str) -> Vec<String> {
    let script = written
        .trim_start_matches('\u{feff}')
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    let indented: String = script
        .lines()
        .map(|line| format!("{:INDENT$}{line}\n", ""))
        .collect();
    // Any error in the script is found again in its declaration, with its place.
    let mut topics = sql::targets(&Text::at_top().with_text(script)).unwrap_or_default();
    if topics.is_empty() {
        topics.push(name.to_owned());
    }
    let topics = topics.into_iter().map(serde_json::Value::from);
    topics
        .map(|topic| format!("topic: {topic}\nsql: |{INDENT}\n{indented}"))
        .collect()
}

/// Recognizes the declarations of scripts and of `apply -e`, since a broker has only their texts.
pub(super) fn form_of(declaration: &str) -> Form {
    match Vec::from_iter(declaration.lines().skip(1).take(2))[..] {
        ["sql: |2", ..] => Form::Script,
        [time, "sql: |2"] if time.starts_with("time: {") => Form::Statement,
        _ => Form::SqlInYaml,
    }
}
