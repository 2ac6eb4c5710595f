//! The shell of `sql`: a line editor with history, and completion of topics and fields.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::time::Duration;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use streamgauge_batch::adhoc::{Environment, Inspection};
use streamgauge_operations::query::{inspect, preview};
use tokio::runtime::Handle;

use super::super::error::CommandError;
use super::super::terminal::{print, printable};
use super::source::SourceArgs;
use super::{SqlArgs, query};
use crate::cli::report;

const HELP: &str = "\
SELECT ...;      run a query; it may span lines, and Ctrl-C stops it
EXPLAIN SELECT ...;  show the plan of a query
SHOW TABLES      list the topics
DESCRIBE topic   show the fields of a topic
SET TIME ZONE 'Europe/Berlin';  applies to the queries after it
exit             leave, as does Ctrl-D
Tab completes topics, fields and keywords. Ctrl-R searches the history.
";
const KEYWORDS: &str = "SELECT DISTINCT FROM WHERE GROUP ORDER HAVING LIMIT JOIN BETWEEN INTERVAL \
                        TUMBLE DESCRIBE EXPLAIN _timestamp _partition _offset _key";
const HISTORY_MAX: usize = 1_000;
/// The timeout for fetching names from the brokers for tab completion.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, PartialEq, Eq)]
enum Input {
    Empty,
    Exit,
    Help,
    Query,
    Unfinished,
}

impl Input {
    fn of(text: &str) -> Input {
        // `SHOW TABLES` and `DESCRIBE` are short, so they need no semicolon.
        let is_short = matches!(
            Inspection::parse(text),
            Some(Inspection::ShowTables | Inspection::Describe(_))
        );
        match &*text.trim().trim_end_matches(';').trim_end().to_lowercase() {
            "" => Input::Empty,
            "exit" | "quit" | "\\q" => Input::Exit,
            "help" | "?" | "\\?" => Input::Help,
            _ if is_short || text.trim_end().ends_with(';') => Input::Query,
            _ => Input::Unfinished,
        }
    }
}

pub(super) async fn run(args: &SqlArgs) -> Result<(), CommandError> {
    let failed = |error: ReadlineError| CommandError::Refused(format!("the terminal: {error}"));
    let mut session = args.session().await?;
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .auto_add_history(true);
    let config = config
        .max_history_size(HISTORY_MAX)
        .map_err(failed)?
        .build();
    let mut editor = Editor::<Names, FileHistory>::with_config(config).map_err(failed)?;
    editor.set_helper(Some(Names {
        source: args.source.clone(),
        runtime: Handle::current(),
        fields: RefCell::default(),
    }));
    let mut history = history_file();
    if let Some(file) = &history {
        // Ignore the error: the history file does not exist before the first query.
        drop(editor.load_history(file));
    }
    eprintln!("End a query with a semicolon. Type help for more.");
    loop {
        let text = match tokio::task::block_in_place(|| editor.readline("sql> ")) {
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            line => line.map_err(failed)?,
        };
        if let Some(Err(error)) = history.as_ref().map(|file| editor.append_history(file)) {
            report::warn(format!("the history cannot be saved: {error}"));
            history = None;
        }
        let done = match Input::of(&text) {
            Input::Empty => Ok(()),
            Input::Exit => return Ok(()),
            Input::Help => print(HELP),
            Input::Query | Input::Unfinished => match Environment::time_zone_set_by(&text) {
                Some(zone) => session.set_time_zone(&zone).map_err(CommandError::from),
                None => query(&mut session, &text, args).await,
            },
        };
        match done {
            Ok(()) | Err(CommandError::Reported) => {}
            Err(CommandError::OutputClosed) => return Ok(()),
            Err(error) => report::error(error),
        }
    }
}

/// Returns the path of the history file, and creates its directory.
fn history_file() -> Option<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let state =
        variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
    let directory = state.join("streamgauge");
    // Ignore a failure here, since it is reported when the history is saved.
    drop(std::fs::create_dir_all(&directory));
    Some(directory.join("sql_history"))
}

/// The line editor's helper, which looks up topic and field names for tab completion.
struct Names {
    source: SourceArgs,
    runtime: Handle,
    /// The cached field names of each topic.
    fields: RefCell<HashMap<String, Vec<String>>>,
}

impl Names {
    /// Returns all topic names if `wants_topic`, otherwise the fields of the topics named in
    /// `line`.
    async fn look_up(&self, line: &str, wants_topic: bool) -> Result<Vec<String>, CommandError> {
        let mut session = self.source.session().await?;
        let topics = inspect::topics(&mut session).await?;
        if wants_topic {
            return Ok(topics.iter().map(|topic| quoted(topic)).collect());
        }
        let words = BTreeSet::from_iter(
            line.split(|it| !is_of_name(it))
                .map(|it| it.trim_matches('`')),
        );
        let mut names = Vec::new();
        for topic in topics.into_iter().filter(|it| words.contains(it.as_str())) {
            if self.fields.borrow().get(&topic).is_none_or(Vec::is_empty) {
                let found =
                    preview::fields(&mut session, &topic, self.source.format.clone()).await?;
                let paths = found
                    .fields
                    .fields
                    .into_iter()
                    .map(|field| printable(&field.path));
                self.fields
                    .borrow_mut()
                    .insert(topic.clone(), paths.collect());
            }
            names.extend(
                self.fields
                    .borrow()
                    .get(&topic)
                    .cloned()
                    .unwrap_or_default(),
            );
        }
        Ok(names)
    }
}

fn is_of_name(letter: char) -> bool {
    letter.is_alphanumeric() || "_.-`".contains(letter)
}

fn quoted(topic: &str) -> String {
    let is_word = topic.chars().all(|it| it.is_alphanumeric() || it == '_');
    match is_word && !topic.starts_with(char::is_numeric) {
        true => topic.to_owned(),
        false => format!("`{topic}`"),
    }
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = line.get(..cursor).unwrap_or_default();
        let before = typed.trim_end_matches(is_of_name);
        let word = typed
            .strip_prefix(before)
            .unwrap_or_default()
            .trim_start_matches('`');
        let previous = before
            .split_whitespace()
            .next_back()
            .unwrap_or_default()
            .to_lowercase();
        let wants_topic = ["from", "join", "table", "describe"].contains(&previous.as_str());
        let lookup =
            async { tokio::time::timeout(LOOKUP_TIME_MAX, self.look_up(line, wants_topic)).await };
        // Ignore lookup errors and timeouts. The next query reports an unresponsive broker.
        let mut names = self
            .runtime
            .block_on(lookup)
            .ok()
            .and_then(Result::ok)
            .unwrap_or_default();
        let begins = |name: &str| {
            name.trim_start_matches('`')
                .to_lowercase()
                .starts_with(&word.to_lowercase())
        };
        names.retain(|name| begins(name));
        if names.is_empty() && !wants_topic {
            names.extend(
                KEYWORDS
                    .split_whitespace()
                    .filter(|it| begins(it))
                    .map(str::to_owned),
            );
        }
        Ok((before.len(), names))
    }
}

impl Validator for Names {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match Input::of(context.input()) {
            Input::Unfinished => ValidationResult::Incomplete,
            _ => ValidationResult::Valid(None),
        })
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}

impl Helper for Names {}
