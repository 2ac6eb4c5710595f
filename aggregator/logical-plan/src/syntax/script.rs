//! Parses the statements of a script.

use std::ops::Range;
use std::rc::Rc;

use sqlparser::tokenizer::Token as TokenKind;

use super::catalog::{self, Definition, Named, Namespace, find_definition};
use super::cursor::{Cursor, unsupported};
use super::keywords::{GAPFILL, refuse_other_spellings};
use super::settings::Settings;
use super::table_nodes::TableDefinition;
use super::token::{Token, paths, split_at, text_of_topic};
use super::tree::{Query, View};
use super::{Parser, Refusal, inspection, table};
use crate::declaration::Text;

#[derive(Default)]
pub struct Script {
    pub definitions: Vec<Definition>,
    /// The views of the script. The binder adds the queries defined by WITH.
    pub views: Vec<View>,
    pub queries: Vec<Statement>,
    /// The spans of the subtractions whose operands the binder has found to be times.
    pub durations: Vec<Range<usize>>,
    pub settings: Settings,
    pub statements: usize,
    /// Every occurrence of a dotted name in the script, except in DROP statements.
    dotted_names: Vec<String>,
}

/// A SELECT, or an INSERT INTO.
pub struct Statement {
    pub query: Query,
    /// The number of definitions that precede this statement.
    pub known: usize,
    pub target: Option<TableDefinition>,
    /// The column list of INSERT INTO or, without one, all physical columns of the target.
    pub columns: Vec<String>,
    /// If INSERT INTO has no column list: the target's physical and non-VIRTUAL metadata columns.
    pub with_metadata: Vec<String>,
    pub fills_gaps: bool,
}

impl Script {
    pub fn read(tokens: &[Token], sql: &Text, parser: &mut Parser) -> Result<Script, Refusal> {
        refuse_other_spellings(tokens)?;
        let mut script = Script::default();
        script.settings.time_zone = parser.zone.clone();
        let statements = split_at(tokens, |token| token.kind == TokenKind::SemiColon);
        for statement in statements
            .iter()
            .filter(|it| !Cursor::new(it).is_at("DROP"))
        {
            let dotted = paths(statement).filter(|path| path.len() > 1);
            script
                .dotted_names
                .extend(dotted.map(|path| text_of_topic(path).text));
        }
        for statement in statements {
            let mut cursor = Cursor::new(statement);
            script.statements += usize::from(!statement.is_empty());
            for words in [
                "BEGIN STATEMENT SET",
                "EXECUTE STATEMENT SET BEGIN",
                "EXECUTE",
                "END",
            ] {
                cursor.take(words);
            }
            if cursor.peek().is_some() {
                script.add(&mut cursor, parser)?;
            }
        }
        match script.queries.as_slice() {
            [] if script.statements == 0 => Err(Refusal::at(sql, "holds no statement")),
            [] => Err(Refusal::at(sql, "the script has no query")
                .suggest("end it with SELECT or INSERT INTO")),
            [_, second, ..] if script.queries.iter().any(|query| query.target.is_none()) => {
                let refusal = second
                    .query
                    .word
                    .refuse("a script can have only one SELECT");
                Err(refusal
                    .suggest("give each query its topic with INSERT INTO, or write UNION ALL"))
            }
            _ => Ok(script),
        }
    }

