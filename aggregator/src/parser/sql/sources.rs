//! Lowers FROM and WHERE: tables, views, table functions, UNNEST, joins and MATCH_RECOGNIZE.

use sqlparser::tokenizer::Token;

use super::block::{filtered, limit_ranks};
use super::clauses::Clauses;
use super::condition::{conjunction, conjuncts, cut, time_range};
use super::from::{FromClause, JoinClause, Table};
use super::join_order::{factored, put_constants_second, reorder};
use super::plain::{Missing, Topics, go_by_field};
use super::query::{Definition, Lowering, Named, Target, rename};
use super::subquery::{has_parameter, has_select};
use super::table::TableDefinition;
use super::term::{Term, normalised, qualified, scalar_of};
use super::using::Merged;
use super::window::{Kind, declared, has_window_column};
use super::{Refusal, catalog, legacy_subquery, recognize, text_of_topic};
use crate::formats::decode::naming::PROCTIME;
use crate::formats::source::Start;
use crate::query::declaration::{JOINS_MAX, JoinKind};
use crate::query::logical::{
    Join, JoinBound, Operator, Project, Relation, Role, Scalar, TimeUse, Unnest,
};

/// How the expressions of a SELECT are spelled: without the name of its table, if it has only one.
pub(super) struct Spelling<'t> {
    only_table: Option<Vec<&'t str>>,
    /// Empty until FROM is lowered.
    pub(super) merged: Merged,
    /// Set if the plan is for a flat query.
    topics: Option<Topics<'t>>,
    /// The names of the tables as FROM lists them, if they are joined in another order.
    listed: Vec<String>,
}

impl<'t> Spelling<'t> {
    pub(super) fn of(from: &'t FromClause<'t>, is_flat: bool) -> Spelling<'t> {
        let only_table = from.joins.is_empty().then(|| match &from.recognize {
            Some(recognize) => Vec::from_iter(recognize.alias.as_deref()),
            None => from.table.names().to_vec(),
        });
        Spelling {
            only_table,
            merged: Merged::default(),
            topics: is_flat.then_some(Topics(from)),
            listed: Vec::new(),
        }
    }

    /// Empty if FROM has joins.
    pub(super) fn names_of_only_table(&self) -> &[&'t str] {
        self.only_table.as_deref().unwrap_or_default()
    }

    pub(super) fn normal(&self, terms: &[Term]) -> Vec<Term> {
        self.merged.resolved(self.without_merged(terms))
    }

    /// The columns of `*`, in the order of FROM.
    pub(super) fn star(&self, relation: &Relation, star: &Term) -> Option<Project> {
        let mut all = match self.listed.is_empty() {
            true => relation.star(None, &star.place())?,
            false => Project::default(),
        };
        for name in &self.listed {
            let own = relation.star(Some(name), &star.place())?;
            all.columns.extend(own.columns);
            all.rest.extend(own.rest);
        }
        Some(self.merged.star(all, star))
    }

    /// Leaves the columns of USING as they are written.
    pub(super) fn without_merged(&self, terms: &[Term]) -> Vec<Term> {
        let mut terms = match &self.only_table {
            Some(names) => normalised(terms, names),
            None => qualified(terms),
        };
        while let Some(at) = terms.windows(3).position(is_proctime)
            && self.topics.is_none()
        {
            let column = terms[at].named(PROCTIME);
            terms.splice(at..at + 3, [column]);
        }
        terms
    }

    /// See [`Topics::with_window`]. This is for the expressions after all joins.
    pub(super) fn with_window(
        &self,
        terms: &[Term],
        missing: Missing,
    ) -> Result<Vec<Term>, Refusal> {
        match self.topics {
            Some(topics) => topics.with_window(terms, usize::MAX, missing),
            None => Ok(terms.to_vec()),
        }
    }

    /// See [`Relation::go_by`].
    pub(super) fn go_by(
        &self,
        relation: &mut Relation,
        time: &[Term],
        usage: TimeUse,
    ) -> Result<i64, Refusal> {
        match self.topics {
            Some(topics) => topics.go_by(relation, time),
            // The later of the times of the joined rows.
            None if matches!(time, [name] if name.is("_time")) && relation.is_joined_in_time() => {
                Ok(0)
            }
            None => Ok(relation.go_by(&scalar_of(time), usage)?),
        }
    }
}

