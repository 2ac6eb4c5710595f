//! `apply --topic NAME -e "SELECT …"`: a declaration that is given as an SQL statement.

use clap::Args;
use indexmap::IndexSet;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::message::{Message, Severity};
use streamgauge_logical_plan::declaration::Declaration;

use super::error::CommandError;
use super::report::report;

#[derive(Debug, Args)]
pub(super) struct StatementArgs {
    /// An SQL statement to apply instead of a file, such as "SELECT COUNT(*) AS orders FROM orders
    /// GROUP BY TUMBLE(order_time, INTERVAL '1' MINUTE)".
    #[arg(
        short = 'e',
        long = "execute",
        value_name = "SELECT",
        requires = "topic"
    )]
    statement: Option<String>,
    /// The derived topic that receives the statement's results.
    #[arg(long, value_name = "NAME", requires = "statement")]
    topic: Option<String>,
    /// The format of the topics that the statement reads, as in a declaration, such as logfmt or
    /// "{csv: [id, shop]}". Default: json.
    #[arg(long, requires = "statement")]
    format: Option<String>,
    /// The unit of numeric event times.
    #[arg(long, value_parser = ["s", "ms", "us", "ns"], requires = "statement")]
    time_unit: Option<String>,
    /// How far a record's event time can be behind the latest event time without being late, such
    /// as 5s.
    #[arg(long, value_name = "DURATION", requires = "statement")]
    max_out_of_orderness: Option<String>,
}

/// The number of lines that precede the statement in the generated YAML declaration.
const LINES_BEFORE: usize = 3;
/// The indentation of the statement in the generated YAML, in spaces.
const INDENT: usize = 2;

impl StatementArgs {
    /// Builds the declaration, or returns `None` if no statement is given. Prints every error to
    /// stderr, with its position in the statement.
    pub(super) fn declaration(&self) -> Result<Option<Declaration>, CommandError> {
        let (Some(statement), Some(topic)) = (&self.statement, &self.topic) else {
            return Ok(None);
        };
        let text = self.text(topic, statement);
        let mut parsed = parse_declarations(&text, "-e");
        if let (Ok([job]), Some(format)) = (parsed.as_deref(), &self.format) {
            parsed = parse_declarations(&(text + &sources(job, format)), "-e");
        }
        match parsed {
            Ok(mut declarations) => {
                let checked = declarations.iter().try_for_each(Declaration::check_length);
                checked.map_err(CommandError::Refused)?;
                for declaration in &mut declarations {
                    declaration.set_sql_margin(LINES_BEFORE, INDENT);
                }
                Ok(declarations.into_iter().next())
            }
            Err(validation_errors) => {
                for error in validation_errors {
                    report(&in_arguments(error, statement));
                }
                Err(CommandError::Reported)
            }
        }
    }

    /// The declaration as YAML, which becomes the topic's config `aggregation`.
    fn text(&self, topic: &str, statement: &str) -> String {
        let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
        let mut time = Vec::new();
        if let Some(unit) = &self.time_unit {
            time.push(format!("unit: {unit}"));
        }
        if let Some(bound) = &self.max_out_of_orderness {
            time.push(format!("max_out_of_orderness: {}", quoted(bound)));
        }
        let (topic, time) = (quoted(topic), time.join(", "));
        let mut text = format!("topic: {topic}\ntime: {{{time}}}\nsql: |{INDENT}\n");
        for line in statement.trim_end().lines() {
            text.push_str(&format!("{:INDENT$}{line}\n", ""));
        }
        text
    }
}

/// Returns the YAML fields `from` and `join` that set `format` for each source topic of a job.
fn sources(job: &Declaration, format: &str) -> String {
    let topics = IndexSet::<&String>::from_iter(job.sources().map(|source| &source.topic));
    let mut sources = topics
        .iter()
        .map(|it| format!("{{ topic: '{it}', format: {format} }}"));
    let from = format!("from: {}\n", sources.next().unwrap_or_default());
    match Vec::from_iter(sources).join(", ") {
        joined if joined.is_empty() => from,
        joined => format!("{from}join: [{joined}]\n"),
    }
}

