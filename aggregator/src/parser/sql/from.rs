//! Reads FROM: a topic or a subquery, and the joins or the MATCH_RECOGNIZE after it.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{AFTER_TABLE, CLAUSES, Cursor, unsupported};
use super::condition::cut;
use super::forms::{ASOF_JOINS, is_asof};
use super::select::is_path;
use super::term::{Term, closing, split};
use super::window::{TableFunction, table_function};
use crate::query::declaration::{INPUTS_MAX, JoinKind};
use crate::query::logical::{self, Elements, Scalar};

/// The words with which a join begins.
const JOINS: [&str; 8] = [
    ",", "JOIN", "INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL",
];

/// The words with which other dialects begin a join that gives other rows than JOIN alone. They are
/// no keywords here. A hint such as HASH changes no row, and may be read as an alias.
const OTHER_JOINS: [&str; 6] = ["ANY", "ASOF", "OUTER", "PASTE", "POSITIONAL", "SPLICE"];

#[derive(Clone)]
pub(super) struct FromClause<'t> {
    pub(super) table: Table<'t>,
    pub(super) joins: Vec<JoinClause<'t>>,
    pub(super) recognize: Option<Recognize<'t>>,
    /// The first alias that is rather the kind of the join after it, as in `a ASOF JOIN b`.
    pub(super) other_join: Option<&'t Term>,
    /// The parenthesis before the first table, as in `(a JOIN b ON …) JOIN c ON …`.
    pub(super) open: Option<&'t Term>,
}

#[derive(Clone, Default)]
pub(super) struct Table<'t> {
    /// The name, with the dots in it. Empty for UNNEST and most subqueries.
    pub(super) topic: Vec<Term>,
    /// The name that may stand before a column.
    pub(super) alias: String,
    pub(super) function: Option<TableFunction>,
    /// The time after FOR SYSTEM_TIME AS OF.
    pub(super) as_of: Option<&'t [Term]>,
    /// The condition in `(SELECT * FROM … WHERE …)`.
    pub(super) filter: Option<&'t [Term]>,
    /// The terms between the parentheses.
    pub(super) subquery: Option<&'t [Term]>,
    pub(super) unnest: Option<Unnest<'t>>,
    pub(super) generated: Option<Generated<'t>>,
    /// True if the subquery may read the tables before it.
    pub(super) is_lateral: bool,
    pub(super) hint: Option<&'t Term>,
    /// The names that follow the alias.
    pub(super) columns: Vec<String>,
}

/// A table that the query makes itself.
#[derive(Clone, Copy)]
pub(super) enum Generated<'t> {
    /// That of a SELECT without FROM.
    OneRow,
    /// The name of the function, and its arguments.
    Series(&'t Term, &'t [Term]),
}

#[derive(Clone)]
pub(super) struct Unnest<'t> {
    pub(super) list: &'t [Term],
    pub(super) has_ordinality: bool,
    /// True if `list` is rather the time column of `CURRENT_WATERMARK`.
    pub(super) is_watermark: bool,
}

#[derive(Clone)]
pub(super) struct JoinClause<'t> {
    /// The first word, as the place of mistakes.
    pub(super) word: &'t Term,
    pub(super) kind: JoinKind,
    pub(super) table: Table<'t>,
    /// Empty after a comma and after CROSS JOIN.
    pub(super) on: &'t [Term],
    pub(super) using: Vec<String>,
    pub(super) is_natural: bool,
    /// Set for an ASOF JOIN. It is empty if ON or USING has the inequality.
    pub(super) match_condition: Option<&'t [Term]>,
}

#[derive(Clone)]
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

impl JoinClause<'_> {
    /// True for USING and NATURAL.
    pub(super) fn merges_columns(&self) -> bool {
        self.is_natural || !self.using.is_empty()
    }
}

impl Unnest<'_> {
    /// The operator of a table, without its join.
    pub(super) fn lowered(&self, list: Scalar, table: &Table<'_>) -> logical::Unnest {
        let mut columns = table.columns.clone();
        let ordinality =
            (self.has_ordinality).then(|| columns.pop().unwrap_or_else(|| "ordinality".to_owned()));
        if columns.is_empty() {
            columns.push(table.alias.clone());
        }
        logical::Unnest {
            elements: match self.is_watermark {
                true => Elements::Watermark,
                false => Elements::List(list),
            },
            columns,
            ordinality,
            is_outer: false,
        }
    }
}

