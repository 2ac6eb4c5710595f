//! Lowers the statement of an ad hoc query.
//!
//! The outermost SELECT gets a name for each column, and may use positions and aliases in GROUP BY.
//! Its ORDER BY, LIMIT and OFFSET stay beside the plan, to be applied to the results.

use std::collections::BTreeSet;

use sqlparser::tokenizer::Token;

use super::block::with_aliases;
use super::clauses::{Clauses, Cursor, Grouping, unsupported};
use super::condition::cut;
use super::group_keys::as_key;
use super::grouping::has_aggregate;
use super::limit::NO_POSITIONS;
use super::names::{self, SampledFields};
use super::over::ordered_terms;
use super::pushdown::{ScanBounds, scan_bounds};
use super::query::Lowering;
use super::script::Script;
use super::select::{self, Item, path_name};
use super::sets::OPERATORS;
use super::subquery::has_select;
use super::term::{self, Term, are_equal, laid_out, split};
use super::{Environment, Read, Refusal, advice_on_slashes, dialect, forms, lower, zone};
use crate::query::declaration::{Text, is_column_name};
use crate::types::declared::DeclaredType;
use crate::types::diagnostic::Diagnostic;

/// The most words of an expression that its column is named after.
const NAME_WORDS_MAX: usize = 3;

/// See the top of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdHocStatement {
    pub(in crate::parser) written: Text,
    /// The plan whose results are sorted and cut. It is `Some` once the statement is read.
    pub(in crate::parser) lowered: Option<Result<Read, Refusal>>,
    /// The statement to save as a job, which keeps ORDER BY with LIMIT as a top-N.
    pub job_sql: Text,
    /// The clauses that `job_sql` lacks.
    pub dropped: Option<&'static str>,
    /// The condition on the current time that the statement has lost, to become a job.
    pub dropped_filter: Option<String>,
    /// `None` is UTC.
    pub time_zone: Option<String>,
    /// The selected columns. `None` if they depend on the records.
    pub columns: Option<Vec<String>>,
    /// The columns that the plan has only for ORDER BY.
    pub hidden: Vec<String>,
    /// The columns that divide.
    quotients: Vec<String>,
    /// True if SELECT has a bound of its window.
    pub selects_window: bool,
    pub order: Vec<OrderKey>,
    pub limit: Option<usize>,
    pub offset: usize,
    pub bounds: ScanBounds,
    /// The topic that a script inserts into.
    pub target: Option<String>,
    pub is_script: bool,
    /// The topics without a schema whose fields decide what a name or a position means.
    pub topics_to_sample: BTreeSet<String>,
    environment: Environment,
}

#[derive(Clone, Debug)]
pub(crate) struct OrderKey {
    pub column: String,
    pub is_descending: bool,
    pub nulls_first: bool,
    /// A number in ORDER BY whose column only the plan shows.
    position: Option<Text>,
}

impl AdHocStatement {
    /// `file` names the statement in errors.
    pub fn read(
        sql: &str,
        file: &str,
        environment: &Environment,
    ) -> Result<AdHocStatement, Diagnostic> {
        let mut text = Text::at_top().with_text(sql.to_owned());
        text.find_parts(sql.chars());
        let read = AdHocStatement::resolved(&text, environment, &SampledFields::new());
        read.map_err(|refusal| diagnostic(refusal, &text, file))
    }

    /// Reads the statement again, now that the fields of its topics are known.
    pub fn with_fields(
        &self,
        fields: &SampledFields,
        file: &str,
    ) -> Result<AdHocStatement, Diagnostic> {
        let read = AdHocStatement::resolved(&self.written, &self.environment, fields);
        read.map_err(|refusal| diagnostic(refusal, &self.written, file))
    }

    /// The declared types of the columns. Any other quotient counts as a double, as it is rounded.
    pub fn column_types(&self) -> Vec<(String, DeclaredType)> {
        let scope = match &self.lowered {
            Some(Ok(Read::Nested(planned))) => planned.0.root.typed_scope(false),
            _ => Vec::new(),
        };
        let declared = scope
            .into_iter()
            .take(1)
            .flat_map(|input| input.schema.types);
        let rounded = self
            .quotients
            .iter()
            .map(|name| (name.clone(), DeclaredType::Double));
        declared.chain(rounded).collect()
    }

