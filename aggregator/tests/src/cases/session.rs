//! The commands of the files in `testdata/`.

use std::collections::HashMap;
use std::fmt::Display;
use std::mem::take;

use bytes::Bytes;
use streamgauge_batch::dry_run::DryRun;
use streamgauge_batch::explain::explain;
use streamgauge_catalog::check::{SourceTopic, compile_over};
use streamgauge_diagnostics::{of_failures, of_inaccuracies, of_mixed_series};
use streamgauge_formats::decode::{Projection, RecordInput, Row};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_logical_plan::expression::{compile, compile_aggregate};
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::merge::{Outputs, ResultRecord};

use super::adhoc::{self, Topics};
use crate::flows::Rig;
use crate::stored;
use crate::trees::{Sent, final_rows};

/// 2026-01-01T12:00:00Z.
pub const NOON_MS: i64 = 1_767_268_800_000;

/// The state of one case.
///
/// | command | what it does |
/// |---|---|
/// | `record JSON` | Sets the record value for `eval`. |
/// | `eval EXPRESSION` | Prints its value as JSON. |
/// | `call AGGREGATE` | Compiles the call of an aggregate function. |
/// | `job YAML` | Starts a job. Line 1 of its declaration is `topic: t`, and the YAML follows. |
/// | `sql STATEMENT [--- YAML]` | The same with `sql:`. The statement begins at line 2, column 3. |
/// | `same STATEMENT [--- YAML]` | Fails unless this compiles to the same plan as the job. |
/// | `rules YAML` | Starts alert rules over the job, or changes them. `send t` sends a result. |
/// | `run VALUES` | Gives each input these records, one a line, at noon. Prints sorted results. |
/// | `feed VALUES` | Sends these records at 1000 ms, closes all windows, and prints the output. |
/// | `send TOPIC MS [key=KEY] [VALUE]` | Sends a record for each line. No value: a tombstone. |
/// | `advance MS` | Moves all watermarks, and prints the new output. |
/// | `wait MS` | Moves the clock, and prints the new output. |
/// | `clock MS` | Moves the clock and the watermarks of processing time, and prints the output. |
/// | `table` | Prints what all records so far amount to in the end. See [`final_rows`]. |
/// | `topic NAME VALUES` | Stores these records for `query`, one a line, at noon. |
/// | `query STATEMENT` | Runs it ad hoc. Prints its rows, sorted unless ordered, and its warnings. |
/// | `explain` | Prints the plan. |
/// | `warnings` | Prints the warnings about the declaration. |
/// | `failures` | Prints the warnings about the results and change events up to `flush`. |
/// | `marks` | Prints the times of the results that have missed a change since the last `marks`. |
/// | `flush` | Prints the new output. |
/// | `show key bounds letter` | Also prints result keys, window bounds or dead letter values. |
///
/// Errors print as `error: ...`, and results as `TIMESTAMP VALUE` (`run` omits the timestamp). In
/// keys and values, `\xNN` is a byte. `run` uses a [`DryRun`]. The other commands use a [`Rig`],
/// which checks every batch against a merger that is restored from snapshots.
#[derive(Default)]
pub struct Session {
    pub has_legacy_planner: bool,
    variables: HashMap<String, String>,
    record: Option<String>,
    declaration: String,
    rig: Option<Rig>,
    shown: String,
    sent: Vec<Sent>,
    topics: Topics,
}

impl Session {
    /// Returns what the command prints. Panics if it is malformed.
    pub fn execute(&mut self, word: &str, argument: &str) -> String {
        self.execute_expanded(word, self.expand(argument))
    }

