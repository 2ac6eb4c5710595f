//! Reads CREATE TABLE. `connector.rs` gives its options their meaning.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{Cursor, unsupported};
use super::column_type;
use super::condition::cut;
use super::interval::interval;
use super::query::{Definition, Named};
use super::select::is_path;
use super::term::{self, Term, arguments, normalised, scalar_of, split};
use super::{catalog, text_of_topic};
use crate::formats::decode::naming::{Computed, UNREADABLE_METADATA};
use crate::query::declaration::Text;
use crate::query::expression::Scalar;
use crate::types::declared::DeclaredType;

/// The most columns of a table.
const COLUMNS_MAX: usize = 1_000;

/// A table as its statement declares it.
#[derive(Clone, Debug, Default)]
pub(super) struct TableDefinition {
    pub(super) name: Text,
    pub(super) columns: Vec<TableColumn>,
    pub(super) primary_key: Vec<String>,
    /// The column, and its delay in milliseconds.
    pub(super) watermark: Option<(Text, i64)>,
    /// The names and the values after WITH. Each text is what stands between its quotes.
    pub(super) options: Vec<(Text, Text)>,
}

#[derive(Clone, Debug)]
pub(super) struct TableColumn {
    pub(super) name: String,
    pub(super) content: Content,
    /// True if INSERT INTO takes a value for it: a field, or metadata that is not VIRTUAL.
    pub(super) is_persisted: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    /// A field of the records, with its type.
    Physical(DeclaredType),
    /// An expression over the record.
    Computed(Computed),
    ProcessingTime,
}