fn is_proctime(terms: &[Term]) -> bool {
    matches!(terms, [name, open, close] if name.is("PROCTIME") && open.token == Token::LParen && close.closes())
}

impl Lowering {
    /// `is_aggregated` says that the aggregation forms the windows of the table function.
    pub(super) fn from(
        &mut self,
        clauses: &Clauses<'_>,
        spelling: &mut Spelling<'_>,
        is_aggregated: bool,
        known: &[Definition<'_>],
    ) -> Result<Relation, Refusal> {
        let from = &clauses.from;
        if let Some(word) = from.other_join.filter(|_| !self.has_legacy_planner) {
            return Err(other_join(word));
        }
        if let Some(open) = from.open {
            self.require_level_32(&open.place(), "a join in parentheses")?;
        }
        if let Some(join) = from.joins.get(JOINS_MAX) {
            let construct = format!("a FROM with more than {JOINS_MAX} joins");
            self.require_level_32(&join.word.place(), &construct)?;
            // The fields of a declaration cannot hold them.
            if self.is_flat {
                return Err(Refusal::default());
            }
        }
        let mut first = self.table(&from.table, clauses.select, is_aggregated, known)?;
        if let Some(recognize) = &from.recognize {
            let (found, time) = recognize::pattern(recognize, &from.table)?;
            spelling.go_by(&mut first, &time, TimeUse::Exact)?;
            first = first.then(Operator::Match(Box::new(found)), &recognize.word.place());
            first.name = recognize.alias.clone().unwrap_or_default();
        }
        let (mut tables, mut scope) = (Vec::new(), first.scope());
        let names = Vec::from_iter(from.tables().map(|table| table.alias.as_str()));
        for (number, join @ JoinClause { table, word, .. }) in (1..).zip(&from.joins) {
            let columns = &table.columns;
            let mut twice =
                (columns.iter().enumerate()).filter(|it| columns[..it.0].contains(it.1));
            if let Some((_, name)) =
                twice.find(|it| !self.has_legacy_planner && clauses.selects(it.1))
            {
                return Err(word.refuse(format!("the column '{name}' is named twice")));
            }
            let is_lateral = table.is_lateral && self.has_legacy_planner;
            let mut joined = match table.subquery.filter(|_| is_lateral) {
                _ if table.unnest.is_some() => None,
                Some(terms) => {
                    let (mut relation, on) =
                        self.lateral(terms, &names[..number], number, known)?;
                    relation.name.clone_from(&table.alias);
                    super::outer_names::note(&mut relation, terms, &first);
                    Some((relation, on))
                }
                None => Some((self.table(table, word, false, known)?, Vec::new())),
            };
            if let Some((relation, on)) = &mut joined {
                on.extend(spelling.merged.add(join, &scope, &relation.scope())?);
                scope.extend(relation.scope());
            }
            if join.is_natural {
                self.require_level_32(&word.place(), "NATURAL JOIN")?;
            }
            tables.push(joined);
        }
        let predicate = clauses.predicate.unwrap_or_default();
        let (predicate, nested) = match self.has_legacy_planner {
            true => legacy_subquery::separate(predicate),
            false => (predicate.to_vec(), Vec::new()),
        };
        let mut predicate = spelling.normal(&predicate);
        if self.finds_keys() && (!tables.is_empty() || has_parameter(&predicate)) {
            predicate = factored(&predicate);
        }
        let (relation, predicate) = match tables.is_empty() {
            true => (first, predicate),
            false => {
                let mut from = from.clone();
                if self.finds_keys() {
                    let swap = || put_constants_second(&mut first, &mut from, &mut tables);
                    let swapped = (!self.is_bounded).then(swap).flatten();
                    let listed = reorder(&first, &mut from, &mut tables, &predicate);
                    spelling.listed = swapped.unwrap_or(listed);
                }
                joined(first, &from, tables, &predicate, spelling, self)?
            }
        };
        let is_grouped = clauses.grouping.is_some();
        let missing = if is_grouped {
            Missing::IsRefused
        } else {
            Missing::IsNull
        };
        let predicate = spelling.with_window(&predicate, missing)?;
        // The aggregation of a flat query forms its windows after the filter.
        if self.is_flat
            && is_grouped
            && from.table.function.is_some()
            && has_window_column(&predicate)
        {
            return Err(Refusal::default());
        }
        let mut relation = filtered(relation, &predicate);
        for condition in nested {
            relation = self.nested_condition(relation, condition, spelling, known)?;
        }
        self.apply_subqueries(relation)
    }

    /// True if `join_order.rs` applies.
    fn finds_keys(&self) -> bool {
        !self.has_legacy_planner && !self.is_flat
    }

    fn table(
        &mut self,
        table: &Table<'_>,
        before: &Term,
        is_aggregated: bool,
        known: &[Definition<'_>],
    ) -> Result<Relation, Refusal> {
        self.count(before)?;
        let generated = self.generated(table, before, known)?;
        // In a plain statement, a subquery is `SELECT *` from a topic.
        let subquery = table.subquery.filter(|_| !self.is_flat);
        let mut relation = match (generated, subquery, table.topic.as_slice()) {
            (Some(generated), ..) => generated,
            (_, Some(query), _) => self.query(query, known, Target::default())?,
            (_, None, query @ [open, ..]) if open.token == Token::LParen => {
                self.query(query, known, Target::default())?
            }
            (_, None, name) => self.named(name, table.hint, known)?,
        };
        relation.name.clone_from(&table.alias);
        if let Some(filter) = table.filter.filter(|_| subquery.is_none()) {
            relation = filtered(relation, &normalised(filter, &table.names()));
        }
        if let Some(function) = table
            .function
            .as_ref()
            .filter(|_| subquery.is_none() && !is_aggregated)
        {
            if function.window.kind == Kind::Session {
                let refusal = function
                    .window
                    .name
                    .refuse("sessions can only be aggregated");
                return Err(refusal.suggest(
                    "add GROUP BY window_start, window_end in a SELECT without joins; to form \
                     sessions after a join, write SESSION in GROUP BY",
                ));
            }
            let time = normalised(&function.window.time, &table.names());
            match self.is_flat {
                true => _ = go_by_field(&mut relation, 0, &time)?,
                false if self.is_bounded => relation.go_by_any(&scalar_of(&time))?,
                false => _ = relation.go_by(&scalar_of(&time), TimeUse::Exact)?,
            }
            let windows = Operator::Windows(declared(&function.window, function.offset_ms)?);
            relation = relation.then(windows, &function.window.name.place());
        }
        if !table.columns.is_empty() && table.unnest.is_none() {
            let place = relation.place.clone();
            let all = relation.star(None, &place).unwrap_or_default();
            relation = relation.then(Operator::Project(all), &place);
            rename(&mut relation, &table.columns, "the list after its alias")?;
        }
        Ok(relation)
    }

    /// A table or a view of the script, or else a topic.
    fn named(
        &mut self,
        name: &[Term],
        hint: Option<&Term>,
        known: &[Definition<'_>],
    ) -> Result<Relation, Refusal> {
        let name = text_of_topic(name);
        let found = catalog::find(known, &name.text);
        let undeclared = TableDefinition {
            name: name.clone(),
            ..TableDefinition::default()
        };
        let table = match (found.map(|(at, (_, named))| (at, named)), hint) {
            (Some((_, Named::Table(table))), _) => table,
            (Some((at, Named::View { query, columns })), None) => {
                return self.query(
                    query,
                    &known[..at],
                    Target {
                        names: columns,
                        ..Target::default()
                    },
                );
            }
            (Some(_), Some(hint)) => return Err(hint.refuse("a view has no options")),
            _ => &undeclared,
        };
        let hinted = hint.map(|hint| table.with_hint(hint)).transpose()?;
        let table = hinted.as_ref().unwrap_or(table);
        if let Some(option) = table
            .option_of_level_32()
            .filter(|_| self.has_legacy_planner)
        {
            return Err(super::connector::needs_level_32(option));
        }
        if let Some(place) = table.watermark_on_timestamp() {
            self.require_level_32(place, "a WATERMARK for the record timestamp")?;
        }
        let scan = table.scan()?;
        Ok(Relation::scan(scan, &name.text, &name))
    }
}

fn other_join(word: &Term) -> Refusal {
    let name = word.text().to_ascii_uppercase();
    let remedy = "known are INNER, LEFT, RIGHT, FULL, CROSS and ASOF JOIN";
    let refusal = word.refuse(format!("{name} JOIN is not supported"));
    refusal.suggest(format!("{remedy}; an alias of this name needs AS"))
}

/// A table after JOIN, and the parts that USING or a LATERAL subquery adds to the condition.
pub(super) type Joined = (Relation, Vec<Vec<Term>>);

/// Joins the tables, and returns the rest of WHERE. Each part of it goes as far down as it can
/// without changing the result. In a flat query, that is no further than the condition of a join.
fn joined(
    first: Relation,
    from: &FromClause<'_>,
    tables: Vec<Option<Joined>>,
    predicate: &[Term],
    spelling: &Spelling<'_>,
    lowering: &Lowering,
) -> Result<(Relation, Vec<Term>), Refusal> {
    let mut all = first.clone();
    for (clause, table) in from.joins.iter().zip(&tables) {
        let name = &clause.table.alias;
        if !name.is_empty() && all.scope().iter().any(|input| input.name == *name) {
            let refusal = clause
                .word
                .refuse(format!("two tables are called '{name}'"));
            return Err(refusal.suggest("give each its own name with AS"));
        }
        all = match table.clone() {
            Some((right, _)) => pair(all, right, clause, JoinBound::None, &[]),
            None => unnested(all, clause, spelling)?,
        };
    }
    let with_inputs = |part| match spelling.topics.map(|topics| topics.read_by(part)) {
        Some(inputs) if inputs.len() > 1 => (part, inputs),
        Some(_) => (part, Vec::new()),
        // The outer columns of a subquery belong to none of its tables.
        None if has_parameter(part) => (part, Vec::new()),
        None => (part, all.inputs_of(&scalar_of(part)).unwrap_or_default()),
    };
    let mut filters = Vec::from_iter(conjuncts(predicate).into_iter().map(with_inputs));
    // An outer join that pads the rows before it would pad those that are left out early, too.
    let mut take = |from_join: usize, is_wanted: &dyn Fn(&[usize]) -> bool| {
        let is_safe = from.joins[from_join..]
            .iter()
            .all(|later| !later.kind.keeps_right());
        let taken = filters.extract_if(.., |(_, inputs)| is_safe && is_wanted(inputs));
        Vec::from_iter(taken.map(|(part, _)| part))
    };
    let mut relation = filtered(first, &conjunction(&take(0, &|inputs| inputs == [0])));
    for (number, (clause, table)) in (1..).zip(from.joins.iter().zip(tables)) {
        let Some((mut right, correlation)) = table else {
            relation = unnested(relation, clause, spelling)?;
            continue;
        };
        let mut on = spelling.normal(clause.on);
        if lowering.finds_keys() {
            on = factored(&on);
        }
        let mut parts = conjuncts(&on);
        parts.extend(correlation.iter().map(Vec::as_slice));
        if let Some(condition) = clause.match_condition {
            let condition = spelling.normal(condition);
            let parts = [conjuncts(&condition), parts].concat();
            relation = lowering.asof_join(relation, right, clause, &parts)?;
            continue;
        }
        if !clause.kind.keeps_right() {
            let is_of_right = |part: &&[Term]| all.inputs_of(&scalar_of(part)) == Ok(vec![number]);
            limit_ranks(
                &mut right,
                &Vec::from_iter(parts.iter().copied().filter(is_of_right)),
            );
        }
        if clause.kind == JoinKind::Inner {
            if clause.table.as_of.is_none() {
                right = filtered(
                    right,
                    &conjunction(&take(number, &|inputs| inputs == [number])),
                );
            }
            parts.extend(take(number, &|inputs| inputs.last() == Some(&number)));
        }
        let same_window = spelling
            .topics
            .and_then(|it| it.same_window(number, &parts));
        let on = |parts: &[&[Term]]| match spelling.topics {
            Some(topics) => topics.with_window(&conjunction(parts), number - 1, Missing::IsNull),
            None => Ok(conjunction(parts)),
        };
        relation = match (clause.table.as_of, same_window) {
            (Some(time), _) => {
                let mut join = temporal(relation, right, clause, time, &on(&parts)?, spelling)?;
                if !lowering.has_legacy_planner {
                    join.time_versions();
                }
                join
            }
            (None, Some(rest)) => pair(relation, right, clause, JoinBound::Window, &on(&rest)?),
            // A flat query has no other window joins.
            _ if spelling.topics.is_some() && clause.table.function.is_some() => {
                return Err(Refusal::default());
            }
            _ => {
                let join = pair(relation, right, clause, JoinBound::None, &on(&parts)?);
                match parts
                    .iter()
                    .any(|part| has_parameter(part) || has_select(part))
                {
                    true => join,
                    false => lowering.with_constants(bounded(join, &parts, spelling))?,
                }
            }
        };
        check_windows(&relation, &from.table, clause)?;
    }
    let rest = Vec::from_iter(filters.into_iter().map(|(part, _)| part));
    Ok((relation, conjunction(&rest)))
}

/// Refuses a window join of table functions whose windows differ.
fn check_windows(
    join: &Relation,
    first: &Table<'_>,
    clause: &JoinClause<'_>,
) -> Result<(), Refusal> {
    let is_window_join =
        matches!(&join.operator, Operator::Join(it) if it.bound == JoinBound::Window);
    match (&first.function, &clause.table.function) {
        (Some(first), Some(own)) if is_window_join && !first.has_windows_of(own) => Err(clause
            .word
            .refuse("both sides of a window join need the same windows")
            .suggest("use one table function with the same intervals for both")),
        _ => Ok(()),
    }
}

fn pair(
    left: Relation,
    right: Relation,
    clause: &JoinClause<'_>,
    bound: JoinBound,
    on: &[Term],
) -> Relation {
    let on = match on {
        [] => Scalar::truth(&clause.word.place()),
        terms => scalar_of(terms),
    };
    let join = Join {
        kind: clause.kind,
        on,
        bound,
        time_of: None,
    };
    let mut relation = left.then(Operator::Join(join), &clause.word.place());
    relation.inputs.push(right);
    relation
}

/// Gives a join the bound that its condition has on the times of its rows, if it has one.
fn bounded(mut relation: Relation, parts: &[&[Term]], spelling: &Spelling<'_>) -> Relation {
    let right = relation.inputs[0].scope().len();
    let is_right = |column: &[Term]| relation.inputs_of(&scalar_of(column)) == Ok(vec![right]);
    let is_window =
        |side: &Relation, column: &[Term]| side.is_per_window([scalar_of(column)].iter());
    let is_same_window =
        parts
            .iter()
            .filter_map(|part| cut(part, &["="]))
            .any(|(one, _, other)| {
                let (left, right) = if is_right(one) {
                    (other, one)
                } else {
                    (one, other)
                };
                !is_right(left)
                    && is_right(right)
                    && is_window(&relation.inputs[0], left)
                    && is_window(&relation.inputs[1], right)
            });
    let range = time_range(parts, is_right).ok().flatten();
    let Operator::Join(join) = &mut relation.operator else {
        return relation;
    };
    if is_same_window {
        join.bound = JoinBound::Window;
        return relation;
    }
    let mut timed = relation.inputs.clone();
    if let Some(range) = range
        && let Ok(left_ms) = spelling.go_by(&mut timed[0], range.left, TimeUse::Bound)
        && let Ok(right_ms) = spelling.go_by(&mut timed[1], range.right, TimeUse::Bound)
    {
        join.bound = JoinBound::Interval {
            before_ms: range.before_ms - left_ms + right_ms,
            after_ms: range.after_ms + left_ms - right_ms,
        };
        join.on = match range.rest.as_slice() {
            [] => Scalar::truth(&join.on),
            rest => scalar_of(rest),
        };
        relation.inputs = timed;
    }
    relation
}

fn temporal(
    mut left: Relation,
    mut right: Relation,
    clause: &JoinClause<'_>,
    time: &[Term],
    on: &[Term],
    spelling: &Spelling<'_>,
) -> Result<Relation, Refusal> {
    let time = &spelling.normal(time)[..];
    if clause.kind.keeps_right() {
        return Err(clause
            .word
            .refuse("a table is only looked up: its join is inner or left"));
    }
    let is_processing =
        |side: &Relation| side.role_of(&scalar_of(time)) == Some(Role::ProcessingTime);
    let is_call = matches!(time, [name] if name.name() == Some(PROCTIME));
    let bound = match is_call || is_processing(&left) || is_processing(&right) {
        true => JoinBound::AsOfProcessingTime,
        false => spelling
            .go_by(&mut left, time, TimeUse::Exact)
            .map(|_| JoinBound::AsOfEventTime)?,
    };
    read_as_table(&mut right);
    Ok(pair(left, right, clause, bound, on))
}

/// Makes a topic, also one below a view that only filters and maps, a table of its keys.
fn read_as_table(relation: &mut Relation) {
    match &mut relation.operator {
        Operator::Scan(scan) => {
            scan.changelog = scan.changelog.as_table();
            scan.sources
                .iter_mut()
                .for_each(|source| source.start = Start::Earliest);
        }
        Operator::Filter(_) | Operator::Project(_) | Operator::Union => {
            relation.inputs.iter_mut().for_each(read_as_table);
        }
        _ => {}
    }
}

fn unnested(
    mut input: Relation,
    clause: &JoinClause<'_>,
    spelling: &Spelling<'_>,
) -> Result<Relation, Refusal> {
    let table = &clause.table;
    let Some(written) = &table.unnest else {
        return Ok(input);
    };
    if clause.kind.keeps_right()
        || clause.match_condition.is_some()
        || clause.merges_columns()
        || clause.on.iter().any(|term| !term.is("TRUE"))
    {
        let refusal = clause
            .word
            .refuse("UNNEST takes no condition but TRUE, and no right join");
        return Err(refusal.suggest(
            "write CROSS JOIN UNNEST(…), or LEFT JOIN UNNEST(…) ON TRUE, and then WHERE",
        ));
    }
    let list = scalar_of(&spelling.normal(written.list));
    if written.is_watermark {
        input.settle()?;
        input.require_append(&list, "CURRENT_WATERMARK")?;
        input.go_by(&list, TimeUse::Exact)?;
    }
    let unnest = Unnest {
        is_outer: clause.kind.keeps_left(),
        ..written.lowered(list, table)
    };
    let mut relation = input.then(Operator::Unnest(unnest), &clause.word.place());
    relation.name.clone_from(&table.alias);
    Ok(relation)
}