impl<'t> FromClause<'t> {
    pub(super) fn read(cursor: &mut Cursor<'t>) -> Result<FromClause<'t>, Refusal> {
        let has_star = cursor.terms[..cursor.at]
            .last()
            .is_some_and(|it| it.token == Token::Mul);
        if !cursor.is_at("FROM") && !has_star {
            let table = Table {
                generated: Some(Generated::OneRow),
                ..Table::default()
            };
            return Ok(FromClause {
                table,
                joins: Vec::new(),
                recognize: None,
                other_join: None,
                open: None,
            });
        }
        let from = cursor.expect("FROM")?;
        FromClause::read_tables(cursor, from, 0)
    }

    /// `depth` counts the parentheses around them.
    fn read_tables(
        cursor: &mut Cursor<'t>,
        from: &Term,
        depth: usize,
    ) -> Result<FromClause<'t>, Refusal> {
        let is_join =
            |terms: &&[Term]| cut(terms, &["JOIN"]).is_some() && cut(terms, &["SELECT"]).is_none();
        let inner = cursor.clone().parenthesised().ok().filter(is_join);
        let mut read = match inner.filter(|_| depth < INPUTS_MAX) {
            Some(terms) => {
                let (open, mut inner) = (cursor.peek(), Cursor::new(terms));
                let read = FromClause::read_tables(&mut inner, from, depth + 1)?;
                if let Some(term) = inner.peek() {
                    return Err(unsupported(term));
                }
                cursor.at += terms.len() + 2;
                FromClause { open, ..read }
            }
            None => {
                let table = cursor.table(from)?;
                if let Some([time, ..]) = table.as_of {
                    return Err(time.refuse("FOR SYSTEM_TIME belongs to the table after JOIN"));
                }
                FromClause {
                    table,
                    joins: Vec::new(),
                    recognize: cursor.recognize()?,
                    other_join: None,
                    open: None,
                }
            }
        };
        while let Some(word) = cursor
            .peek()
            .filter(|it| is_asof(it) || cursor.is_at_any(&JOINS))
        {
            if read.joins.len() + 1 == INPUTS_MAX {
                return Err(word.refuse(format!("FROM has more than {INPUTS_MAX} tables")));
            }
            read.joins.push(cursor.join(word)?);
        }
        read.other_join = read.other_join.or(cursor.other_join);
        Ok(read)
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
        let (mut kind, mut has_asof) = (JoinKind::Inner, false);
        let is_natural = has_on && self.take("NATURAL");
        if has_on {
            has_asof = self.take_asof();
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
            has_asof |= self.take_asof();
            self.expect("JOIN")?;
        }
        let table = self.table(word)?;
        let mut match_condition = has_asof.then_some(&[][..]);
        // This is Snowflake's spelling, in which the join is outer and ON is optional.
        if has_asof && self.take("MATCH_CONDITION") {
            (kind, match_condition) = (JoinKind::Left, Some(self.parenthesised()?));
        }
        let has_on = has_on && !is_natural;
        let needs_on = match_condition.is_none_or(<[Term]>::is_empty);
        let mut on: &[Term] = &[];
        let mut using = Vec::new();
        if has_on && self.is_at("USING (") {
            self.at += 1;
            using = self.names()?;
        } else if has_on && (needs_on || self.is_at("ON")) {
            self.expect("ON")?;
            on = self.expressions("ON", &[&CLAUSES[..], &JOINS, &ASOF_JOINS].concat())?;
        }
        Ok(JoinClause {
            word,
            kind,
            table,
            on,
            using,
            is_natural,
            match_condition,
        })
    }

    fn take_asof(&mut self) -> bool {
        self.peek().is_some_and(is_asof) && self.take("ASOF")
    }