impl TableDefinition {
    /// Reads from the table's name to the end of the statement, or to its AS.
    pub(super) fn read(
        cursor: &mut Cursor<'_>,
        known: &[Definition<'_>],
    ) -> Result<TableDefinition, Refusal> {
        let mut table = TableDefinition {
            name: name(cursor)?,
            ..TableDefinition::default()
        };
        if cursor.is_at("(") {
            for element in elements(cursor.parenthesised()?) {
                table.add(&mut Cursor::new(element), known)?;
            }
        }
        while let Some(term) = cursor.peek().filter(|term| !term.is("AS")) {
            if cursor.take("WITH") {
                table.options.extend(options(cursor.parenthesised()?)?);
            } else if cursor.take("LIKE") {
                table.inherit(cursor, known)?;
            } else if cursor.take("COMMENT") {
                cursor.next("a comment")?;
            } else if cursor.take("PARTITIONED BY") {
                cursor.parenthesised()?;
            } else if cursor.take("DISTRIBUTED") {
                cursor.until("DISTRIBUTED", &["WITH", "LIKE", "AS"])?;
            } else {
                return Err(unsupported(term));
            }
        }
        table.check()?;
        Ok(table)
    }

    /// Reads what follows ALTER TABLE. The statements before it see the table as it was.
    pub(super) fn altered(
        cursor: &mut Cursor<'_>,
        known: &[Definition<'_>],
    ) -> Result<TableDefinition, Refusal> {
        let mut table = declared(&name(cursor)?, known)?.clone();
        let word = cursor.next("ADD or SET")?;
        if word.is("SET") {
            table.options.extend(options(cursor.parenthesised()?)?);
        } else if word.is("ADD") || word.is("MODIFY") && cursor.is_at("WATERMARK") {
            let added = if cursor.is_at("(") {
                cursor.parenthesised()?
            } else {
                cursor.rest()
            };
            for element in elements(added) {
                table.add(&mut Cursor::new(element), known)?;
            }
        } else {
            let refusal = word.refuse(format!("ALTER TABLE … {} is not supported", word.text()));
            return Err(refusal.suggest("known are ADD, SET and MODIFY WATERMARK"));
        }
        table.check()?;
        cursor
            .peek()
            .map_or(Ok(table), |term| Err(unsupported(term)))
    }

    /// The table with the options of a hint.
    pub(super) fn with_hint(&self, hint: &Term) -> Result<TableDefinition, Refusal> {
        let terms = term::read(
            &hint
                .place()
                .with_text(hint.hint().unwrap_or_default().to_owned()),
        )?;
        let mut table = self.clone();
        let given = arguments(&terms)
            .ok_or_else(|| hint.refuse("a hint is written /*+ OPTIONS('name' = 'value') */"))?;
        table.options.extend(options(given)?);
        table.check().map(|()| table)
    }

    fn add(&mut self, cursor: &mut Cursor<'_>, known: &[Definition<'_>]) -> Result<(), Refusal> {
        if cursor.take("CONSTRAINT") {
            cursor.next("the name of the constraint")?;
        }
        if cursor.take("PRIMARY KEY") {
            self.primary_key = cursor.names()?;
        } else if cursor.take("WATERMARK FOR") {
            self.watermark = Some(watermark(cursor)?);
        } else if cursor.take("LIKE") {
            self.inherit(cursor, known)?;
        } else {
            self.add_column(cursor)?;
        }
        Ok(())
    }

    fn add_column(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Refusal> {
        let first = cursor.next("a column")?;
        let name = first.name().ok_or_else(|| unsupported(first))?.to_owned();
        if self.columns.iter().any(|column| column.name == name) {
            return Err(first.refuse(format!("the column '{name}' is named twice")));
        }
        let is_computed = cursor.take("AS");
        let content = if is_computed {
            computed(cursor.until("the computed column", &["COMMENT"])?)
        } else {
            let kind = cursor
                .peek()
                .ok_or_else(|| first.refuse(format!("the column '{name}' has no type")))?;
            let written = cursor.until("the type", &["METADATA", "PRIMARY KEY"])?;
            if cursor.take("PRIMARY KEY") {
                self.primary_key = vec![name.clone()];
            }
            match cursor.take("METADATA") {
                true => metadata(
                    if cursor.take("FROM") {
                        cursor.next("a name")?
                    } else {
                        first
                    },
                    kind,
                )?,
                false => Content::Physical(column_type::read(written)?),
            }
        };
        let is_persisted = !is_computed && !cursor.take("VIRTUAL");
        self.columns.push(TableColumn {
            name,
            content,
            is_persisted,
        });
        Ok(())
    }

    /// Reads what follows LIKE. The table's own parts win over those that it inherits.
    fn inherit(
        &mut self,
        cursor: &mut Cursor<'_>,
        known: &[Definition<'_>],
    ) -> Result<(), Refusal> {
        let other = declared(&name(cursor)?, known)?;
        let choices = if cursor.is_at("(") {
            cursor.parenthesised()?
        } else {
            &[]
        };
        let takes = |part: &str| {
            let choice = choices
                .chunks_exact(2)
                .rfind(|pair| pair[1].is_any(&[part, "ALL"]));
            choice.is_none_or(|pair| !pair[0].is("EXCLUDING"))
        };
        let inherited = other.columns.iter().filter(|column| {
            (takes("GENERATED") || matches!(column.content, Content::Physical(_)))
                && self.columns.iter().all(|own| own.name != column.name)
        });
        self.columns = inherited.chain(&self.columns).cloned().collect();
        if takes("CONSTRAINTS") && self.primary_key.is_empty() {
            self.primary_key.clone_from(&other.primary_key);
        }
        if takes("WATERMARKS") && self.watermark.is_none() {
            self.watermark.clone_from(&other.watermark);
        }
        if takes("OPTIONS") {
            self.options.splice(0..0, other.options.iter().cloned());
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.columns.len() > COLUMNS_MAX {
            return Err(Refusal::at(
                &self.name,
                format!("the table has more than {COLUMNS_MAX} columns"),
            ));
        }
        self.check_columns(&self.primary_key, &self.name)?;
        if let Some((column, _)) = &self.watermark
            && self.watermark_on_timestamp().is_none()
        {
            self.check_columns(std::slice::from_ref(&column.text), column)?;
        }
        self.check_options()
    }

    /// The place of a WATERMARK for the record timestamp, unless the table declares that name.
    pub(super) fn watermark_on_timestamp(&self) -> Option<&Text> {
        let (column, _) = self.watermark.as_ref()?;
        let is_meant = ["$rowtime", "_timestamp"].contains(&column.text.as_str());
        let is_declared = self.columns.iter().any(|it| it.name == column.text);
        (is_meant && !is_declared && !self.columns.is_empty()).then_some(column)
    }

    pub(super) fn check_columns(&self, names: &[String], place: &Text) -> Result<(), Refusal> {
        let known = Vec::from_iter(self.columns.iter().map(|column| column.name.as_str()));
        match names
            .iter()
            .find(|name| !known.contains(&name.as_str()) && !known.is_empty())
        {
            Some(name) => {
                let refusal = Refusal::at(
                    place,
                    format!("the table '{}' has no column '{name}'", self.name.text),
                );
                Err(refusal.suggest(format!("it has {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }

    /// The columns that the records have, each with its type.
    pub(super) fn physical(&self) -> impl Iterator<Item = (&String, &DeclaredType)> {
        self.columns
            .iter()
            .filter_map(|column| match &column.content {
                Content::Physical(kind) => Some((&column.name, kind)),
                _ => None,
            })
    }
}

fn declared<'k>(name: &Text, known: &'k [Definition<'_>]) -> Result<&'k TableDefinition, Refusal> {
    match catalog::find(known, &name.text) {
        Some((_, (_, Named::Table(table)))) => Ok(table),
        _ => Err(Refusal::at(
            name,
            format!("no table '{}' is declared before", name.text),
        )),
    }
}

/// Reads the name of a table or a view.
pub(super) fn name(cursor: &mut Cursor<'_>) -> Result<Text, Refusal> {
    let first = cursor
        .peek()
        .ok_or_else(|| cursor.refuse_end("expected a name"))?;
    let terms = cursor.path();
    if let Some(minus) = cursor.peek().filter(|term| term.token == Token::Minus) {
        return Err(minus
            .refuse("a name with '-' needs quotes")
            .suggest("such as `shop-orders`"));
    }
    is_path(terms)
        .then(|| text_of_topic(terms))
        .ok_or_else(|| unsupported(first))
}

/// Divides the list of columns. A type such as `MAP<STRING, INT>` has commas of its own.
fn elements(terms: &[Term]) -> Vec<&[Term]> {
    let (mut elements, mut start, mut end, mut depth) = (Vec::new(), 0, 0, 0_i32);
    for part in split(terms) {
        end += part.len();
        let is_computed = depth == 0 && part.get(1).is_some_and(|term| term.is("AS"));
        let angles = part
            .iter()
            .filter(|_| !is_computed)
            .map(|term| match term.token {
                Token::Lt => 1,
                Token::Gt => -1,
                Token::ShiftRight => -2,
                _ => 0,
            });
        depth += angles.sum::<i32>();
        if depth <= 0 || end == terms.len() {
            elements.extend(Some(&terms[start..end]).filter(|element| !element.is_empty()));
            (start, depth) = (end + 1, 0);
        }
        end += 1;
    }
    elements
}

/// The times of a record's arrival all have the value of its timestamp, so that a replay gives the
/// same results.
fn computed(terms: &[Term]) -> Content {
    const CLOCKS: [&str; 4] = ["PROCTIME()", "CURRENT_TIMESTAMP", "NOW()", "LOCALTIMESTAMP"];
    // A query may call the table as one of its columns is called.
    let mut terms = normalised(terms, &[]);
    terms.iter_mut().for_each(Term::set_field);
    let expression = scalar_of(&terms);
    let text = &expression.text;
    match CLOCKS
        .iter()
        .position(|clock| text.replace(' ', "").eq_ignore_ascii_case(clock))
    {
        Some(0) => Content::ProcessingTime,
        Some(_) => Content::Computed(Scalar::record_time(&expression).to_computed()),
        None => Content::Computed(expression.to_computed()),
    }
}

fn metadata(key: &Term, kind: &Term) -> Result<Content, Refusal> {
    let word = |word| Scalar::word(&key.place(), None, word).to_computed();
    let computed = match key.string().or(key.name()).unwrap_or_default() {
        "timestamp" if kind.is("BIGINT") => word("_timestamp"),
        "timestamp" => Scalar::record_time(&key.place()).to_computed(),
        "partition" => word("_partition"),
        "offset" => word("_offset"),
        "topic" => word("_topic"),
        other
            if ["headers", "leader-epoch", "timestamp-type"].contains(&other)
                || other.starts_with("value.") =>
        {
            Computed {
                text: format!("{UNREADABLE_METADATA}{other}"),
                tree: Err(format!("the metadata '{other}' is not supported")),
            }
        }
        other => {
            let refusal = key.refuse(format!("the metadata '{other}' is not supported"));
            return Err(refusal.suggest(
                "known are timestamp, partition, offset and topic; a header is read by header('name')",
            ));
        }
    };
    Ok(Content::Computed(computed))
}

/// Reads `t AS t - INTERVAL '5' SECOND`.
fn watermark(cursor: &mut Cursor<'_>) -> Result<(Text, i64), Refusal> {
    let column = cursor.next("the time column")?;
    cursor.expect("AS")?;
    let terms = cursor.until("WATERMARK", &["COMMENT"])?;
    let is_column = |terms: &[Term]| matches!(terms, [only] if only.name() == column.name());
    let delay_ms = match cut(terms, &["-"]) {
        Some((time, sign, delay)) if is_column(time) => interval(delay, sign)?.max(0),
        None if is_column(terms) || terms[0].is("SOURCE_WATERMARK") => 0,
        _ => {
            let name = column.text();
            let refusal = terms[0].refuse("a watermark is its column, less an interval");
            return Err(refusal.suggest(format!(
                "write WATERMARK FOR {name} AS {name} - INTERVAL '5' SECOND"
            )));
        }
    };
    let name = match column.token {
        Token::Placeholder(_) => column.place(),
        _ => text_of_topic(std::slice::from_ref(column)),
    };
    Ok((name, delay_ms))
}

/// Reads `'name' = 'value', …`.
pub(super) fn options(terms: &[Term]) -> Result<Vec<(Text, Text)>, Refusal> {
    let text = |term: &Term| Some(term.place().with_text(term.string()?.to_owned()));
    let option = |terms: &[Term]| {
        let found = match terms {
            [name, sign, value] if sign.token == Token::Eq => text(name).zip(text(value)),
            _ => None,
        };
        found.ok_or_else(|| terms[0].refuse("an option is written 'name' = 'value'"))
    };
    split(terms)
        .into_iter()
        .filter(|terms| !terms.is_empty())
        .map(option)
        .collect()
}