    /// Like [`Session::execute`], for an argument in which `${` is no variable.
    pub fn execute_expanded(&mut self, word: &str, argument: String) -> String {
        let mut output = Ok(String::new());
        match word {
            "let" => {
                let (name, text) = first_word(&argument);
                self.variables.insert(name.to_owned(), text.to_owned());
            }
            "record" => self.record = Some(argument),
            "eval" => output = evaluate(&argument, self.record.as_deref().unwrap_or("{}")),
            "call" => {
                if let Err(error) = compile_aggregate(&argument, &mut Projection::default()) {
                    output = Err(format!("{}:{}: {error}", error.line, error.column));
                }
            }
            "job" => output = self.start(format!("topic: t\n{argument}\n")),
            "sql" => output = self.start(with_statement(&argument)),
            "same" => {
                let other = plan(&self.stored(with_statement(&argument))).unwrap();
                let job = &self.rig().plan;
                assert_eq!(other.state_text(), job.state_text(), "another job");
                assert_eq!(other.source.topic, job.source.topic, "another job");
            }
            "rules" => output = self.apply_rules(&argument),
            "clock" => {
                self.rig().move_clock(millis(&argument));
                self.rig().move_watermarks(millis(&argument) - 1);
                output = Ok(self.flush());
            }
            "run" => output = Ok(self.run(&argument)),
            "feed" => {
                self.rig().now_ms = 2_000_000_000_000;
                for value in argument.lines() {
                    let record = BatchBuilder::new().record(1_000, None, Some(&bytes(value)));
                    self.rig().add(0, record);
                }
                self.rig().move_watermarks(i64::MAX / 4);
                output = Ok(self.flush());
            }
            "send" => argument.lines().for_each(|line| self.send(line)),
            "advance" => {
                self.rig().move_watermarks(millis(&argument));
                output = Ok(self.flush());
            }
            "wait" => {
                self.rig().move_clock(millis(&argument));
                output = Ok(self.flush());
            }
            "flush" => output = Ok(self.flush()),
            "table" => output = Ok(self.table()),
            "topic" => {
                let (name, values) = first_word(&argument);
                let values = values.lines().map(str::to_owned).collect();
                self.topics.insert(name.to_owned(), values);
            }
            "query" => output = adhoc::printed(&argument, &self.topics),
            "explain" => output = Ok(explain(&self.parsed(), &self.rig().plan)),
            "warnings" => {
                let job = self.parsed();
                let of_state = streamgauge_catalog::check::state_warnings(&job);
                output = Ok(in_lines(job.warnings.iter().chain(&of_state)));
            }
            "failures" => {
                let failures = self.rig().merger.failures();
                let warnings = [of_failures(&failures), of_mixed_series(&failures)];
                let of_changes =
                    streamgauge_diagnostics::of_change_faults(self.rig().merger.change_faults());
                let warnings = warnings
                    .into_iter()
                    .flatten()
                    .chain(of_changes)
                    .chain(of_inaccuracies(&failures));
                output = Ok(in_lines(warnings.map(|it| it.text)));
            }
            "marks" => {
                let marks = self.rig().merger.take_dropped().times;
                let ranges = marks.ranges().iter();
                output = Ok(in_lines(ranges.map(|it| format!("{}..{}", it.from, it.to))));
            }
            "show" => self.shown = argument,
            _ => panic!("unknown command '{word}'"),
        }
        output
            .unwrap_or_else(|errors| in_lines(errors.lines().map(|line| format!("error: {line}"))))
    }

    /// Replaces `${NAME}` and `${NAME/OLD/NEW}`.
    pub fn expand(&self, text: &str) -> String {
        let Some((before, rest)) = text.split_once("${") else {
            return text.to_owned();
        };
        let (reference, after) = rest.split_once('}').expect("'${' is not closed");
        let mut parts = reference.splitn(3, '/');
        let (name, old) = (parts.next().unwrap(), parts.next().unwrap_or(""));
        let Some(value) = self.variables.get(name) else {
            panic!("'{name}' is not defined");
        };
        assert!(value.contains(old), "'{name}' does not contain '{old}'");
        let value = value.replacen(old, parts.next().unwrap_or(""), 1);
        format!("{before}{value}{}", self.expand(after))
    }

    fn stored(&self, declaration: String) -> String {
        match self.has_legacy_planner {
            true => stored::marked(&declaration),
            false => declaration,
        }
    }

    fn start(&mut self, declaration: String) -> Result<String, String> {
        self.rig = None;
        self.sent.clear();
        self.declaration = self.stored(declaration);
        self.rig = Some(Rig::of(plan(&self.declaration)?));
        Ok(String::new())
    }

    fn apply_rules(&mut self, fields: &str) -> Result<String, String> {
        let rules = format!("topic: a\nfrom: {{ topic: t }}\n{fields}\n");
        let find = |_: &str| SourceTopic::Derived(stored::job(&self.declaration));
        let plan =
            compile_over("a", stored::job(&rules), find).map_err(|failure| failure.to_string())?;
        match self.rig().plan.rules {
            Some(_) => self.rig().change_rules(plan),
            None => self.rig = Some(Rig::of(plan)),
        }
        Ok(self.flush())
    }

    fn rig(&mut self) -> &mut Rig {
        self.rig.as_mut().expect("no job has started")
    }

    fn send(&mut self, argument: &str) {
        let sent = sent(argument);
        sent.add_to(self.rig(), 0);
        self.sent.push(sent);
    }

    fn parsed(&self) -> Declaration {
        stored::parse_all(&self.declaration, "t.yaml")
            .unwrap()
            .remove(0)
    }

    fn table(&mut self) -> String {
        let outputs = final_rows(&plan(&self.declaration).unwrap(), &self.sent);
        let mut rows = Vec::from_iter(outputs.results.iter().map(|result| self.result(result)));
        rows.sort();
        in_lines(rows.into_iter().chain(self.rejected(&outputs)))
    }

    fn flush(&mut self) -> String {
        self.rig().flush();
        let outputs = take(&mut self.rig().outputs);
        let results = outputs.results.iter();
        let results = results.map(|result| format!("{} {}", result.timestamp, self.result(result)));
        in_lines(results.chain(self.rejected(&outputs)))
    }

