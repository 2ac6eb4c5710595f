//! Finds the table of each column in a query, from the words of the query alone.
//!
//! SQL looks for a name in the tables of its own SELECT, and then in those of the SELECTs around
//! it. A topic without a schema may have any field, so it ends that search, unless a sample of its
//! records is at hand. Nothing is refused here: lowering reports what is wrong with a query.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sqlparser::tokenizer::Token;

use super::clauses::{Clauses, Cursor};
use super::column_words::column_length;
use super::condition::{cut, without_parentheses};
use super::from::{Generated, Table, Unnest};
use super::over::is_over;
use super::query::{DEPTH_MAX, Definition, Named, with};
use super::script::Script;
use super::select::{self, aggregate_end};
use super::subquery::{has_select, leading_query};
use super::term::{Term, are_equal, closing, split, split_at};
use super::window::WINDOW_COLUMNS;
use super::{catalog, sets, text_of_topic};
use crate::query::logical::{Operator, Relation};

/// Views can double the work at each level.
const QUERIES_MAX: usize = 2_000;

/// The names at the top level of the sampled records of each topic, in their order there.
pub(crate) type SampledFields = BTreeMap<String, Vec<String>>;

/// A place where a subquery reads its outer query.
pub(super) struct OuterValue {
    pub(super) terms: Range<usize>,
    /// The same for all places with the same spelling.
    pub(super) number: usize,
}

/// The columns of a script that sampled fields have resolved.
#[derive(Default)]
pub(super) struct Qualified {
    /// The script, with a table before each column that needs one.
    pub(super) terms: Vec<Term>,
    /// The topics without a schema whose fields could decide a name.
    pub(super) topics: BTreeSet<String>,
    /// The topic and the field of each name that is taken as a column of another table because the
    /// sample of this topic lacks it.
    pub(super) absent: BTreeSet<(String, String)>,
}

/// The values that a subquery takes from these outer tables, and their places in their order.
pub(super) fn outer_values(
    query: &[Term],
    tables: &[&Table<'_>],
    known: &[Definition<'_>],
) -> (Vec<Vec<Term>>, Vec<OuterValue>) {
    let fields = SampledFields::new();
    let mut resolver = Resolver::new(&fields);
    let outer = Vec::from_iter(tables.iter().map(|table| resolver.table(table, known)));
    resolver.levels.push(outer);
    resolver.query(query, known);
    let outermost = resolver.columns.iter().filter(|column| column.level == 0);
    let lengths = BTreeMap::from_iter(outermost.map(|column| (column.first, column.length)));
    let (mut values, mut found) = (Vec::<Vec<Term>>::new(), Vec::new());
    for (at, term) in query.iter().enumerate() {
        let Some(length) = lengths.get(&address(term)) else {
            continue;
        };
        let value = &query[at..at + length];
        let number = values.iter().position(|known| are_equal(known, value));
        let number = number.unwrap_or_else(|| {
            values.push(value.to_vec());
            values.len() - 1
        });
        let terms = at..at + length;
        found.push(OuterValue { terms, number });
    }
    (values, found)
}

/// `terms` are those of the script.
pub(super) fn qualified(terms: &[Term], script: &Script<'_>, fields: &SampledFields) -> Qualified {
    let mut resolver = Resolver::new(fields);
    for (query, known) in script.queries_and_views() {
        resolver.query(query, known);
    }
    let columns = resolver.columns.into_iter();
    let tables = BTreeMap::from_iter(columns.filter_map(|it| Some((it.first, it.table?))));
    let mut qualified = resolver.qualified;
    for term in terms {
        match tables.get(&address(term)) {
            Some(table) => {
                let rest = [term.sign(Token::Period), term.clone()].map(Term::attached);
                qualified.terms.push(term.renamed(table));
                qualified.terms.extend(rest);
            }
            None => qualified.terms.push(term.clone()),
        }
    }
    qualified
}

/// See [`Qualified::absent`].
pub(super) fn mark_absent(relation: &mut Relation, absent: &BTreeSet<(String, String)>) {
    if let Operator::Scan(scan) = &mut relation.operator {
        let own = absent
            .iter()
            .filter(|(topic, _)| scan.sources.iter().any(|it| it.topic == *topic));
        scan.absent_fields = own.map(|(_, name)| name.clone()).collect();
    }
    for input in &mut relation.inputs {
        mark_absent(input, absent);
    }
}

/// The topic without a schema whose fields are all the columns of the script's SELECT.
pub(super) fn topic_of_star(script: &Script<'_>) -> Option<String> {
    let (fields, (query, known)) = (SampledFields::new(), script.queries_and_views().pop()?);
    let result = Resolver::new(&fields).result(query, known);
    let [topic] = <[String; 1]>::try_from(result.topics?).ok()?;
    result.columns.is_empty().then_some(topic)
}

/// Tells a term from an equal one elsewhere in the statement.
fn address(term: &Term) -> *const Term {
    std::ptr::from_ref(term)
}

/// A table in FROM, or the result of a query.
#[derive(Clone, Default)]
struct Input {
    alias: String,
    /// The name that the alias hides.
    name: String,
    columns: Vec<String>,
    /// The topics without a schema whose fields it has too. `None` if that may be any name.
    topics: Option<Vec<String>>,
}

/// A column in an expression.
struct Column {
    first: *const Term,
    length: usize,
    /// The SELECT that has its table, from the outermost one.
    level: usize,
    /// The name to write before it, if the planner would not find the table without it.
    table: Option<String>,
}

struct Resolver<'f> {
    fields: &'f SampledFields,
    /// The tables of each SELECT around the current place.
    levels: Vec<Vec<Input>>,
    columns: Vec<Column>,
    qualified: Qualified,
    depth: usize,
    queries: usize,
}

/// The names that a SELECT gives to its own columns.
#[derive(Clone, Copy, Default)]
struct Aliases<'a> {
    /// The columns of USING.
    merged: &'a [String],
    /// Those that hide the columns of the tables, except within aggregates.
    first: &'a [String],
    /// Those that count if no table has the name.
    last: &'a [String],
}

