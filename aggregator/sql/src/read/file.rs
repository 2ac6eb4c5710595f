//! Reads the documents of a file.

use std::ops::RangeInclusive;

use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_logical_plan::declaration::{
    DECLARATION_BYTES_MAX, Dashboard, Declaration, PlainTopic, StateFormat, StoredJob, Text,
};

use super::{Kind, Meaning, Reader, dashboard, documents, plain_topic, prometheus, typing};

/// The documents of a file before their expressions are compiled, and the errors so far.
pub struct File {
    pub jobs: Vec<Draft>,
    pub dashboards: Vec<Dashboard>,
    pub diagnostics: Vec<Diagnostic>,
    advice_on_sql: Vec<(RangeInclusive<usize>, String)>,
}

pub struct Draft {
    pub declaration: Declaration,
    /// False if invalid fields were replaced by placeholders. The draft is then used only to find
    /// further errors.
    pub is_complete: bool,
}

impl File {
    /// Reads all documents of a file. Topics without a job are accepted only if `topics` is given,
    /// and are added to it.
    pub fn read(
        job: &StoredJob,
        file: &str,
        mut topics: Option<&mut Vec<PlainTopic>>,
    ) -> Result<File, Vec<Diagnostic>> {
        let mut reader = Reader::new(file);
        let text = job.text.strip_prefix('\u{feff}').unwrap_or(&job.text);
        if prometheus::resembles_rule_file(text)
            && (text.len() > DECLARATION_BYTES_MAX || documents(text).is_err())
        {
            reader.refuse_rule_file(&Text::at_top());
            return Err(reader.diagnostics);
        }
        if text.len() > DECLARATION_BYTES_MAX {
            reader.error(
                &Text::default(),
                "",
                format!("is longer than {DECLARATION_BYTES_MAX} bytes"),
                None,
            );
            return Err(reader.diagnostics);
        }
        let lines: Vec<&str> = text.split_inclusive('\n').collect();
        let line = |number: usize| lines.get(number.checked_sub(1)?).copied();
        let documents = match documents(text) {
            Ok(documents) => documents,
            Err(error) => {
                let advice = line(error.place.line).and_then(typing::advice_on_yaml);
                // Check the previous line too: YAML reports a special space after a key only at the
                // next key.
                let before = line(error.place.line.saturating_sub(1));
                let advice =
                    advice.or_else(|| typing::advice_on_characters(before?, "the line before"));
                let advice = advice.or_else(|| typing::advice_on_brackets(&lines));
                let advice = advice.or_else(|| {
                    let (line, before) = lines.get(..error.place.line)?.split_last()?;
                    typing::advice_on_indentation(before, line)
                        .or_else(|| {
                            let advice = "put a value that contains ': ' in quotes";
                            (line.matches(": ").count() > 1).then(|| advice.to_owned())
                        })
                        .filter(|_| error.reason.contains("mapping"))
                });
                reader.error(&error.place, "", error.reason, advice);
                return Err(reader.diagnostics);
            }
        };
        let mut declarations: Vec<Draft> = Vec::new();
        let mut dashboards: Vec<Dashboard> = Vec::new();
        for (at, document) in documents.iter().enumerate() {
            if matches!(document.root.kind, Kind::Null) {
                continue;
            }
            let from = if at == 0 {
                0
            } else {
                document.first_line.saturating_sub(1)
            };
            let to = documents
                .get(at + 1)
                .map_or(lines.len(), |next| next.first_line.saturating_sub(1));
            let own_text = lines.get(from..to.max(from)).unwrap_or_default().concat();
            if dashboard::is_dashboard(&document.root) {
                if let Some((read, _)) = reader.dashboard(&document.root, own_text) {
                    if dashboards.iter().any(|other| other.name == read.name) {
                        let reason = format!("'{}' is declared twice in this file", read.name);
                        reader.error(&document.root.place, "dashboard", reason, None);
                    }
                    dashboards.push(read);
                }
                continue;
            }
            if prometheus::is_rule_file(&document.root) {
                reader.refuse_rule_file(&document.root.place);
                continue;
            }
            if let Some(second) = keys_named(&document.root, "topic").nth(1) {
                let help = "to begin another declaration, put a line `---` before this one";
                reader.error(second, "topic", "is given twice", Some(help.to_owned()));
                continue;
            }
            let has = |name| keys_named(&document.root, name).next().is_some();
            if has("receivers") && !has("topic") {
                let help = format!("start the broker with `--set alert.receivers.file={file}`");
                reader.error(
                    &document.root.place,
                    "",
                    "is a receivers file, not a declaration",
                    Some(help),
                );
                continue;
            }
            if let Some(topics) = &mut topics
                && plain_topic::is_plain_topic(&document.root)
            {
                topics.extend(reader.plain_topic(&document.root));
                continue;
            }
            reader.bindings = job.bindings.clone();
            reader.meaning = Meaning::new(job.state_format);
            if reader.meaning.state_format > StateFormat::CURRENT {
                let reason =
                    "is stored for the planner of a later release; help: upgrade this broker";
                reader.error(&document.root.place, "", reason, None);
            }
            let Some(draft) = reader.declaration(&document.root, own_text) else {
                continue;
            };
            let declaration = &draft.declaration;
            if draft.is_complete
                && declarations
                    .iter()
                    .any(|other| other.is_complete && other.declaration.topic == declaration.topic)
            {
                reader.error(
                    &document.root.place,
                    "topic",
                    format!("'{}' is declared twice in this file", declaration.topic),
                    None,
                );
            }
            declarations.push(draft);
        }
        for (key, reason, help) in documents
            .iter()
            .flat_map(|it| typing::unintended_keys(&it.root))
        {
            // Replace the other errors on this line, which are only consequences of this one.
            if reader
                .diagnostics
                .extract_if(.., |it| it.line == key.line)
                .count()
                > 0
            {
                // Drop the drafts: compiling their truncated expressions would repeat the error.
                declarations.clear();
                reader.error(key, "", reason, Some(help.to_owned()));
            }
        }
        let has_topics = topics.is_some_and(|topics| !topics.is_empty());
        if declarations.is_empty()
            && dashboards.is_empty()
            && !has_topics
            && reader.diagnostics.is_empty()
        {
            reader.error(
                &Text {
                    line: 1,
                    column: 1,
                    ..Text::default()
                },
                "",
                "holds no declaration",
                None,
            );
        }
        Ok(reader.into_file(declarations, dashboards))
    }

