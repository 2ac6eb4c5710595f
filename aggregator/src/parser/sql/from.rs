//! Reads FROM: a topic, and the joins or the MATCH_RECOGNIZE after it.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{AFTER_TABLE, CLAUSES, Cursor, unsupported};
use super::select::is_path;
use super::term::{Term, closing};
use super::window::{TableFunction, table_function};
use crate::query::declaration::{JOINS_MAX, JoinKind};

/// The words with which a join begins.
const JOINS: [&str; 8] = [
    ",", "JOIN", "INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL",
];

pub(super) struct FromClause<'t> {
    pub(super) table: Table<'t>,
    pub(super) joins: Vec<JoinClause<'t>>,
    pub(super) recognize: Option<Recognize<'t>>,
}

pub(super) struct Table<'t> {
    /// The name, with the dots in it.
    pub(super) topic: Vec<Term>,
    /// The name that may stand before a column.
    pub(super) alias: String,
    pub(super) function: Option<TableFunction>,
    /// The time after FOR SYSTEM_TIME AS OF.
    pub(super) as_of: Option<&'t [Term]>,
    /// The condition in `(SELECT * FROM … WHERE …)`.
    pub(super) filter: Option<&'t [Term]>,
}

pub(super) struct JoinClause<'t> {
    /// The first word, as the place of mistakes.
    pub(super) word: &'t Term,
    pub(super) kind: JoinKind,
    pub(super) table: Table<'t>,
    /// Empty after a comma and after CROSS JOIN.
    pub(super) on: &'t [Term],
}

pub(super) struct Recognize<'t> {
    /// The word MATCH_RECOGNIZE, as the place of mistakes.
    pub(super) word: &'t Term,
    /// The terms between the parentheses.
    pub(super) inner: &'t [Term],
    pub(super) alias: Option<String>,
}

impl Table<'_> {
    /// Both the table's name and its alias may stand before a column.
    pub(super) fn names(&self) -> [&str; 2] {
        let name = self.topic.last().and_then(Term::name);
        [&self.alias, name.unwrap_or(&self.alias)]
    }
}

impl<'t> FromClause<'t> {
    pub(super) fn read(cursor: &mut Cursor<'t>) -> Result<FromClause<'t>, Refusal> {
        let from = cursor.expect("FROM")?;
        let table = cursor.table(from)?;
        if let Some([time, ..]) = table.as_of {
            return Err(time.refuse("FOR SYSTEM_TIME belongs to the table after JOIN"));
        }
        let recognize = cursor.recognize()?;
        let mut joins = Vec::new();
        while let Some(word) = cursor.peek().filter(|_| cursor.is_at_any(&JOINS)) {
            if joins.len() == JOINS_MAX {
                return Err(word.refuse(format!("there are more than {JOINS_MAX} joins")));
            }
            if recognize.is_some() {
                return Err(word
                    .refuse("a join after MATCH_RECOGNIZE is not supported")
                    .suggest("join the matches in a second job"));
            }
            joins.push(cursor.join(word)?);
        }
        let from = FromClause {
            table,
            joins,
            recognize,
        };
        let filter = from.tables().find_map(|table| table.filter);
        if let (None, Some([filter, ..])) = (&from.recognize, filter) {
            let refusal = filter.refuse("a subquery may have WHERE only before MATCH_RECOGNIZE");
            return Err(refusal.suggest("write the condition in the outer WHERE, or in ON"));
        }
        Ok(from)
    }

    /// The first table, and then the joined ones.
    pub(super) fn tables(&self) -> impl Iterator<Item = &Table<'t>> {
        std::iter::once(&self.table).chain(self.joins.iter().map(|join| &join.table))
    }
}

