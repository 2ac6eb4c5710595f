//! Parses CREATE TABLE. `connector.rs` interprets its options.

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::declared::DeclaredType;
use streamgauge_formats::decode::naming::{Computed, UNREADABLE_METADATA};

use super::build::Word;
use super::catalog::{Definition, Named, find_definition};
use super::cursor::{Cursor, unsupported};
use super::expr::{Expr, Kind};
use super::interval::interval;
use super::table_nodes::{Content, TableColumn, TableDefinition};
use super::token::{Token, arguments, cut, is_path, split, text_of_topic, tokenize};
use super::{Parser, Refusal, column_type};
use crate::declaration::Text;
use crate::logical::Scalar;

/// The maximum number of columns in a table.
const COLUMNS_MAX: usize = 1_000;

impl TableColumn {
    pub fn is_scalar(&self) -> bool {
        use DeclaredType::{Array, Map, Row, Unknown};
        matches!(&self.content, Content::Physical(it)
            if !matches!(it, Array(_) | Map(_) | Row(_) | Unknown))
    }
}

impl TableDefinition {
    /// Parses CREATE TABLE, from the table's name up to AS or the end of the statement.
    pub fn read(
        cursor: &mut Cursor<'_>,
        known: &[Definition],
        parser: &mut Parser,
    ) -> Result<TableDefinition, Refusal> {
        let mut table = TableDefinition {
            name: name(cursor)?,
            regex_budget: parser.regex_budget.clone(),
            has_strict_options: parser.state_format.has_level_35_defaults(),
            ..TableDefinition::default()
        };
        if cursor.is_at("(") {
            for element in elements(cursor.parenthesised()?) {
                table.add(&mut Cursor::new(element), known, parser)?;
            }
        }
        while let Some(token) = cursor.peek().filter(|token| !token.is("AS")) {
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
                return Err(unsupported(token));
            }
        }
        table.check()?;
        Ok(table)
    }

    /// Parses the rest of ALTER TABLE into a new definition. Earlier statements keep the old one.
    pub(super) fn altered(
        cursor: &mut Cursor<'_>,
        known: &[Definition],
        parser: &mut Parser,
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
                table.add(&mut Cursor::new(element), known, parser)?;
            }
        } else {
            let refusal = word.refuse(format!("ALTER TABLE … {} is not supported", word.text()));
            return Err(refusal.suggest("use one of ADD, SET and MODIFY WATERMARK"));
        }
        table.check()?;
        cursor
            .peek()
            .map_or(Ok(table), |token| Err(unsupported(token)))
    }

    /// A copy of the table with the options of an OPTIONS hint added.
    pub fn with_hint(&self, hint: &Word) -> Result<TableDefinition, Refusal> {
        let tokens = tokenize(
            &hint
                .place()
                .with_text(hint.0.hint().unwrap_or_default().to_owned()),
        )?;
        let mut table = self.clone();
        let given = arguments(&tokens)
            .ok_or_else(|| hint.refuse("a hint is written /*+ OPTIONS('name' = 'value') */"))?;
        table.options.extend(options(given)?);
        table.check().map(|()| table)
    }

    fn add(
        &mut self,
        cursor: &mut Cursor<'_>,
        known: &[Definition],
        parser: &mut Parser,
    ) -> Result<(), Refusal> {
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
            self.add_column(cursor, parser)?;
        }
        Ok(())
    }

    fn add_column(&mut self, cursor: &mut Cursor<'_>, parser: &mut Parser) -> Result<(), Refusal> {
        let first = cursor.next("a column")?;
        let name = first.name().ok_or_else(|| unsupported(first))?.to_owned();
        if self.columns.iter().any(|column| column.name == name) {
            return Err(first.refuse(format!("the column '{name}' is named twice")));
        }
        let is_computed = cursor.take("AS");
        let content = if is_computed {
            computed(cursor.until("the computed column", &["COMMENT"])?, parser)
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

    /// Parses a LIKE clause and inherits from that table. This table's own definitions take
    /// precedence.
    fn inherit(&mut self, cursor: &mut Cursor<'_>, known: &[Definition]) -> Result<(), Refusal> {
        let other = declared(&name(cursor)?, known)?;
        let choices = if cursor.is_at("(") {
            cursor.parenthesised()?
        } else {
            &[]
        };
        let takes = |part: &str| {
            let (pairs, _) = choices.as_chunks();
            let choice = pairs.iter().rfind(|[_, of]| of.is_any(&[part, "ALL"]));
            choice.is_none_or(|[verb, _]| !verb.is("EXCLUDING"))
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
        self.check_format_options()?;
        self.check_options()
    }

    /// The WATERMARK column, if it names the record timestamp rather than a declared column.
    pub fn watermark_on_timestamp(&self) -> Option<&Text> {
        let (column, _) = self.watermark.as_ref()?;
        let is_meant = ["$rowtime", "_timestamp"].contains(&column.text.as_str());
        let is_declared = self.columns.iter().any(|it| it.name == column.text);
        (is_meant && !is_declared && !self.columns.is_empty()).then_some(column)
    }

    pub fn check_columns(&self, names: &[String], place: &Text) -> Result<(), Refusal> {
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

    /// The physical columns, which are fields of the records, each with its type.
    pub fn physical(&self) -> impl Iterator<Item = (&String, &DeclaredType)> {
        self.columns
            .iter()
            .filter_map(|column| match &column.content {
                Content::Physical(kind) => Some((&column.name, kind)),
                _ => None,
            })
    }
}

fn declared<'k>(name: &Text, known: &'k [Definition]) -> Result<&'k TableDefinition, Refusal> {
    match find_definition(known, &name.text) {
        Some((_, Named::Table(table))) => Ok(table),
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
    let tokens = cursor.path();
    cursor.check_no_hyphen()?;
    is_path(tokens)
        .then(|| text_of_topic(tokens))
        .ok_or_else(|| unsupported(first))
}

/// Splits the column list at its commas, except those inside a type such as `MAP<STRING, INT>`.
fn elements(tokens: &[Token]) -> Vec<&[Token]> {
    let (mut elements, mut start, mut end, mut depth) = (Vec::new(), 0, 0, 0_i32);
    for part in split(tokens) {
        end += part.len();
        let is_computed = depth == 0 && part.get(1).is_some_and(|token| token.is("AS"));
        let angles = part
            .iter()
            .filter(|_| !is_computed)
            .map(|token| match token.kind {
                TokenKind::Lt => 1,
                TokenKind::Gt => -1,
                TokenKind::ShiftRight => -2,
                _ => 0,
            });
        depth += angles.sum::<i32>();
        if depth <= 0 || end == tokens.len() {
            elements.extend(Some(&tokens[start..end]).filter(|element| !element.is_empty()));
            (start, depth) = (end + 1, 0);
        }
        end += 1;
    }
    elements
}

/// Parses a computed column. `PROCTIME()`, `NOW()` and their synonyms evaluate to the record's
/// timestamp, so that a replay gives the same results.
fn computed(tokens: &[Token], parser: &mut Parser) -> Content {
    const CLOCKS: [&str; 4] = ["PROCTIME()", "CURRENT_TIMESTAMP", "NOW()", "LOCALTIMESTAMP"];
    // Keep the raw tokens if parsing fails. The error is reported only if a query uses the column.
    let parsed = parser
        .expression(tokens, &tokens[0])
        .unwrap_or_else(|_| Expr::leaf(Kind::Other, tokens));
    parser.operands = 0;
    // Mark the names as fields, since a query may give the table the same alias as a column.
    let is_field = !parser.state_format.is_legacy();
    let fields = parsed.replaced(|node| {
        let mut field = node.is_column().then(|| node.as_field())?;
        *field.kind_mut() = Kind::Column { is_field };
        Some(field)
    });
    let expression = fields.to_scalar(parser.zone.as_deref());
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

fn metadata(key: &Token, kind: &Token) -> Result<Content, Refusal> {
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
                "use one of timestamp, partition, offset and topic; a header is read by \
                 header('name')",
            ));
        }
    };
    Ok(Content::Computed(computed))
}