/// Maps an error in the generated YAML to its position in the statement, or else to the
/// command-line option that caused it.
fn in_arguments(mut error: Diagnostic, statement: &str) -> Message {
    let is_of_format = error.field.contains(".format");
    if error.line > LINES_BEFORE && !is_of_format {
        error.line -= LINES_BEFORE;
        error.column = error.column.saturating_sub(INDENT).max(1);
        error.field.clear();
        return Message::located(Severity::Error, &error, statement);
    }
    let option = match error.field.as_str() {
        "topic" => "--topic",
        "time.unit" => "--time-unit",
        "time.max_out_of_orderness" => "--max-out-of-orderness",
        _ if is_of_format => "--format",
        _ => "-e",
    };
    Message {
        help: error.suggestion,
        ..Message::error(error.reason).about(option)
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::state_warnings;
    use streamgauge_catalog::documents::Documents;

    use super::*;

    fn arguments(statement: &str) -> StatementArgs {
        StatementArgs {
            statement: Some(statement.to_string()),
            topic: Some("per-minute".to_string()),
            format: None,
            time_unit: Some("ms".to_string()),
            max_out_of_orderness: Some("5s".to_string()),
        }
    }

    #[test]
    fn a_statement_becomes_a_declaration_with_the_options() {
        let statement = "  SELECT COUNT(*) AS n -- all\n FROM orders\nGROUP BY TUMBLE(t, INTERVAL '1' MINUTE)\n";
        let declaration = arguments(statement).declaration().unwrap().unwrap();
        assert_eq!(declaration.topic, "per-minute");
        assert_eq!(declaration.time.max_out_of_orderness_ms, 5000);
        assert!(declaration.time.unit.is_some());
        assert_eq!(declaration.from.topic, "orders");
    }

    #[test]
    fn state_warnings_have_their_place_in_a_statement_or_script() {
        let sql = "SELECT a.x, b.y FROM a JOIN b ON a.k = b.k";
        let arguments = StatementArgs {
            time_unit: None,
            max_out_of_orderness: None,
            ..arguments(sql)
        };
        let mut jobs = Documents::parse_script(sql, "-e", "t")
            .unwrap()
            .declarations;
        jobs.extend(arguments.declaration().unwrap());
        for job in jobs {
            let warning = state_warnings(&job)[0].to_string();
            assert!(warning.starts_with("-e:1:24: the join"), "{warning}");
            assert!(warning.contains("SET 'table.exec.state.ttl'"), "{warning}");
            assert!(!warning.contains("forget_after"), "{warning}");
        }
    }

    #[test]
    fn errors_have_their_place_in_the_statement_or_name_the_option() {
        let told = |arguments: StatementArgs| {
            let statement = arguments.statement.clone().unwrap();
            let text = arguments.text(arguments.topic.as_ref().unwrap(), &statement);
            let validation_errors = parse_declarations(&text, "-e").unwrap_err();
            let told: Vec<String> = validation_errors
                .into_iter()
                .map(|it| in_arguments(it, &statement).line())
                .collect();
            told.join("\n")
        };
        let good = "SELECT COUNT(*) AS n\nFROM orders\nGROUP BY TUMBLE(t, INTERVAL '1' MINUTE)";
        let found = told(arguments(&format!("{good} ORDER BY n")));
        assert!(
            found.starts_with("-e:3:50: a stream can be sorted only by its time"),
            "{found}"
        );
        let found = told(StatementArgs {
            topic: Some("it's".to_string()),
            ..arguments(good)
        });
        assert!(
            found.starts_with("--topic: 'it's' is not a valid topic name"),
            "{found}"
        );
        let found = told(StatementArgs {
            max_out_of_orderness: Some("5".to_string()),
            ..arguments(good)
        });
        assert!(
            found.starts_with("--max-out-of-orderness: '5' is not a duration"),
            "{found}"
        );
    }
}