    fn add(&mut self, cursor: &mut Cursor<'_>, parser: &mut Parser) -> Result<(), Refusal> {
        if cursor.take("SET") {
            return self.settings.set(cursor.rest());
        }
        if let Some(word) = cursor.peek().filter(|_| cursor.take("RESET")) {
            // Ignore RESET after a query, since settings apply to the whole script, including that
            // query.
            match self.queries.is_empty() {
                true => self.settings.reset(cursor.rest()),
                false => self
                    .settings
                    .warnings
                    .push(word.refuse("RESET has no effect after a query")),
            }
            return Ok(());
        }
        if cursor.take("USE") {
            return self.use_namespace(cursor);
        }
        if cursor.take("ALTER TABLE") {
            let name = table::name(&mut cursor.clone())?;
            let table = TableDefinition::altered(cursor, &self.definitions, parser)?;
            self.redefine(&name.text, Named::Table(Rc::new(table)));
            return Ok(());
        }
        if cursor.take("INSERT INTO") {
            return self.insert(cursor, parser);
        }
        if cursor.is_at_any(&["SELECT", "WITH", "VALUES", "("]) {
            return self.add_query(cursor, parser, None, Vec::new());
        }
        let first = cursor.next("a statement")?;
        inspection::refuse(first)?;
        cursor.take("OR REPLACE");
        cursor.take("TEMPORARY");
        cursor.take("SYSTEM");
        let kind = cursor
            .peek()
            .filter(|_| first.is_any(&["CREATE", "DROP", "ALTER", "INSERT"]));
        let is_known = |kind: &&Token| {
            first.is_any(&["CREATE", "DROP"])
                && kind.is_any(&["TABLE", "VIEW", "DATABASE", "CATALOG"])
        };
        let Some(kind) = kind.filter(is_known) else {
            let words = Vec::from_iter(
                [first]
                    .into_iter()
                    .chain(kind)
                    .map(|it| it.text().to_ascii_uppercase()),
            );
            let refusal = first.refuse(format!("{} is not supported", words.join(" ")));
            if first.is_any(&["DELETE", "UPDATE", "TRUNCATE"]) {
                return Err(refusal.suggest(
                    "a topic is append-only; leave records out \
                 with WHERE in the queries that read it",
                ));
            }
            return Err(refusal.suggest(
                "a script has CREATE TABLE, CREATE VIEW and SET, and then SELECT or INSERT INTO",
            ));
        };
        cursor.at += 1;
        cursor.take(if first.is("DROP") {
            "IF EXISTS"
        } else {
            "IF NOT EXISTS"
        });
        match (
            first.is("CREATE"),
            kind.text().to_ascii_uppercase().as_str(),
        ) {
            (true, "TABLE") => self.table(cursor, parser),
            (true, "VIEW") => self.view(cursor, parser),
            (false, "TABLE" | "VIEW") => {
                self.redefine(&last_name(cursor)?.text, Named::Dropped);
                Ok(())
            }
            (is_created, _) => {
                let name = table::name(cursor)?;
                let has_options = cursor.rest().iter().any(|token| token.is("WITH"));
                if is_created && has_options {
                    let reason = format!(
                        "the options of '{}' are not used, and whoever can describe the topic sees \
                         them; a table that the script does not declare is the topic of its name",
                        name.text
                    );
                    self.settings.warnings.push(Refusal::at(&name, reason));
                }
                Ok(())
            }
        }
    }