impl<'t> Cursor<'t> {
    fn recognize(&mut self) -> Result<Option<Recognize<'t>>, Refusal> {
        if !self.is_at("MATCH_RECOGNIZE") {
            return Ok(None);
        }
        Ok(Some(Recognize {
            word: self.expect("MATCH_RECOGNIZE")?,
            inner: self.parenthesised()?,
            alias: self.alias()?,
        }))
    }

    fn join(&mut self, word: &'t Term) -> Result<JoinClause<'t>, Refusal> {
        let has_on = !self.take(",") && !self.take("CROSS JOIN");
        let mut kind = JoinKind::Inner;
        if has_on {
            let outer = [
                ("LEFT", JoinKind::Left),
                ("RIGHT", JoinKind::Right),
                ("FULL", JoinKind::Full),
            ];
            kind = outer
                .iter()
                .find(|(word, _)| self.take(word))
                .map_or(kind, |(_, kind)| *kind);
            self.take(if kind == JoinKind::Inner {
                "INNER"
            } else {
                "OUTER"
            });
            self.expect("JOIN")?;
        }
        let table = self.table(word)?;
        let mut on: &[Term] = &[];
        if has_on {
            self.expect("ON")?;
            on = self.until("ON", &[&CLAUSES[..], &JOINS].concat())?;
        }
        Ok(JoinClause {
            word,
            kind,
            table,
            on,
        })
    }

    fn table(&mut self, before: &Term) -> Result<Table<'t>, Refusal> {
        let mut table = match self.peek() {
            Some(open) if open.token == Token::LParen => self.subquery(open)?,
            _ => self.topic(before)?,
        };
        if self.take("FOR SYSTEM_TIME AS OF") {
            table.as_of = Some(self.path());
            if let Some(term) = self.peek().filter(|_| self.is_at_any(&["(", "+", "-"])) {
                return Err(term.refuse("AS OF takes only the time column of the other topic"));
            }
        }
        table.alias = self.alias()?.unwrap_or(table.alias);
        if let Some(minus) = self.peek().filter(|term| term.token == Token::Minus) {
            let refusal = minus.refuse("a topic name with '-' needs quotes");
            return Err(refusal.suggest("such as `shop-orders`"));
        }
        Ok(table)
    }

    /// Reads `(SELECT * FROM … WHERE …)`. Flink's manual writes the sides of window joins so.
    fn subquery(&mut self, open: &Term) -> Result<Table<'t>, Refusal> {
        let refusal = open.refuse("subqueries are not supported, except for (SELECT * FROM …)");
        let refusal = refusal.suggest("declare the inner query as a topic of its own");
        let mut inner = Cursor::new(self.parenthesised()?);
        if !inner.take("SELECT * FROM") || inner.is_at("(") {
            return Err(refusal);
        }
        let mut table = inner.topic(open)?;
        table.filter = inner.optional("WHERE")?;
        inner.peek().map_or(Ok(table), |_| Err(refusal))
    }

    /// Reads the name of a topic, or a table function over it.
    fn topic(&mut self, before: &Term) -> Result<Table<'t>, Refusal> {
        let Some(first) = self.peek() else {
            return Err(before.refuse("FROM names no topic"));
        };
        let next = self.terms.get(self.at + 1);
        let is_call = next.is_some_and(|next| next.token == Token::LParen);
        let is_other = first.is_any(&AFTER_TABLE) || first.is_any(&CLAUSES);
        if first.name().is_none() || is_other || (first.is("TABLE") && !is_call) {
            return Err(unsupported(first));
        }
        let (topic, function) = if is_call {
            let close = closing(self.terms, self.at + 1);
            let close = close.ok_or_else(|| self.refuse_end("a bracket is not closed"))?;
            // `TABLE(f(…))` is SQL's way to call a table function; Flink takes `f(…)` too.
            let call = match first.is("TABLE") {
                true => self.terms.get(self.at + 2..close),
                false => self.terms.get(self.at..=close),
            };
            self.at = close + 1;
            let call = call.unwrap_or_default();
            if let Some(select) = call.iter().find(|term| term.is("SELECT")) {
                return Err(select.refuse("subqueries are not supported"));
            }
            if call.is_empty() {
                return Err(first.refuse("TABLE() names no table function"));
            }
            let function = table_function(call)?;
            (function.table.clone(), Some(function))
        } else {
            (self.path().to_vec(), None)
        };
        let last = topic.last().and_then(Term::name);
        let Some(name) = last.filter(|_| is_path(&topic)) else {
            return Err(topic.first().unwrap_or(first).refuse("is no topic name"));
        };
        Ok(Table {
            alias: name.to_string(),
            topic,
            function,
            as_of: None,
            filter: None,
        })
    }

    /// Takes terms with dots between them.
    fn path(&mut self) -> &'t [Term] {
        let start = self.at;
        self.at += 1;
        while self.is_at(".") {
            self.at += 2;
        }
        self.terms.get(start..self.at).unwrap_or_default()
    }

    fn alias(&mut self) -> Result<Option<String>, Refusal> {
        let has_as = self.take("AS");
        let Some(term) = self.peek() else {
            return Ok(None);
        };
        let name = term
            .name()
            .filter(|_| !term.is_any(&CLAUSES) && !term.is_any(&AFTER_TABLE));
        if has_as && name.is_none() {
            return Err(unsupported(term));
        }
        self.at += usize::from(name.is_some());
        Ok(name.map(str::to_owned))
    }
}