    fn resolved(
        text: &Text,
        environment: &Environment,
        fields: &SampledFields,
    ) -> Result<AdHocStatement, Refusal> {
        let lowering = &Lowering::ad_hoc(environment.is_bounded);
        let (terms, dropped_filter) = environment.apply(&dialect::respelled(&term::read(text)?))?;
        let terms = forms::prepared(terms, true)?;
        let script = Script::read(&terms, text)?;
        let qualified = names::qualified(&terms, &script, fields);
        let mut read = AdHocStatement::of(text, &qualified.terms, lowering)?;
        (read.environment, read.dropped_filter) = (environment.clone(), dropped_filter);
        read.topics_to_sample = qualified.topics;
        if let Some(Ok(Read::Nested(planned))) = &mut read.lowered {
            names::mark_absent(&mut planned.0.root, &qualified.absent);
        }
        if let Err(refusal) = read.resolve_positions(&script, fields) {
            read.lowered = Some(Err(refusal));
        }
        Ok(read)
    }

    /// The fields of a topic count in the order in which its records have them.
    fn resolve_positions(
        &mut self,
        script: &Script<'_>,
        fields: &SampledFields,
    ) -> Result<(), Refusal> {
        let (Some(Ok(lowered)), true) = (
            &self.lowered,
            self.order.iter().any(|it| it.position.is_some()),
        ) else {
            return Ok(());
        };
        let all = match lowered {
            Read::Nested(planned) => planned.0.root.star(None, &self.written),
            Read::Flat { .. } => None,
        };
        let mut names = all.filter(|all| all.rest.is_empty()).map(|all| {
            let names = all.columns.into_iter().map(|column| column.name);
            Vec::from_iter(names.filter(|name| !self.hidden.contains(name)))
        });
        if let (None, Some(topic)) = (&names, names::topic_of_star(script)) {
            names = fields.get(&topic).cloned();
            self.topics_to_sample.insert(topic);
        }
        for key in &mut self.order {
            let Some(number) = &key.position else {
                continue;
            };
            let refusal = || Refusal::at(number, NO_POSITIONS).suggest("name the column");
            let names = names.as_ref().ok_or_else(refusal)?;
            let at = number
                .text
                .parse::<usize>()
                .ok()
                .and_then(|it| it.checked_sub(1));
            let missing = || Refusal::at(number, format!("SELECT has no column {}", number.text));
            key.column
                .clone_from(at.and_then(|at| names.get(at)).ok_or_else(missing)?);
        }
        Ok(())
    }

    fn of(text: &Text, terms: &[Term], lowering: &Lowering) -> Result<AdHocStatement, Refusal> {
        let script = Script::read(terms, text)?;
        let mut targets = script.targets()?;
        if targets.len() > 1 {
            let refusal = Refusal::at(
                text,
                "a query has one result, but the script writes several",
            );
            return Err(refusal.suggest("keep one INSERT INTO, or end the script with SELECT"));
        }
        let mut read = AdHocStatement {
            written: text.clone(),
            target: targets.pop(),
            is_script: script.has_several_statements(),
            time_zone: terms.first().and_then(Term::zone).map(str::to_owned),
            ..AdHocStatement::default()
        };
        let Some(query) = script.select() else {
            read.lowered = Some(lower(&script, read.target.as_deref(), lowering));
            read.job_sql = laid_out(&zone::with_setting(terms));
            return Ok(read);
        };
        let end = cut(query, &["ORDER", "LIMIT", "OFFSET", "FETCH"]).map(|(body, ..)| body.len());
        let (body, tail) = query.split_at(end.unwrap_or(query.len()));
        let order_by = read.take_tail(tail)?;
        read.dropped = match (order_by, read.limit, read.offset) {
            (_, _, 1..) => Some("ORDER BY, LIMIT and OFFSET"),
            ([], Some(_), _) => Some("LIMIT"),
            ([_, ..], None, _) => Some("ORDER BY"),
            ([_, ..], ..) if cut(body, &OPERATORS).is_some() => Some("ORDER BY and LIMIT"),
            _ => None,
        };
        // ORDER BY may use the names that the columns get.
        let first = read.first_select(body, order_by, &spliced(terms, tail, &[]))?;
        let saved = first.as_ref().map_or(body.to_vec(), |it| it.saved(body));
        let top = if read.dropped.is_some() { &[] } else { tail };
        let saved = spliced(terms, query, &[&saved, top].concat());
        read.job_sql = laid_out(&zone::with_setting(&saved));
        let script = script.with_select(body, first.as_ref().map(FirstSelect::clauses));
        read.lowered = Some(lower(&script, None, lowering));
        Ok(read)
    }