    /// Returns the errors sorted by position, with hints about suspicious text in their lines.
    pub fn into_diagnostics(mut self, text: &str) -> Vec<Diagnostic> {
        let lines = Vec::from_iter(text.strip_prefix('\u{feff}').unwrap_or(text).lines());
        for diagnostic in &mut self.diagnostics {
            let line = diagnostic.line.checked_sub(1).and_then(|at| lines.get(at));
            let advice = line.and_then(|it| typing::advice_on_characters(it, "the line"));
            let on_sql = self
                .advice_on_sql
                .iter()
                .find(|it| it.0.contains(&diagnostic.line));
            if let Some(advice) = advice.or_else(|| Some(on_sql?.1.clone())) {
                diagnostic.suggestion = Some(match diagnostic.suggestion.take() {
                    Some(other) => format!("{other}; {advice}"),
                    None => advice,
                });
            } else if diagnostic.suggestion.is_none() {
                diagnostic.suggestion = line.and_then(|it| typing::advice_on_sql(it));
            }
        }
        self.diagnostics.sort_by_key(|it| (it.line, it.column));
        self.diagnostics
    }
}

fn keys_named<'n>(root: &'n super::Node, name: &'n str) -> impl Iterator<Item = &'n Text> {
    let entries = match &root.kind {
        Kind::Map(entries) => &entries[..],
        _ => &[],
    };
    entries
        .iter()
        .map(|(key, _)| key)
        .filter(move |key| key.text == name)
}

impl Reader<'_> {
    pub(super) fn into_file(self, jobs: Vec<Draft>, dashboards: Vec<Dashboard>) -> File {
        File {
            jobs,
            dashboards,
            diagnostics: self.diagnostics,
            advice_on_sql: self.advice_on_sql,
        }
    }
}
