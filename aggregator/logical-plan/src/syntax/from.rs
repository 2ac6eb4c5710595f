//! Parses FROM: a topic or a subquery, and the joins or the MATCH_RECOGNIZE after it.

use sqlparser::tokenizer::Token as TokenKind;

use super::build::Word;
use super::cursor::{AFTER_TABLE, CLAUSES, Cursor, unsupported};
use super::keywords::{ASOF_JOINS, is_asof};
use super::table_function::table_function;
use super::token::{Token, cut, is_path, split, text_of_topic};
use super::tree::{FromClause, JoinClause, Table, TableSource, UnnestClause};
use super::{Parser, Refusal};
use crate::declaration::{INPUTS_MAX, JoinKind};

/// The words with which a join begins.
const JOINS: [&str; 8] = [
    ",", "JOIN", "INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL",
];

/// Join modifiers of other dialects that change which rows a JOIN returns. They are not keywords
/// here. Hints such as HASH are not listed: they do not change the rows, so may be read as aliases.
const OTHER_JOINS: [&str; 6] = ["ANY", "ASOF", "OUTER", "PASTE", "POSITIONAL", "SPLICE"];

impl Parser {
    pub fn from(&mut self, cursor: &mut Cursor<'_>) -> Result<FromClause, Refusal> {
        let has_star = cursor.tokens[..cursor.at]
            .last()
            .is_some_and(|it| it.kind == TokenKind::Mul);
        if !cursor.is_at("FROM") && !has_star {
            return Ok(FromClause::default());
        }
        let from = cursor.expect("FROM")?;
        // Enter any parentheses around joins. They can only open before the first table.
        let is_join = |tokens: &&[Token]| {
            cut(tokens, &["JOIN"]).is_some() && cut(tokens, &["SELECT"]).is_none()
        };
        let (open, mut around) = (cursor.peek().map(Word::of), Vec::new());
        while let Some(tokens) = cursor.clone().parenthesised().ok().filter(is_join)
            && around.len() < INPUTS_MAX
        {
            cursor.at += tokens.len() + 2;
            around.push(std::mem::replace(cursor, Cursor::new(tokens)));
        }
        let mut read = FromClause {
            table: self.table(cursor, from)?,
            open: open.filter(|_| !around.is_empty()),
            ..FromClause::default()
        };
        if let Some(time) = &read.table.as_of {
            return Err(time.refuse("FOR SYSTEM_TIME belongs to the table after JOIN"));
        }
        if cursor.is_at("MATCH_RECOGNIZE") {
            read.recognize = Some(self.recognize(cursor, &read.table)?);
        }
        self.joins(cursor, &mut read)?;
        for outer in around.into_iter().rev() {
            if let Some(token) = std::mem::replace(cursor, outer).peek() {
                return Err(unsupported(token));
            }
            self.joins(cursor, &mut read)?;
        }
        Ok(read)
    }

    fn joins(&mut self, cursor: &mut Cursor<'_>, from: &mut FromClause) -> Result<(), Refusal> {
        while let Some(word) = cursor
            .peek()
            .filter(|it| is_asof(it) || cursor.is_at_any(&JOINS))
        {
            if from.joins.len() + 1 == INPUTS_MAX {
                return Err(word.refuse(format!("FROM has more than {INPUTS_MAX} tables")));
            }
            from.joins.push(self.join(cursor, word)?);
        }
        from.other_join = from.other_join.take().or(cursor.other_join.map(Word::of));
        Ok(())
    }