    /// Reads LIMIT and OFFSET, and returns the terms of ORDER BY.
    fn take_tail<'t>(&mut self, tail: &'t [Term]) -> Result<&'t [Term], Refusal> {
        let count = |number: &Term, clause: &str| {
            let wrong = |_| number.refuse(format!("{clause} takes a whole number"));
            number.text().parse::<usize>().map_err(wrong)
        };
        let mut cursor = Cursor::new(tail);
        let order_by = cursor.optional_expressions("ORDER BY")?.unwrap_or_default();
        while let Some(next) = cursor.peek() {
            if cursor.take("OFFSET") {
                self.offset = count(cursor.next("a number")?, "OFFSET")?;
                _ = cursor.take("ROWS") || cursor.take("ROW");
            } else if let Some(number) = cursor.limit()?.filter(|_| self.limit.is_none()) {
                self.limit = Some(count(number, "LIMIT")?);
            } else {
                return Err(unsupported(next));
            }
        }
        Ok(order_by)
    }

    /// `None` for a query in parentheses. `all` is the text around the query too.
    fn first_select<'t>(
        &mut self,
        body: &'t [Term],
        order_by: &[Term],
        all: &[Term],
    ) -> Result<Option<FirstSelect<'t>>, Refusal> {
        let first = cut(body, &OPERATORS).map_or(body, |(first, ..)| first);
        let Some((with, ..)) = cut(first, &["SELECT"]) else {
            let select = Select {
                star: Some(0),
                ..Select::default()
            };
            self.read_order(order_by, &select, None)?;
            return Ok(None);
        };
        let clauses = Clauses::read(&first[with.len()..])?;
        let is_single = first.len() == body.len();
        if is_single && with.is_empty() && !self.is_script {
            self.bounds = scan_bounds(&clauses);
        }
        let select = Select::read(&clauses, all)?;
        let names = select.columns.iter().map(|(_, name)| name.clone());
        self.columns = select.star.is_none().then(|| names.collect());
        let quotients = select.columns.iter().filter(|it| divides(it.0.terms));
        self.quotients = quotients.map(|(_, name)| name.clone()).collect();
        self.selects_window = clauses
            .selected
            .iter()
            .any(|it| window_column(it).is_some());
        let mut hidden = Vec::new();
        let may_add = is_single && !clauses.is_distinct;
        self.read_order(order_by, &select, Some(&mut hidden).filter(|_| may_add))?;
        let by = clauses.grouping.as_ref().map_or(&[][..], |it| it.by);
        Ok(Some(FirstSelect {
            groups: select.groups(by)?,
            shown: select.terms.len(),
            columns: [select.terms, hidden].concat(),
            written: clauses,
        }))
    }

    /// `hidden` gets the keys that are not selected, if the query can take further columns.
    fn read_order(
        &mut self,
        order_by: &[Term],
        select: &Select<'_>,
        mut hidden: Option<&mut Vec<Term>>,
    ) -> Result<(), Refusal> {
        for (terms, key) in ordered_terms(order_by)? {
            let (first, name) = (&terms[0], Some(terms).filter(|it| it.len() == 1));
            let name = name.and_then(|terms| terms[0].name());
            let mut columns = select.columns.iter();
            let named = columns.clone().find(|(_, it)| name == Some(it));
            let position = select.position_from_star(terms).map(Term::place);
            let selected = match position {
                Some(_) => None,
                None => select.at_position(terms)?.or(named),
            };
            let selected = selected.or_else(|| columns.find(|(it, _)| are_equal(it.terms, terms)));
            let column = match (selected, &mut hidden, name) {
                _ if position.is_some() => String::new(),
                (Some((_, name)), ..) => name.clone(),
                (None, Some(hidden), _) => {
                    let name = format!("order_key_{}", self.hidden.len());
                    let items = Vec::from_iter(select.columns.iter().map(|(item, _)| *item));
                    hidden.push(first.sign(Token::Comma));
                    // The names in a subquery are its own.
                    let items = if has_select(terms) { &[] } else { &items[..] };
                    hidden.extend(with_aliases(terms, items)?);
                    hidden.extend(alias(first, &name));
                    self.hidden.push(name.clone());
                    name
                }
                (None, None, Some(name)) if self.columns.is_none() => name.to_owned(),
                (None, None, _) => {
                    let refusal = first.refuse("ORDER BY takes only selected columns here");
                    return Err(refusal.suggest("add it to SELECT"));
                }
            };
            self.order.push(OrderKey {
                column,
                is_descending: key.is_descending,
                nulls_first: key.nulls_first,
                position,
            });
        }
        Ok(())
    }
}