    fn run(&mut self, values: &str) -> String {
        let inputs = 0..self.rig().plan.inputs().len();
        let sources: Vec<i32> = inputs.map(|input| source_id(input, 0)).collect();
        let mut batch = BatchBuilder::new();
        for value in values.lines() {
            batch.push(NOON_MS, None, Some(&bytes(value)), &[]);
        }
        let batch = batch.build().unwrap();
        let mut dry_run = DryRun::new(
            plan(&self.declaration).unwrap(),
            &sources,
            NOON_MS + 86_400_000,
        );
        for source in &sources {
            dry_run.add(*source, &batch).unwrap();
        }
        for source in sources {
            dry_run.end(source).unwrap();
        }
        let (outputs, _) = dry_run.finish().unwrap();
        let mut results = Vec::from_iter(outputs.results.iter().map(|result| self.result(result)));
        results.sort();
        in_lines(results.into_iter().chain(self.rejected(&outputs)))
    }

    /// Panics unless the value is valid JSON.
    fn result(&self, result: &ResultRecord) -> String {
        if let Some(value) = &result.value {
            let json = std::str::from_utf8(value).unwrap();
            serde_json::from_str::<serde::de::IgnoredAny>(json).expect(json);
        }
        let mut value = text(&result.value);
        if value.starts_with(r#"{"window_start":""#) && !self.shown.contains("bounds") {
            let bounds = r#""window_start":"","window_end":"","#.len();
            let end = 1 + bounds + 2 * "1970-01-01T00:00:00.000Z".len();
            if value
                .get(..end)
                .is_some_and(|both| both.contains("window_end") && both.ends_with(','))
            {
                value.replace_range(1..end, "");
            }
        }
        match self.shown.contains("key") {
            true => format!("key={} {value}", text(&result.key)),
            false => value,
        }
    }

    /// The late records and the dead letters.
    fn rejected(&self, outputs: &Outputs) -> Vec<String> {
        let late = outputs.late.iter();
        let late =
            late.map(|late| format!("late: {} {}", late.event_time, text(&late.record.value)));
        let letters = outputs.dead_letters.iter().map(|dead| &dead.letter);
        let letters = letters.map(|letter| match self.shown.contains("letter") {
            true => format!("dead: {} {}", letter.reason, text(&letter.record.value)),
            false => format!("dead: {}", letter.reason),
        });
        late.chain(letters).collect()
    }
}

/// Evaluates an expression on a record with this value, and a fixed key, position and headers.
pub fn evaluate(text: &str, json: &str) -> Result<String, String> {
    let mut projection = Projection::default();
    let expression = compile(text, &mut projection)
        .map_err(|error| format!("{}:{}: {error}", error.line, error.column))?;
    let mut row = Row::new();
    row.topic = "orders".to_string();
    row.headers = vec![("trace", Some(b"a")), ("trace", Some(b"b"))];
    let record = RecordInput {
        partition: 3,
        offset: 9,
        timestamp: 1000,
        key: Some(b"k1"),
        value: Some(json.as_bytes()),
    };
    projection.decode(record, &mut row).unwrap();
    expression
        .evaluate(&row)
        .map(|value| value.to_json())
        .map_err(|error| error.to_string())
}

/// The record in a line of the command `send`.
pub(super) fn sent(line: &str) -> Sent {
    let (topic, rest) = first_word(line);
    let (time, rest) = first_word(rest);
    let (key, value) = match rest.strip_prefix("key=").map(first_word) {
        Some((key, value)) => (Some(bytes(key)), value),
        None => (None, rest),
    };
    Sent {
        topic: topic.to_owned(),
        time_ms: millis(time),
        key,
        value: (!value.is_empty()).then(|| bytes(value)),
    }
}

pub(super) fn with_statement(argument: &str) -> String {
    let (statement, fields) = argument.split_once("--- ").unwrap_or((argument, ""));
    let statement = statement.trim_end().replace('\n', "\n  ");
    format!("sql: |\n  {statement}\ntopic: t\n{fields}\n")
}

fn plan(declaration: &str) -> Result<Plan, String> {
    let declarations = stored::parse_all(declaration, "t.yaml").map_err(in_lines)?;
    Plan::compile(&declarations[0]).map_err(in_lines)
}

fn in_lines(items: impl IntoIterator<Item = impl Display>) -> String {
    items
        .into_iter()
        .map(|item| item.to_string() + "\n")
        .collect()
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\n']).unwrap_or((text, ""))
}

fn millis(text: &str) -> i64 {
    text.parse().expect("a time is a number of milliseconds")
}

pub(super) fn bytes(text: &str) -> Vec<u8> {
    let mut parts = text.split("\\x");
    let mut bytes = Vec::from(parts.next().unwrap());
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).expect("\\x needs two hex digits"));
        bytes.extend(part[2..].bytes());
    }
    bytes
}

fn text(bytes: &Option<Bytes>) -> String {
    String::from_utf8_lossy(bytes.as_deref().unwrap_or(b"-")).into_owned()
}