    fn join(&mut self, cursor: &mut Cursor<'_>, word: &Token) -> Result<JoinClause, Refusal> {
        let mut join = JoinClause::cross(Word::of(word), Table::default());
        let is_cross = cursor.take(",") || cursor.take("CROSS JOIN");
        if !is_cross {
            (join.is_natural, join.is_asof) = (cursor.take("NATURAL"), cursor.take_asof());
            let outer = [
                ("LEFT", JoinKind::Left),
                ("RIGHT", JoinKind::Right),
                ("FULL", JoinKind::Full),
            ];
            join.kind = outer
                .iter()
                .find(|(word, _)| cursor.take(word))
                .map_or(join.kind, |it| it.1);
            cursor.take(if join.kind == JoinKind::Inner {
                "INNER"
            } else {
                "OUTER"
            });
            join.is_asof |= cursor.take_asof();
            cursor.expect("JOIN")?;
        }
        join.table = self.table(cursor, word)?;
        // MATCH_CONDITION is Snowflake's syntax, in which the join is outer and ON is optional.
        if join.is_asof && cursor.take("MATCH_CONDITION") {
            join.kind = JoinKind::Left;
            join.match_condition = Some(self.expression(cursor.parenthesised()?, word)?);
        }
        let has_on = !is_cross && !join.is_natural;
        if has_on && cursor.is_at("USING (") {
            cursor.at += 1;
            join.using = cursor.names()?;
        } else if has_on && (join.match_condition.is_none() || cursor.is_at("ON")) {
            let on = cursor.expect("ON")?;
            let ends = [&CLAUSES[..], &JOINS, &ASOF_JOINS].concat();
            join.on = Some(self.expression(cursor.expressions("ON", &ends)?, on)?);
        }
        Ok(join)
    }

    fn table(&mut self, cursor: &mut Cursor<'_>, before: &Token) -> Result<Table, Refusal> {
        let first = cursor
            .peek()
            .ok_or_else(|| before.refuse("FROM names no topic"))?;
        let mut table = match () {
            () if cursor.is_at_any(&["(", "LATERAL ("]) => self.derived_table(cursor, first),
            () if cursor.is_at_any(&["UNNEST (", "LATERAL UNNEST ("]) => self.unnest(cursor),
            () if cursor.is_at_any(&["GENERATE_SERIES (", "RANGE ("]) => self.series(cursor, first),
            () => self.topic(cursor, first),
        }?;
        table.hint = cursor
            .peek()
            .filter(|token| token.hint().is_some())
            .map(Word::of);
        cursor.at += usize::from(table.hint.is_some());
        if let Some(word) = cursor
            .peek()
            .filter(|_| cursor.take("FOR SYSTEM_TIME AS OF"))
        {
            let start = cursor.at;
            if !cursor.take("PROCTIME ( )") {
                cursor.path();
            }
            if let Some(token) = cursor.peek().filter(|_| cursor.is_at_any(&["(", "+", "-"])) {
                return Err(token.refuse("AS OF takes only the time column of the other topic"));
            }
            table.as_of = Some(self.expression(
                cursor.tokens.get(start..cursor.at).unwrap_or_default(),
                word,
            )?);
        }
        if let Some(alias) = cursor.alias()? {
            (table.alias, table.columns) = (alias, cursor.names()?);
        }
        cursor.check_no_hyphen()?;
        Ok(table)
    }

    fn derived_table(&mut self, cursor: &mut Cursor<'_>, word: &Token) -> Result<Table, Refusal> {
        let (is_lateral, tokens) = (cursor.take("LATERAL"), cursor.parenthesised()?);
        let first = tokens
            .first()
            .ok_or_else(|| word.refuse("the subquery is empty"))?;
        let mut table = Table {
            source: TableSource::Query(Box::new(self.subquery(tokens, first))),
            is_whole_topic: is_whole_topic(tokens),
            is_lateral,
            ..Table::default()
        };
        table.name = table
            .whole_topic()
            .and_then(|it| it.from.table.name.clone());
        table.alias = table.name.clone().unwrap_or_default();
        Ok(table)
    }

    fn unnest(&mut self, cursor: &mut Cursor<'_>) -> Result<Table, Refusal> {
        cursor.take("LATERAL");
        let (word, list) = (cursor.expect("UNNEST")?, cursor.parenthesised()?);
        if list.is_empty() || split(list).len() > 1 {
            return Err(word.refuse("UNNEST takes one array or map"));
        }
        let unnest = UnnestClause {
            list: self.expression(list, word)?,
            has_ordinality: cursor.take("WITH ORDINALITY"),
            is_watermark: false,
        };
        Ok(Table {
            alias: "element".to_owned(),
            source: TableSource::Unnest(unnest),
            ..Table::default()
        })
    }

    fn series(&mut self, cursor: &mut Cursor<'_>, name: &Token) -> Result<Table, Refusal> {
        Ok(Table {
            alias: name.text().to_ascii_lowercase(),
            source: TableSource::Series(self.expression(cursor.call()?, name)?),
            ..Table::default()
        })
    }