    fn use_namespace(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Refusal> {
        let namespace = match cursor.take("CATALOG") {
            true => Namespace::of_catalog(&last_name(cursor)?.text),
            false => Namespace::after(&self.definitions).with_database(&last_name(cursor)?.text),
        };
        self.definitions
            .push((String::new(), Named::Use(namespace)));
        Ok(())
    }

    /// Defines a table or a view, and abbreviations of its dotted name. It gets none if the script
    /// repeats the full name, or writes the table with AS (`is_written`), since the last part may
    /// then name a topic, as in `INSERT INTO clean.orders SELECT * FROM orders`.
    fn define(&mut self, name: &str, named: Named, is_written: bool) {
        let key = Namespace::after(&self.definitions).key(name);
        self.definitions.push((key, named.clone()));
        if !is_written && self.dotted_names.iter().filter(|it| *it == name).count() == 1 {
            catalog::abbreviate(&mut self.definitions, name, &named);
        }
    }

    /// Replaces the definition of `name`. Does nothing if the name is not defined.
    fn redefine(&mut self, name: &str, named: Named) {
        if let Some((key, _)) = find_definition(&self.definitions, name) {
            self.definitions.push((key.clone(), named));
        }
    }

    fn table(&mut self, cursor: &mut Cursor<'_>, parser: &mut Parser) -> Result<(), Refusal> {
        let table = TableDefinition::read(cursor, &self.definitions, parser)?;
        self.settings.warnings.extend(table.warnings());
        let is_written = cursor.take("AS");
        if is_written {
            self.add_query(cursor, parser, Some(table.clone()), Vec::new())?;
        }
        let name = table.name.text.clone();
        self.define(&name, Named::Table(Rc::new(table)), is_written);
        Ok(())
    }

    fn view(&mut self, cursor: &mut Cursor<'_>, parser: &mut Parser) -> Result<(), Refusal> {
        let (name, columns) = (table::name(cursor)?, cursor.names()?);
        if cursor.take("COMMENT") {
            cursor.next("a comment")?;
        }
        cursor.expect("AS")?;

        let query = parser.last_query(cursor)?;
        self.define(&name.text, Named::View(self.views.len()), false);
        self.views.push(View { columns, query });
        Ok(())
    }

    /// Parses the rest of an INSERT INTO. An undeclared target refers to the topic of that name.
    fn insert(&mut self, cursor: &mut Cursor<'_>, parser: &mut Parser) -> Result<(), Refusal> {
        let name = table::name(cursor)?;
        let mut target = match find_definition(&self.definitions, &name.text) {
            Some((_, Named::Table(table))) => (**table).clone(),
            Some(_) => {
                return Err(Refusal::at(
                    &name,
                    format!("'{}' is a view, not a table", name.text),
                ));
            }
            None => TableDefinition {
                name: name.clone(),
                ..TableDefinition::default()
            },
        };
        let is_query = cursor.is_at_any(&["( SELECT", "( WITH", "( ("]);
        let mut columns = if is_query {
            Vec::new()
        } else {
            cursor.names()?
        };
        target.name = name.with_text(target.name.text);
        target.check_columns(&columns, &target.name)?;
        let mut with_metadata = Vec::new();
        if columns.is_empty() {
            columns.extend(target.physical().map(|(name, _)| name.clone()));
            let persisted = target.columns.iter().filter(|column| column.is_persisted);
            with_metadata.extend(persisted.map(|column| column.name.clone()));
        }
        if let Some(values) = cursor.peek().filter(|token| token.is("VALUES")) {
            let refusal = values.refuse("INSERT INTO … VALUES is not supported");
            return Err(
                refusal.suggest("send the records with streamgauge produce, or any Kafka client")
            );
        }
        self.add_query(cursor, parser, Some(target), columns)?;
        if let Some(query) = self.queries.last_mut() {
            query.with_metadata = with_metadata;
        }
        Ok(())
    }

    fn add_query(
        &mut self,
        cursor: &mut Cursor<'_>,
        parser: &mut Parser,
        target: Option<TableDefinition>,
        columns: Vec<String>,
    ) -> Result<(), Refusal> {
        let fills_gaps = cursor
            .tokens
            .windows(2)
            .any(|it| it[0].is(GAPFILL) && it[1].opens());
        self.queries.push(Statement {
            query: parser.last_query(cursor)?,
            known: self.definitions.len(),
            target,
            columns,
            with_metadata: Vec::new(),
            fills_gaps,
        });
        Ok(())
    }

    /// The topics that the script inserts into, each once.
    pub fn targets(&self) -> Result<Vec<String>, Refusal> {
        let mut topics = Vec::new();
        for target in self
            .queries
            .iter()
            .filter_map(|query| query.target.as_ref())
        {
            match target.topics().as_slice() {
                [topic] if topics.contains(topic) => {}
                [topic] => topics.push(topic.clone()),
                _ => {
                    return Err(Refusal::at(
                        &target.name,
                        "the target of INSERT INTO must be a single topic",
                    ));
                }
            }
        }
        Ok(topics)
    }
}

/// Reads a name that ends its statement.
fn last_name(cursor: &mut Cursor<'_>) -> Result<Text, Refusal> {
    let name = table::name(cursor)?;
    cursor
        .peek()
        .map_or(Ok(name), |token| Err(unsupported(token)))
}