/// The SELECT that names the columns of a query.
struct FirstSelect<'t> {
    written: Clauses<'t>,
    /// The list after SELECT with an alias for each column, and then the hidden columns.
    columns: Vec<Term>,
    /// The number of terms before the hidden columns.
    shown: usize,
    /// See [`Select::groups`].
    groups: Vec<Term>,
}

impl FirstSelect<'_> {
    fn clauses(&self) -> Clauses<'_> {
        let grouping = self.written.grouping.clone();
        let by = &self.groups;
        Clauses {
            selected: &self.columns,
            grouping: grouping.map(|written| Grouping { by, ..written }),
            ..self.written.clone()
        }
    }

    /// The query as a job needs it, for the user to save.
    fn saved(&self, query: &[Term]) -> Vec<Term> {
        let selected = self.written.selected;
        let by = self.written.grouping.as_ref().map_or(&[][..], |it| it.by);
        let (head, rest) = query.split_at(position(query, selected));
        let rest = spliced(&rest[selected.len()..], by, &self.groups);
        [head, &self.columns[..self.shown], &rest].concat()
    }
}

/// The list after SELECT.
#[derive(Default)]
struct Select<'t> {
    /// All but `*`, with their names.
    columns: Vec<(Item<'t>, String)>,
    /// The number of columns before the first `*`.
    star: Option<usize>,
    /// The list with the new aliases.
    terms: Vec<Term>,
}

impl<'t> Select<'t> {
    fn read(clauses: &Clauses<'t>, all: &[Term]) -> Result<Select<'t>, Refusal> {
        let mut select = Select::default();
        for (position, terms) in split(clauses.selected).into_iter().enumerate() {
            if let Some(last) = select.terms.last() {
                select.terms.push(last.sign(Token::Comma).attached());
            }
            select.terms.extend_from_slice(terms);
            if terms.last().is_some_and(|last| last.token == Token::Mul) {
                select.star.get_or_insert(position);
                continue;
            }
            let item = select::item(terms, position, clauses.select)?;
            let mut name = item.any_name();
            if item.alias.is_none() && (item.has_generated_name() || select.has(&name)) {
                name = select.free_name(&item, all);
                select.terms.extend(alias(&terms[0], &name));
            }
            select.columns.push((item, name));
        }
        Ok(select)
    }

    fn has(&self, name: &str) -> bool {
        self.columns.iter().any(|(_, taken)| taken == name)
    }

    /// A name such as `sum_amount`. It hides no field or alias of the statement.
    fn free_name(&self, item: &Item<'_>, all: &[Term]) -> String {
        let first = item.terms.first().and_then(window_column);
        let bound = first.filter(|_| term::arguments(item.terms).is_some());
        let of_path = path_name(item.terms).filter(|name| is_column_name(name));
        let is_qualifier = |at: usize| {
            let (term, next) = (&item.terms[at], item.terms.get(at + 1));
            next.is_some_and(|dot| dot.token == Token::Period && dot.at() == term.at())
        };
        let words = item.terms.iter().enumerate();
        let words = words.filter(|(at, term)| !term.is("SELECT") && !is_qualifier(*at));
        let words = words.filter_map(|(_, term)| term.name());
        let words = words
            .filter(|word| is_column_name(word))
            .take(NAME_WORDS_MAX);
        let words = Vec::from_iter(words).join("_").to_lowercase();
        let name = bound.map(str::to_owned).or(of_path).unwrap_or(words);
        let name = if name.is_empty() {
            "column".to_owned()
        } else {
            name
        };
        let is_used = |name: &str| {
            all.iter().enumerate().any(|(at, term)| {
                let is_call = all.get(at + 1).is_some_and(|it| it.token == Token::LParen);
                term.name() == Some(name) && !is_call
            })
        };
        let numbered = (2..).map(|number| format!("{name}_{number}"));
        let mut names = std::iter::once(name.clone()).chain(numbered);
        let free = names.find(|name| !self.has(name) && !is_used(name));
        free.unwrap_or_default()
    }

    /// The number, if it is the position of `*` or a later one.
    fn position_from_star<'k>(&self, key: &'k [Term]) -> Option<&'k Term> {
        let [number] = key else {
            return None;
        };
        let is_number = matches!(number.token, Token::Number(..));
        (is_number && number.text().parse::<usize>().ok()? > self.star?).then_some(number)
    }

    /// The column that a number stands for. `None` for any other expression.
    fn at_position(&self, terms: &[Term]) -> Result<Option<&(Item<'t>, String)>, Refusal> {
        let [
            number @ Term {
                token: Token::Number(..),
                ..
            },
        ] = terms
        else {
            return Ok(None);
        };
        let at = number
            .text()
            .parse::<usize>()
            .ok()
            .and_then(|it| it.checked_sub(1));
        match at.and_then(|at| self.columns.get(at)) {
            _ if self.position_from_star(terms).is_some() => {
                let refusal = number.refuse("the columns of * have no positions");
                Err(refusal.suggest("name the column"))
            }
            None => Err(number.refuse(format!("SELECT has no column {}", number.text()))),
            found => Ok(found),
        }
    }

    /// GROUP BY with expressions in the place of positions and aliases.
    fn groups(&self, by: &[Term]) -> Result<Vec<Term>, Refusal> {
        let mut written: Vec<Term> = Vec::new();
        for group in split(by).into_iter().filter(|_| !by.is_empty()) {
            // A name that SELECT reads is a field.
            let is_alias = |name: &Term, item: &Item<'_>| {
                let mut read = self.columns.iter().flat_map(|(item, _)| item.terms);
                item.alias.is_some_and(|alias| alias.name() == name.name())
                    && !has_aggregate(item.terms)
                    && read.all(|term| term.name() != name.name())
            };
            let mut columns = self.columns.iter();
            let aliased = columns.find(|(item, _)| matches!(group, [it] if is_alias(it, item)));
            let column = self.at_position(group)?.or(aliased);
            let terms = column.map_or_else(|| group.to_vec(), |(item, _)| as_key(item.terms));
            written.extend(written.last().map(|it| it.sign(Token::Comma).attached()));
            written.extend(terms.first().map(Term::spaced));
            written.extend(terms.iter().skip(1).cloned());
        }
        Ok(written)
    }
}