/// Reads `t AS t - INTERVAL '5' SECOND`.
fn watermark(cursor: &mut Cursor<'_>) -> Result<(Text, i64), Refusal> {
    let column = cursor.next("the time column")?;
    cursor.expect("AS")?;
    let tokens = cursor.until("WATERMARK", &["COMMENT"])?;
    let is_column = |tokens: &[Token]| matches!(tokens, [only] if only.name() == column.name());
    let delay_ms = match cut(tokens, &["-"]) {
        Some((time, sign, delay)) if is_column(time) => interval(delay, sign)?.max(0),
        None if is_column(tokens) || tokens[0].is("SOURCE_WATERMARK") => 0,
        _ => {
            let name = column.text();
            let refusal = tokens[0].refuse("a watermark is its column, less an interval");
            return Err(refusal.suggest(format!(
                "write WATERMARK FOR {name} AS {name} - INTERVAL '5' SECOND"
            )));
        }
    };
    let name = match column.kind {
        TokenKind::Placeholder(_) => column.place(),
        _ => text_of_topic(std::slice::from_ref(column)),
    };
    Ok((name, delay_ms))
}

/// Reads `'name' = 'value', …`.
pub(super) fn options(tokens: &[Token]) -> Result<Vec<(Text, Text)>, Refusal> {
    let text = |token: &Token| Some(token.place().with_text(token.string()?.to_owned()));
    let option = |tokens: &[Token]| {
        let found = match tokens {
            [name, sign, value] if sign.kind == TokenKind::Eq => text(name).zip(text(value)),
            _ => None,
        };
        found.ok_or_else(|| tokens[0].refuse("an option is written 'name' = 'value'"))
    };
    split(tokens)
        .into_iter()
        .filter(|tokens| !tokens.is_empty())
        .map(option)
        .collect()
}