    fn table(&mut self, before: &Term) -> Result<Table<'t>, Refusal> {
        let mut table = match self.peek() {
            Some(open) if open.token == Token::LParen => self.subquery(open)?,
            Some(_) if self.is_at("UNNEST (") || self.is_at("LATERAL UNNEST (") => self.unnest()?,
            Some(word) if self.is_at("LATERAL (") => {
                self.at += 1;
                Table {
                    is_lateral: true,
                    ..self.subquery(word)?
                }
            }
            Some(name) if self.is_at("GENERATE_SERIES (") || self.is_at("RANGE (") => {
                self.at += 1;
                Table {
                    alias: name.text().to_ascii_lowercase(),
                    generated: Some(Generated::Series(name, self.parenthesised()?)),
                    ..Table::default()
                }
            }
            _ => self.topic(before)?,
        };
        table.hint = self.peek().filter(|term| term.hint().is_some());
        self.at += usize::from(table.hint.is_some());
        if self.take("FOR SYSTEM_TIME AS OF") {
            let start = self.at;
            if !self.take("PROCTIME ( )") {
                self.path();
            }
            table.as_of = Some(self.terms.get(start..self.at).unwrap_or_default());
            if let Some(term) = self.peek().filter(|_| self.is_at_any(&["(", "+", "-"])) {
                return Err(term.refuse("AS OF takes only the time column of the other topic"));
            }
        }
        if let Some(alias) = self.alias()? {
            (table.alias, table.columns) = (alias, self.names()?);
        }
        if let Some(minus) = self.peek().filter(|term| term.token == Token::Minus) {
            let refusal = minus.refuse("a topic name with '-' needs quotes");
            return Err(refusal.suggest("such as `shop-orders`"));
        }
        Ok(table)
    }

    fn subquery(&mut self, open: &Term) -> Result<Table<'t>, Refusal> {
        let terms = self.parenthesised()?;
        if terms.is_empty() {
            return Err(open.refuse("the subquery is empty"));
        }
        Ok(Table {
            subquery: Some(terms),
            ..Cursor::new(terms).whole_topic(open).unwrap_or_default()
        })
    }

    /// Reads `SELECT * FROM … WHERE …`. Flink's manual writes the sides of window joins so.
    fn whole_topic(&mut self, open: &Term) -> Option<Table<'t>> {
        if !self.take("SELECT * FROM") {
            return None;
        }
        let mut table = self.topic(open).ok()?;
        table.filter = self.optional("WHERE").ok()?;
        self.peek().is_none().then_some(table)
    }

    fn unnest(&mut self) -> Result<Table<'t>, Refusal> {
        self.take("LATERAL");
        let word = self.expect("UNNEST")?;
        let list = self.parenthesised()?;
        if list.is_empty() || split(list).len() > 1 {
            return Err(word.refuse("UNNEST takes one array or map"));
        }
        let has_ordinality = self.take("WITH ORDINALITY");
        Ok(Table {
            alias: "element".to_owned(),
            unnest: Some(Unnest {
                list,
                has_ordinality,
                is_watermark: false,
            }),
            ..Table::default()
        })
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
            if call.is_empty() {
                return Err(first.refuse("TABLE() names no table function"));
            }
            let function = table_function(call)?;
            (function.table.clone(), Some(function))
        } else {
            (self.path().to_vec(), None)
        };
        let is_subquery = topic
            .first()
            .is_some_and(|term| term.token == Token::LParen);
        if !is_subquery && !is_path(&topic) {
            return Err(topic.first().unwrap_or(first).refuse("is no topic name"));
        }
        Ok(Table {
            alias: topic
                .last()
                .and_then(Term::name)
                .unwrap_or_default()
                .to_owned(),
            topic,
            function,
            ..Table::default()
        })
    }

    /// Takes terms with dots between them.
    pub(super) fn path(&mut self) -> &'t [Term] {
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
            .filter(|_| !term.is_any(&CLAUSES) && !term.is_any(&AFTER_TABLE))
            .filter(|_| has_as || !self.is_at("MATCH_CONDITION ("));
        if has_as && name.is_none() {
            return Err(unsupported(term));
        }
        self.at += usize::from(name.is_some());
        let qualifies = |pair: &[Term]| pair[0].name() == name && pair[1].token == Token::Period;
        if !has_as
            && term.is_any(&OTHER_JOINS)
            && self.is_at_any(&JOINS[1..])
            && !self.terms.windows(2).any(qualifies)
        {
            self.other_join.get_or_insert(term);
        }
        Ok(name.map(str::to_owned))
    }
}
