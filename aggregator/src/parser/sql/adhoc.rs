//! Lowers the statement of an ad hoc query.
//!
//! The outermost SELECT gets a name for each column, and may use positions and aliases in GROUP BY.
//! Its ORDER BY, LIMIT and OFFSET stay beside the plan, to be applied to the results.

use sqlparser::tokenizer::Token;

use super::block::with_aliases;
use super::clauses::{Clauses, Cursor, Grouping, unsupported};
use super::condition::cut;
use super::grouping::has_aggregate;
use super::over::ordered_terms;
use super::pushdown::{ScanBounds, scan_bounds};
use super::script::Script;
use super::select::{self, Item, path_name};
use super::sets::OPERATORS;
use super::term::{self, Term, are_equal, laid_out, split};
use super::{Read, Refusal, lower};
use crate::query::declaration::{Text, is_column_name};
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
    /// The selected columns. `None` if they depend on the records.
    pub columns: Option<Vec<String>>,
    /// The columns that the plan has only for ORDER BY.
    pub hidden: Vec<String>,
    /// True if SELECT has a bound of its window.
    pub selects_window: bool,
    pub order: Vec<OrderKey>,
    pub limit: Option<usize>,
    pub offset: usize,
    pub bounds: ScanBounds,
    /// The topic that a script inserts into.
    pub target: Option<String>,
    pub is_script: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct OrderKey {
    pub column: String,
    pub is_descending: bool,
    pub nulls_first: bool,
}

impl AdHocStatement {
    /// `file` names the statement in errors.
    pub fn read(sql: &str, file: &str) -> Result<AdHocStatement, Diagnostic> {
        let mut text = Text::at_top().with_text(sql.to_owned());
        text.find_parts(sql.chars());
        AdHocStatement::of(&text).map_err(|refusal| Diagnostic {
            file: file.to_owned(),
            line: refusal.line,
            column: refusal.column,
            field: String::new(),
            reason: refusal.reason,
            suggestion: refusal.suggestion,
        })
    }

    fn of(text: &Text) -> Result<AdHocStatement, Refusal> {
        let terms = term::read(text)?;
        let script = Script::read(&terms, text)?;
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
            ..AdHocStatement::default()
        };
        let Some(query) = script.select() else {
            read.lowered = Some(lower(&script, read.target.as_deref(), false));
            read.job_sql = laid_out(&terms);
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
        let first = read.first_select(body, order_by, &spliced(&terms, tail, &[]))?;
        let saved = first.as_ref().map_or(body.to_vec(), |it| it.saved(body));
        let top = if read.dropped.is_some() { &[] } else { tail };
        read.job_sql = laid_out(&spliced(&terms, query, &[&saved, top].concat()));
        let script = script.with_select(body, first.as_ref().map(FirstSelect::clauses));
        read.lowered = Some(lower(&script, None, false));
        Ok(read)
    }

    /// Reads LIMIT and OFFSET, and returns the terms of ORDER BY.
    fn take_tail<'t>(&mut self, tail: &'t [Term]) -> Result<&'t [Term], Refusal> {
        let count = |number: &Term, clause: &str| {
            let wrong = |_| number.refuse(format!("{clause} takes a whole number"));
            number.text().parse::<usize>().map_err(wrong)
        };
        let mut cursor = Cursor::new(tail);
        let order_by = cursor.optional("ORDER BY")?.unwrap_or_default();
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
            self.read_order(order_by, &Select::default(), None)?;
            return Ok(None);
        };
        let clauses = Clauses::read(&first[with.len()..])?;
        let is_single = first.len() == body.len();
        if is_single && with.is_empty() && !self.is_script {
            self.bounds = scan_bounds(&clauses);
        }
        let select = Select::read(&clauses, all)?;
        let names = select.columns.iter().map(|(_, name)| name.clone());
        self.columns = (!select.has_star).then(|| names.collect());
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
            let selected = select.at_position(terms)?.or(named);
            let selected = selected.or_else(|| columns.find(|(it, _)| are_equal(it.terms, terms)));
            let column = match (selected, &mut hidden, name) {
                (Some((_, name)), ..) => name.clone(),
                (None, Some(hidden), _) => {
                    let name = format!("order_key_{}", self.hidden.len());
                    let items = Vec::from_iter(select.columns.iter().map(|(item, _)| *item));
                    hidden.push(first.sign(Token::Comma));
                    hidden.extend(with_aliases(terms, &items)?);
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
    has_star: bool,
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
                select.has_star = true;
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
        let words = item.terms.iter().filter_map(Term::name);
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
            _ if self.has_star => {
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
            let terms = column.map_or(group, |(item, _)| item.terms);
            written.extend(written.last().map(|it| it.sign(Token::Comma).attached()));
            written.extend(terms.first().map(Term::spaced));
            written.extend(terms.iter().skip(1).cloned());
        }
        Ok(written)
    }
}

/// The column of a window that a word such as `window_end` or `TUMBLE_START` stands for.
fn window_column(term: &Term) -> Option<&'static str> {
    let name = term.name()?.to_ascii_lowercase();
    match name.split_once('_')? {
        ("window" | "tumble" | "hop" | "session", "start") => Some("window_start"),
        ("window" | "tumble" | "hop" | "session", "end") => Some("window_end"),
        ("window" | "tumble" | "hop" | "session", "time" | "rowtime") => Some("window_time"),
        _ => None,
    }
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