fn diagnostic(refusal: Refusal, sql: &Text, file: &str) -> Diagnostic {
    Diagnostic {
        file: file.to_owned(),
        line: refusal.line,
        column: refusal.column,
        field: String::new(),
        reason: refusal.reason,
        suggestion: refusal.suggestion.or_else(|| advice_on_slashes(sql)),
    }
}

/// The column of a window that a word such as `window_end` or `TUMBLE_START` stands for.
pub(super) fn window_column(term: &Term) -> Option<&'static str> {
    let name = term.name()?.to_ascii_lowercase();
    match name.split_once('_')? {
        ("window" | "tumble" | "hop" | "session", "start") => Some("window_start"),
        ("window" | "tumble" | "hop" | "session", "end") => Some("window_end"),
        ("window" | "tumble" | "hop" | "session", "time" | "rowtime") => Some("window_time"),
        _ => None,
    }
}

fn divides(terms: &[Term]) -> bool {
    const AGGREGATES: [&str; 9] = [
        "AVG",
        "MEAN",
        "RATE",
        "STDDEV",
        "STDDEV_POP",
        "STDDEV_SAMP",
        "VARIANCE",
        "VAR_POP",
        "VAR_SAMP",
    ];
    terms
        .windows(2)
        .any(|pair| pair[0].token == Token::Div || pair[0].is_any(&AGGREGATES) && pair[1].opens())
}

fn alias(place: &Term, name: &str) -> [Term; 2] {
    [place.replaced("AS"), place.named(name)]
}

/// The index at which `part`, a slice of `whole`, begins. The end if it is empty.
fn position(whole: &[Term], part: &[Term]) -> usize {
    let is_first = |term: &Term| part.first().is_some_and(|first| std::ptr::eq(first, term));
    whole.iter().position(is_first).unwrap_or(whole.len())
}

/// `whole` with `new` in the place of its slice `part`.
fn spliced(whole: &[Term], part: &[Term], new: &[Term]) -> Vec<Term> {
    let (before, rest) = whole.split_at(position(whole, part));
    [before, new, &rest[part.len()..]].concat()
}
