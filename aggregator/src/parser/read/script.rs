//! Reads a file that is an SQL script, with one declaration for each topic that it writes.

use super::{Documents, parse};
use crate::parser::sql;
use crate::query::declaration::Text;
use crate::types::diagnostic::Diagnostic;

/// The lines of a declaration before its script, and the spaces before each line of that.
const LINES_BEFORE: usize = 2;
const INDENT: usize = 2;

/// A script that ends with a SELECT writes to the topic `name`.
pub(in crate::parser) fn parse_script(
    written: &str,
    file: &str,
    name: &str,
) -> Result<Documents, Vec<Diagnostic>> {
    let script = written
        .trim_start_matches('\u{feff}')
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    let indented: String = script
        .lines()
        .map(|line| format!("{:INDENT$}{line}\n", ""))
        .collect();
    // Any mistake in the script is found again below, with its place.
    let mut topics = sql::targets(&Text::at_top().with_text(script)).unwrap_or_default();
    if topics.is_empty() {
        topics.push(name.to_owned());
    }
    let (mut documents, mut mistakes) = (Documents::default(), Vec::new());
    for topic in topics {
        let topic = serde_json::Value::from(topic);
        match parse(
            &format!("topic: {topic}\nsql: |{INDENT}\n{indented}"),
            file,
            None,
        ) {
            Ok(parsed) => documents.declarations.extend(parsed.declarations),
            Err(found) => {
                let new = Vec::from_iter(
                    found
                        .into_iter()
                        .filter(|mistake| !mistakes.contains(mistake)),
                );
                mistakes.extend(new);
            }
        }
    }
    for job in &mut documents.declarations {
        job.set_sql_margin(LINES_BEFORE, INDENT);
    }
    for mistake in &mut mistakes {
        mistake.remove_margin((LINES_BEFORE, INDENT));
    }
    if mistakes.is_empty() {
        Ok(documents)
    } else {
        Err(mistakes)
    }
}