impl<'f> Resolver<'f> {
    fn new(fields: &'f SampledFields) -> Resolver<'f> {
        Resolver {
            fields,
            levels: Vec::new(),
            columns: Vec::new(),
            qualified: Qualified::default(),
            depth: 0,
            queries: 0,
        }
    }

    /// Runs a step into a query, unless the statement is too large to be lowered anyway.
    fn descend<T: Default>(&mut self, step: impl FnOnce(&mut Self) -> Option<T>) -> T {
        self.queries += 1;
        if self.depth > 2 * DEPTH_MAX || self.queries > QUERIES_MAX {
            return T::default();
        }
        self.depth += 1;
        let found = step(self);
        self.depth -= 1;
        found.unwrap_or_default()
    }

    fn query(&mut self, terms: &[Term], known: &[Definition<'_>]) {
        self.descend(|this| {
            let mut cursor = Cursor::new(terms);
            if cursor.take("WITH") {
                let all = [known, &with(&mut cursor).ok()?].concat();
                for (at, (_, named)) in all.iter().enumerate().skip(known.len()) {
                    if let Named::View { query, .. } = named {
                        this.query(query, &all[..at]);
                    }
                }
                this.query(cursor.rest(), &all);
                return Some(());
            }
            let operands = operands(terms);
            for operand in &operands {
                // ORDER BY after a set operation names the columns of its result.
                let body = cut(operand, &["ORDER"]).filter(|_| operands.len() > 1);
                match body.map_or(*operand, |(body, ..)| body) {
                    body @ [open, ..] if open.opens() => {
                        this.query(body.get(1..closing(body, 0)?)?, known);
                    }
                    [word, rows @ ..] if word.is("VALUES") => {
                        this.select_without_tables(rows, known);
                    }
                    body => this.select(&Clauses::read(body).ok()?, known),
                }
            }
            Some(())
        })
    }

    fn select_without_tables(&mut self, terms: &[Term], known: &[Definition<'_>]) {
        self.levels.push(Vec::new());
        self.expression(terms, Aliases::default(), known);
        self.levels.pop();
    }

    fn select(&mut self, clauses: &Clauses<'_>, known: &[Definition<'_>]) {
        let mut inputs = Vec::new();
        for table in clauses.from.tables() {
            let sees_tables = table.is_lateral || table.unnest.is_some();
            let before = if sees_tables {
                inputs.clone()
            } else {
                Vec::new()
            };
            self.levels.push(before);
            match (table.subquery, &table.unnest, table.generated) {
                (Some(query), ..) => self.query(query, known),
                (_, Some(Unnest { list, .. }), _) => {
                    self.expression(list, Aliases::default(), known)
                }
                (.., Some(Generated::Series(_, bounds))) => {
                    self.expression(bounds, Aliases::default(), known)
                }
                _ => {}
            }
            self.levels.pop();
            inputs.push(self.table(table, known));
        }
        if let Some(recognize) = &clauses.from.recognize {
            let alias = recognize.alias.clone().unwrap_or_default();
            inputs[0] = Input {
                alias,
                ..Input::default()
            };
        }
        self.levels.push(inputs);
        let merged = Vec::from_iter(clauses.from.joins.iter().flat_map(|it| it.using.clone()));
        let items = split(clauses.selected).into_iter();
        let items = Vec::from_iter(items.filter_map(|it| select::item(it, 0, clauses.select).ok()));
        let aliases = items.iter().filter_map(|item| item.alias?.name());
        let aliases = Vec::from_iter(aliases.map(str::to_owned));
        let names = Vec::from_iter(items.iter().map(|it| it.any_name()));
        let (grouping, none) = (clauses.grouping.as_ref(), &Vec::new());
        let conditions = clauses
            .from
            .joins
            .iter()
            .map(|join| (Some(join.on), none, none));
        let others = [
            (Some(clauses.selected), none, none),
            (clauses.predicate, none, none),
            (grouping.map(|it| it.by), none, &aliases),
            (grouping.and_then(|it| it.having), &aliases, none),
            (clauses.windows, none, none),
            (clauses.qualify, &aliases, none),
            (clauses.order_by, &names, none),
        ];
        for (terms, first, last) in conditions.chain(others) {
            let merged = &merged;
            self.expression(
                terms.unwrap_or_default(),
                Aliases {
                    merged,
                    first,
                    last,
                },
                known,
            );
        }
        self.levels.pop();
    }

    fn expression(&mut self, terms: &[Term], aliases: Aliases<'_>, known: &[Definition<'_>]) {
        let mut at = 0;
        while let Some(term) = terms.get(at) {
            let is_plain = |end: &usize| !is_over(terms, *end);
            if let Some((query, after)) = leading_query(terms[..at].last(), &terms[at..]) {
                self.query(query, known);
                at = terms.len() - after.len();
            } else if let Some(end) = aggregate_end(terms, at).filter(is_plain) {
                self.aggregate(&terms[at..end], aliases.merged, known);
                at = end;
            } else if let Some(length) = column_length(terms, at) {
                let is_dotted = terms
                    .get(at + 1)
                    .is_some_and(|it| it.token == Token::Period);
                let name = term.name().unwrap_or_default();
                let (level, table) = self.find(name, is_dotted, aliases);
                self.columns.push(Column {
                    first: address(term),
                    length,
                    level,
                    table,
                });
                at += length;
            } else {
                at += 1;
            }
        }
    }

    /// An aggregate of outer columns alone belongs to the outer query.
    fn aggregate(&mut self, call: &[Term], merged: &[String], known: &[Definition<'_>]) {
        let before = self.columns.len();
        let aliases = Aliases {
            merged,
            ..Aliases::default()
        };
        self.expression(&call[1..], aliases, known);
        let inner = &self.columns[before..];
        let is_outer = |column: &Column| column.level == 0 && column.table.is_none();
        if self.levels.len() > 1
            && !inner.is_empty()
            && inner.iter().all(is_outer)
            && !has_select(call)
        {
            self.columns.truncate(before);
            self.columns.push(Column {
                first: address(&call[0]),
                length: call.len(),
                level: 0,
                table: None,
            });
        }
    }

    /// The level and the table of a [`Column`] that begins with this name.
    fn find(
        &mut self,
        name: &str,
        is_dotted: bool,
        aliases: Aliases<'_>,
    ) -> (usize, Option<String>) {
        const OF_RECORDS: [&str; 6] = [
            "_key",
            "_timestamp",
            "_partition",
            "_offset",
            "_topic",
            "_time",
        ];
        let own = self.levels.len().saturating_sub(1);
        let declares = |input: &Input| input.columns.iter().any(|it| it == name);
        let is_among = |names: &[String]| !is_dotted && names.iter().any(|it| it == name);
        for (level, inputs) in self.levels.iter().enumerate().rev().filter(|_| is_dotted) {
            if inputs.iter().any(|input| input.alias == name) {
                return (level, None);
            }
            if inputs.iter().any(declares) {
                break;
            }
        }
        let mut inputs = self.levels.last().into_iter().flatten();
        if is_among(aliases.merged)
            || is_among(aliases.first)
            || OF_RECORDS.contains(&name)
            || inputs.any(|it| declares(it) || is_dotted && it.name == name)
        {
            return (own, None);
        }
        self.note_topics();
        // The topics whose samples lack the name, and the aliases that hide those further out.
        let (mut passed, mut hiding) = (Vec::<&String>::new(), Vec::<&str>::new());
        for (level, inputs) in self.levels.iter().enumerate().rev() {
            let samples = |input: &Input| {
                let topics = input.topics.as_ref()?.iter();
                topics
                    .map(|it| self.fields.get(it))
                    .collect::<Option<Vec<_>>>()
            };
            let is_sampled = |it: &&Input| {
                samples(it).is_some_and(|all| all.into_iter().flatten().any(|it| it == name))
            };
            let mut owners = Vec::from_iter(inputs.iter().filter(|it| declares(it)));
            let needs_table = !passed.is_empty()
                || owners.is_empty() && inputs.iter().filter(|it| it.is_open()).count() > 1;
            if owners.is_empty() {
                owners.extend(inputs.iter().filter(is_sampled));
            }
            if owners.is_empty() && is_among(aliases.last) {
                break;
            }
            if owners.is_empty() {
                owners.extend(inputs.iter().filter(|it| samples(it).is_none()));
            }
            match owners.as_slice() {
                [] => {}
                [only] if needs_table && only.can_qualify(&hiding) => {
                    let beside = inputs.iter().filter(|it| !std::ptr::eq(*it, *only));
                    let beside = beside.flat_map(|it| it.topics.iter().flatten());
                    let absent = (passed.iter().copied().chain(beside))
                        .map(|topic| (topic.clone(), name.to_owned()));
                    self.qualified.absent.extend(absent);
                    return (level, Some(only.alias.clone()));
                }
                _ => return (level, None),
            }
            passed.extend(inputs.iter().flat_map(|it| it.topics.iter().flatten()));
            hiding.extend(inputs.iter().map(|it| it.alias.as_str()));
        }
        (own, None)
    }

    /// Notes the topics around the current place, unless a name can only be of the nearest one.
    fn note_topics(&mut self) {
        let mut inputs = self.levels.iter().flatten();
        let is_decided = match self.levels.last().map(Vec::as_slice) {
            Some([only]) => inputs.all(|it| it.topics == only.topics && it.columns == only.columns),
            _ => inputs.count() < 2,
        };
        let topics = self
            .levels
            .iter()
            .flatten()
            .flat_map(|it| it.topics.iter().flatten());
        (self.qualified.topics).extend(topics.filter(|_| !is_decided).cloned());
    }

    fn table(&mut self, table: &Table<'_>, known: &[Definition<'_>]) -> Input {
        let mut input = match (table.subquery, table.topic.as_slice()) {
            _ if !table.columns.is_empty() => Input::closed(table.columns.clone()),
            (Some(query), _) => self.result(query, known),
            (None, []) => Input::closed(vec![table.alias.clone(), "ordinality".to_owned()]),
            (None, query @ [open, ..]) if open.opens() => self.result(query, known),
            (None, name) => self.named(&text_of_topic(name).text, known),
        };
        let bounds = table.function.iter().flat_map(|_| WINDOW_COLUMNS);
        input.columns.extend(bounds.map(str::to_owned));
        [input.alias, input.name] = table.names().map(str::to_owned);
        input
    }

    fn named(&mut self, name: &str, known: &[Definition<'_>]) -> Input {
        match catalog::find(known, name) {
            Some((at, (_, Named::View { query, columns }))) => match columns.is_empty() {
                true => self.result(query, &known[..at]),
                false => Input::closed(columns.clone()),
            },
            Some((_, (_, Named::Table(table)))) if !table.columns.is_empty() => {
                Input::closed(table.columns.iter().map(|it| it.name.clone()).collect())
            }
            Some(_) => Input::default(),
            None => Input {
                topics: Some(vec![name.to_owned()]),
                ..Input::default()
            },
        }
    }

    /// The columns of a query.
    fn result(&mut self, terms: &[Term], known: &[Definition<'_>]) -> Input {
        self.descend(|this| {
            let mut cursor = Cursor::new(without_parentheses(terms));
            if cursor.take("WITH") {
                let all = [known, &with(&mut cursor).ok()?].concat();
                return Some(this.result(cursor.rest(), &all));
            }
            let first = *operands(cursor.rest()).first()?;
            if first.first()?.opens() {
                return Some(this.result(first.get(1..closing(first, 0)?)?, known));
            }
            if let [word, rows @ ..] = first
                && word.is("VALUES")
            {
                let width = split(without_parentheses(split(rows).first()?)).len();
                return Some(Input::closed(
                    (1..=width).map(|it| format!("column{it}")).collect(),
                ));
            }
            let clauses = Clauses::read(first).ok()?;
            let mut result = Input::closed(Vec::new());
            for (position, terms) in split(clauses.selected).into_iter().enumerate() {
                if terms.last()?.token != Token::Mul {
                    let item = select::item(terms, position, clauses.select).ok()?;
                    result.columns.push(item.any_name());
                    continue;
                }
                let is_meant = |it: &&Table<'_>| select::is_star(terms, &it.names());
                for table in clauses.from.tables().filter(is_meant) {
                    let mut input = this.table(table, known);
                    for column in terms.last()?.excluded() {
                        let is_own = column.len() == 1 || column[0].name() == Some(&input.alias);
                        let name = column.last()?.name().filter(|_| is_own);
                        input.columns.retain(|it| Some(it.as_str()) != name);
                        // The sample would still have the name.
                        input.topics = input.topics.filter(Vec::is_empty);
                    }
                    result.columns.extend(input.columns);
                    result.topics = (result.topics.zip(input.topics)).map(|(a, b)| [a, b].concat());
                }
            }
            Some(result).filter(|_| clauses.from.recognize.is_none())
        })
    }
}

impl Input {
    fn closed(columns: Vec<String>) -> Input {
        Input {
            columns,
            topics: Some(Vec::new()),
            ..Input::default()
        }
    }

    fn is_open(&self) -> bool {
        self.topics.as_ref().is_none_or(|topics| !topics.is_empty())
    }

    fn can_qualify(&self, hiding: &[&str]) -> bool {
        !self.alias.is_empty() && !hiding.contains(&self.alias.as_str())
    }
}

/// The queries between set operators.
fn operands(terms: &[Term]) -> Vec<&[Term]> {
    let parts = split_at(terms, |term| term.is_any(&sets::OPERATORS)).into_iter();
    let queries = parts.map(|part| match part {
        [word, rest @ ..] if word.is_any(&["ALL", "DISTINCT"]) => rest,
        other => other,
    });
    queries.collect()
}