    /// Reads the name of a topic, or a table function over it.
    fn topic(&mut self, cursor: &mut Cursor<'_>, first: &Token) -> Result<Table, Refusal> {
        if first.string().is_some() {
            let refusal = first.refuse(format!("{} is a string, not a topic", first.text()));
            return Err(refusal.suggest(
                "quote a topic's name with backticks; load a file with streamgauge import",
            ));
        }
        let is_other = first.is_any(&AFTER_TABLE) || first.is_any(&CLAUSES);
        if first.name().is_none() || is_other || (first.is("TABLE") && !cursor.is_at_call()) {
            return Err(unsupported(first));
        }
        let (topic, function) = if cursor.is_at_call() {
            // `TABLE(f(…))` is the standard syntax for a table function; Flink also accepts `f(…)`.
            let call = if cursor.take("TABLE") {
                cursor.parenthesised()?
            } else {
                cursor.call()?
            };
            let name = call
                .first()
                .ok_or_else(|| first.refuse("TABLE() names no table function"))?;
            let (function, topic) = table_function(call, name, self)?;
            (topic, Some(Box::new(function)))
        } else {
            (cursor.path(), None)
        };
        let source = match topic.first().unwrap_or(first) {
            open if open.kind == TokenKind::LParen => {
                TableSource::Query(Box::new(self.subquery(topic, open)))
            }
            _ if is_path(topic) => TableSource::Named(text_of_topic(topic), None),
            other => return Err(other.refuse("is not a valid topic name")),
        };
        let name = topic.last().and_then(Token::name).map(str::to_owned);
        Ok(Table {
            source,
            alias: name.clone().unwrap_or_default(),
            name,
            function,
            ..Table::default()
        })
    }
}

/// True for `SELECT * FROM topic`, with at most a WHERE clause. See [`Table::whole_topic`].
fn is_whole_topic(tokens: &[Token]) -> bool {
    let mut cursor = Cursor::new(tokens);
    cursor.take("SELECT * FROM")
        && !cursor.is_at("(")
        && (if cursor.is_at_call() {
            cursor.call().is_ok()
        } else {
            is_path(cursor.path())
        })
        && (!cursor.take("WHERE") || cursor.until("WHERE", &CLAUSES).is_ok())
        && cursor.peek().is_none()
}

impl<'t> Cursor<'t> {
    fn is_at_call(&self) -> bool {
        self.tokens
            .get(self.at + 1)
            .is_some_and(|next| next.kind == TokenKind::LParen)
    }

    /// Consumes a name and the parenthesised list after it.
    fn call(&mut self) -> Result<&'t [Token], Refusal> {
        let start = self.at;
        self.at += 1;
        self.parenthesised()?;
        Ok(&self.tokens[start..self.at])
    }

    fn take_asof(&mut self) -> bool {
        self.peek().is_some_and(is_asof) && self.take("ASOF")
    }

    /// Consumes a dotted path such as `a.b.c`.
    pub fn path(&mut self) -> &'t [Token] {
        let start = self.at;
        self.at += 1;
        while self.is_at(".") {
            self.at += 2;
        }
        self.tokens.get(start..self.at).unwrap_or_default()
    }

    pub fn alias(&mut self) -> Result<Option<String>, Refusal> {
        let has_as = self.take("AS");
        let Some(token) = self.peek() else {
            return Ok(None);
        };
        let name = token
            .name()
            .filter(|_| !token.is_any(&CLAUSES) && !token.is_any(&AFTER_TABLE))
            .filter(|_| has_as || !self.is_at("MATCH_CONDITION ("));
        if has_as && name.is_none() {
            return Err(unsupported(token));
        }
        self.at += usize::from(name.is_some());
        let qualifies =
            |pair: &[Token]| pair[0].name() == name && pair[1].kind == TokenKind::Period;
        if !has_as
            && token.is_any(&OTHER_JOINS)
            && self.is_at_any(&JOINS[1..])
            && !self.tokens.windows(2).any(qualifies)
        {
            self.other_join.get_or_insert(token);
        }
        Ok(name.map(str::to_owned))
    }
}
