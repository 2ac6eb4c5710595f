//! Declares the job that runs an ad hoc query, from the plan that its statement was lowered to.

use std::sync::Arc;

use super::{Kind, Node, Reader, documents};
use crate::parser::sql::AdHocStatement;
use crate::query::declaration::{Declaration, Redeclare, Text};
use crate::query::expression::SharedRegexBudget;
use crate::types::diagnostic::Diagnostic;

/// An ad hoc query, and the settings of its sources.
#[derive(Debug)]
pub(crate) struct AdHocJob {
    pub statement: Arc<AdHocStatement>,
    pub file: &'static str,
    pub topic: String,
    /// The first source and then others, each with its `format` as the user wrote it.
    pub formats: Vec<(String, String)>,
    /// The sources whose records are lists of rows.
    pub lists: Vec<String>,
    pub max_out_of_orderness: Option<&'static str>,
}

impl Redeclare for AdHocJob {
    fn is_script(&self) -> bool {
        self.statement.is_script
    }

    fn declare(self: Arc<Self>, text: String) -> Result<Declaration, Vec<Diagnostic>> {
        let mut reader = Reader::new(self.file);
        reader.lowered = self.statement.lowered.clone();
        let fields = self.fields(&mut reader);
        let _budget = SharedRegexBudget::begin();
        let declared = reader.declaration(&fields, text);
        let warnings = std::mem::take(&mut reader.warnings);
        let lines = Vec::from_iter(self.statement.written.text.lines());
        let mut errors = reader.into_mistakes(&lines);
        for error in &mut errors {
            match error.line {
                0 => (error.line, error.column) = (1, 1),
                _ => error.field.clear(),
            }
        }
        match declared.filter(|_| errors.is_empty()) {
            Some(job) => Ok(Declaration {
                warnings,
                ad_hoc: Some(self),
                ..job
            }),
            None => Err(errors),
        }
    }
}

impl AdHocJob {
    /// The fields of the declaration. Only `sql` has a place; the others are at line 0.
    fn fields(&self, reader: &mut Reader<'_>) -> Node {
        let sql = Node {
            place: self.statement.written.clone(),
            kind: Kind::Scalar,
        };
        let mut fields = vec![("topic", scalar(&self.topic)), ("sql", sql)];
        let mut sources = self.formats.iter().map(|(topic, format)| {
            let format = match documents(format) {
                Ok(mut read) => read.pop().map_or(node(Kind::Null), |it| unplaced(it.root)),
                Err(error) => {
                    reader.mistake(&Text::default(), "from.format", error.reason, None);
                    node(Kind::Null)
                }
            };
            let mut fields = vec![("topic", scalar(topic)), ("format", format)];
            fields.extend(
                self.lists
                    .contains(topic)
                    .then(|| ("unnest", scalar("value"))),
            );
            mapping(fields)
        });
        fields.extend(sources.next().map(|first| ("from", first)));
        let joined = Vec::from_iter(sources);
        fields.extend((!joined.is_empty()).then(|| ("join", node(Kind::List(joined)))));
        let time = |bound| mapping(vec![("max_out_of_orderness", scalar(bound))]);
        fields.extend(self.max_out_of_orderness.map(|it| ("time", time(it))));
        mapping(fields)
    }
}

fn node(kind: Kind) -> Node {
    let place = Text::default();
    Node { place, kind }
}

fn text(text: &str) -> Text {
    Text::default().with_text(text.to_owned())
}

fn scalar(value: &str) -> Node {
    let (place, kind) = (text(value), Kind::Scalar);
    Node { place, kind }
}

fn mapping(entries: Vec<(&str, Node)>) -> Node {
    let entries = entries.into_iter().map(|(key, value)| (text(key), value));
    node(Kind::Map(entries.collect()))
}

/// Moves a node to line 0, so that no error in it points into the statement.
fn unplaced(Node { place, kind }: Node) -> Node {
    let entry = |(key, value): (Text, Node)| (text(&key.text), unplaced(value));
    Node {
        place: text(&place.text),
        kind: match kind {
            Kind::List(items) => Kind::List(items.into_iter().map(unplaced).collect()),
            Kind::Map(entries) => Kind::Map(entries.into_iter().map(entry).collect()),
            other => other,
        },
    }
}
