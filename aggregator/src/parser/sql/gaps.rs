//! Gap filling, in the spelling of TimescaleDB: `time_bucket_gapfill` in GROUP BY, with `locf` and
//! `interpolate` around aggregates.
//!
//! In a query that ends, the SELECT is lowered with `time_bucket` and window functions in their
//! place, and a [`Fill`] is put above its aggregation. A job gets a tumbling window with
//! `empty: zero`, if that gives the same values.

use sqlparser::ast::Expr;
use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{Clauses, Cursor, Grouping};
use super::condition::{conjuncts, cut, is_operand, without_parentheses};
use super::dialect::respelled;
use super::interval::interval;
use super::over::INTERPOLATE;
use super::query::{Definition, Lowering, Target};
use super::select::call_end;
use super::subquery::has_select;
use super::term::{Term, are_equal, arguments, closing, normalised, scalar_of, split};
use crate::query::logical::{
    Fill, FillBound, FillSide, NamedScalar, Operator, Relation, Scalar, SortKey,
};

const GAPFILL: &str = "time_bucket_gapfill";
/// The functions that give a gap a value from its neighbours.
const FILLERS: [&str; 2] = ["locf", "interpolate"];
/// Stands for the groups and the bucket in the window of those, until both have their names.
const SERIES: &str = "$series";
const USAGE: &str = "write time_bucket_gapfill(INTERVAL '1' MINUTE, t) in GROUP BY, and then \
                     coalesce(x, 0), locf(x) or interpolate(x) around an aggregate";
const DAY_MS: i64 = 86_400_000;

/// A call of `time_bucket_gapfill(width, time[, zone][, start, finish])`.
struct Gapfill<'t> {
    terms: &'t [Term],
    width: &'t [Term],
    time: &'t [Term],
    zone: Option<&'t [Term]>,
    start: Option<&'t [Term]>,
    finish: Option<&'t [Term]>,
}

/// True if these terms, or those of a subquery in them, ask for gap filling.
pub(super) fn has_gapfill(terms: &[Term]) -> bool {
    (0..terms.len()).any(|at| terms[at].is(GAPFILL) && call_end(terms, at).is_some())
}

/// Names our spelling where a statement has that of ClickHouse, QuestDB or InfluxDB.
pub(super) fn refuse_other_spellings(terms: &[Term]) -> Result<(), Refusal> {
    let mut is_grouped = false;
    for (at, term) in terms.iter().enumerate() {
        let rest = Cursor::new(&terms[at..]);
        is_grouped |= term.is("BY");
        let is_mode = |mode: &Term| {
            mode.is_any(&["PREV", "PREVIOUS", "LINEAR", "NULL", "NONE"])
                || matches!(mode.token, Token::Number(..))
        };
        let words = match () {
            () if !term.is_any(&["SAMPLE", "WITH", "FILL"]) => continue,
            () if rest.is_at("SAMPLE BY") => "SAMPLE BY",
            () if !is_grouped || rest.is_at_any(&["WITH FILL AS", "WITH FILL ("]) => continue,
            () if rest.is_at("WITH FILL") => "WITH FILL",
            () if rest.is_at("FILL (") && terms.get(at + 2).is_some_and(is_mode) => "FILL",
            () => continue,
        };
        let refusal = term.refuse(format!("{words} is not supported"));
        return Err(refusal.suggest(USAGE));
    }
    Ok(())
}

impl Lowering {
    /// `None` if the SELECT fills no gaps.
    pub(super) fn with_gaps_filled(
        &mut self,
        clauses: &Clauses<'_>,
        known: &[Definition<'_>],
        target: Target<'_>,
    ) -> Result<Option<Relation>, Refusal> {
        let by = clauses.grouping.as_ref().map_or(&[][..], |it| it.by);
        let written = [calls(by, &[GAPFILL]), calls(clauses.selected, &[GAPFILL])].concat();
        let filler = calls(clauses.selected, &FILLERS).first().map(|it| &it[0]);
        let Some(first) = written.first() else {
            let reason = |name: &Term| format!("{} needs {GAPFILL}", name.text());
            return filler.map_or(Ok(None), |it| Err(it.refuse(reason(it)).suggest(USAGE)));
        };
        let (gapfill, name) = (Gapfill::read(first)?, &first[0]);
        self.require_level_32(&name.place(), GAPFILL)?;
        if let Some(other) = written.iter().find(|it| !are_equal(it, first)) {
            let refusal = other[0].refuse(format!("a SELECT has only one {GAPFILL}"));
            return Err(refusal.suggest("give all its calls the same arguments"));
        }
        let suffix = by.windows(2).last().filter(|it| it[0].is("WITH"));
        if let Some(sets) = calls(by, &["ROLLUP", "CUBE", "SETS"]).pop().or(suffix) {
            let refusal = sets[0].refuse(format!("{GAPFILL} cannot stand beside grouping sets"));
            return Err(refusal.suggest("write a UNION ALL of one SELECT for each set"));
        }
        if !self.is_bounded {
            self.check_in_job(clauses, &gapfill, filler)?;
        }
        let (of_groups, of_results) = gapfill.replacements(self.is_bounded);
        let by = rewritten(by, &of_groups)?;
        let rewrite =
            |terms: Option<&[Term]>| terms.map(|it| rewritten(it, &of_results)).transpose();
        let having = rewrite(clauses.grouping.as_ref().and_then(|it| it.having))?;
        let (qualify, order_by) = (rewrite(clauses.qualify)?, rewrite(clauses.order_by)?);
        let (selected, windows) = (
            rewritten(clauses.selected, &of_results)?,
            rewrite(clauses.windows)?,
        );
        let plain = Clauses {
            selected: &selected,
            grouping: clauses.grouping.clone().map(|grouping| Grouping {
                by: &by,
                having: having.as_deref(),
                ..grouping
            }),
            windows: windows.as_deref(),
            qualify: qualify.as_deref(),
            order_by: order_by.as_deref(),
            ..clauses.clone()
        };
        let takes_results = target.takes_results && !self.is_bounded;
        let mut relation = self.block(
            &plain,
            known,
            Target {
                takes_results,
                ..target
            },
        )?;
        if !self.is_bounded && !matches!(relation.operator, Operator::Aggregate(_)) {
            let remedy = "let a job end with this aggregation, and read its topic in another";
            self.require_bounded(&name.place(), "gap filling before further steps", remedy)?;
        }
        let places = Vec::from_iter(written.iter().map(|call| call[0].at()));
        if self.is_bounded && gapfill.insert(&mut relation, &places, clauses).is_none() {
            let reason = format!("{GAPFILL} must be a key of a GROUP BY without a window");
            return Err(name.refuse(reason).suggest(USAGE));
        }
        Ok(Some(relation))
    }

    /// Refuses what `empty: zero` would give other values for.
    fn check_in_job(
        &self,
        clauses: &Clauses<'_>,
        gapfill: &Gapfill<'_>,
        filler: Option<&Term>,
    ) -> Result<(), Refusal> {
        let name = &gapfill.terms[0];
        let refuse = |place: &Term, construct: &str, remedy: &str| {
            self.require_bounded(&place.place(), construct, remedy)
        };
        // A flat query has no place for the setting, so that attempt must fail.
        if self.is_flat || self.is_followed {
            let refusal = name.refuse("gaps are not filled with --follow");
            return Err(refusal.suggest("write time_bucket, or keep the query as a job"));
        }
        if let Some(filler) = filler {
            let remedy =
                "fill with coalesce(x, 0) or leave NULL, and apply it when you query the results";
            return refuse(filler, filler.text(), remedy);
        }
        if gapfill.start.or(gapfill.finish).is_some() {
            let remedy =
                "leave them out: a job fills from a group's first record until forget_after";
            return refuse(name, "gap filling with a start or a finish", remedy);
        }
        let is_plain = |ms: i64| ms > 0 && DAY_MS % ms == 0 && gapfill.zone.is_none();
        if !interval(&gapfill.window_size(), name).is_ok_and(is_plain) {
            let remedy = "write an INTERVAL that divides a day, or a YAML window with empty: zero";
            return refuse(name, "gap filling with this width or zone", remedy);
        }
        let grouping = clauses.grouping.as_ref();
        let keys = split(grouping.map_or(&[][..], |it| it.by));
        if !keys.iter().any(|key| are_equal(key, gapfill.terms)) {
            let refusal = name.refuse(format!("in a job, GROUP BY must have {GAPFILL} itself"));
            return Err(refusal.suggest("repeat the call there"));
        }
        let having = grouping.and_then(|it| it.having).unwrap_or_default();
        let terms = [clauses.selected, having].concat();
        let is_bare_sum = |at: &usize| {
            let is_at = |at: usize, words| Cursor::new(&terms[at..]).is_at(words);
            let is_zeroed = |end| *at >= 2 && is_at(at - 2, "COALESCE (") && is_at(end, ", 0 )");
            terms[*at].is("SUM") && call_end(&terms, *at).is_some_and(|end| !is_zeroed(end))
        };
        match (0..terms.len()).find(is_bare_sum) {
            Some(at) => refuse(
                &terms[at],
                "a SUM that is NULL in gaps",
                "a job fills sums with 0, so write coalesce(sum(x), 0)",
            ),
            None => Ok(()),
        }
    }
}

impl<'t> Gapfill<'t> {
    fn read(terms: &'t [Term]) -> Result<Gapfill<'t>, Refusal> {
        let mut given = split(arguments(terms).unwrap_or_default());
        let mut named = |wanted: &str| {
            let is_meant = |it: &&[Term]| matches!(it, [name, arrow, _, ..] if name.is(wanted) && arrow.text() == "=>");
            let argument: &'t [Term] = given.remove(given.iter().position(is_meant)?);
            argument.get(2..)
        };
        let (zone, start, finish) = (named("timezone"), named("start"), named("finish"));
        let (width, time, zone, start, finish) = match given[..] {
            [width, time] => (width, time, zone, start, finish),
            [width, time, zone] => (width, time, Some(zone), start, finish),
            [width, time, start, finish] => (width, time, zone, Some(start), Some(finish)),
            [width, time, zone, start, finish] => {
                (width, time, Some(zone), Some(start), Some(finish))
            }
            _ => {
                let reason =
                    format!("{GAPFILL} takes a width and a time, and then a start and a finish");
                return Err(terms[0].refuse(reason).suggest(USAGE));
            }
        };
        if !start.into_iter().chain(finish).all(is_constant) {
            let refusal = terms[0].refuse("the start and the finish must be constant times");
            return Err(refusal.suggest("write TIMESTAMP '2026-01-05 10:00:00' or now()"));
        }
        Ok(Gapfill {
            terms,
            width,
            time,
            zone,
            start,
            finish,
        })
    }

    /// The width as a window takes it: `'1 minute'` becomes an INTERVAL.
    fn window_size(&self) -> Vec<Term> {
        match self.width {
            [text] if text.string().is_some() => {
                respelled(&[text.replaced("INTERVAL"), text.clone()])
            }
            width => width.to_vec(),
        }
    }

    /// The calls that take this one's place in GROUP BY, and in the other clauses.
    fn replacements(&self, is_bounded: bool) -> (Replacement, Replacement) {
        let of_window = vec![self.time.to_vec(), self.window_size()];
        match is_bounded {
            true => (self.bucket_of(self.time), self.bucket_of(self.time)),
            false => (("TUMBLE", of_window.clone()), ("TUMBLE_START", of_window)),
        }
    }

    fn bucket_of(&self, time: &[Term]) -> Replacement {
        let given = [self.width, time].into_iter().chain(self.zone);
        ("time_bucket", given.map(<[Term]>::to_vec).collect())
    }

    /// Puts a [`Fill`] above the aggregation whose key is a call at one of `places`. Gives the
    /// functions above it their window, and returns that.
    fn insert(
        &self,
        relation: &mut Relation,
        places: &[(usize, usize)],
        clauses: &Clauses<'_>,
    ) -> Option<(Vec<NamedScalar>, Scalar)> {
        let (name, place) = (&self.terms[0], self.terms[0].place());
        let is_bucket = |key: &&NamedScalar| {
            let is_call = matches!(key.expression.tree(), Ok(Expr::Function(_)));
            is_call && places.contains(&(key.expression.line, key.expression.column))
        };
        if let Operator::Aggregate(aggregate) = &relation.operator
            && aggregate.window.is_none()
            && let Some(bucket) = aggregate.group_by.iter().find(is_bucket)
        {
            let groups = aggregate
                .group_by
                .iter()
                .filter(|it| it.name != bucket.name);
            let column = |name: &str| Scalar::column(&place, &[name]);
            let (function, given) = self.bucket_of(&[name.named(&bucket.name)]);
            let fill = Fill {
                groups: groups
                    .map(|it| NamedScalar::new(&it.name, column(&it.name)))
                    .collect(),
                bucket: bucket.name.clone(),
                bucket_of: scalar_of(&name.call(function, &given)),
                bounds: self.bounds(clauses),
            };
            let window = (fill.groups.clone(), column(&fill.bucket));
            *relation = relation.clone().then(Operator::Fill(fill), &place);
            return Some(window);
        }
        let mut inputs = relation.inputs.iter_mut();
        let (groups, bucket) = inputs.find_map(|it| self.insert(it, places, clauses))?;
        let series = Scalar::column(&place, &[SERIES]);
        if let Operator::Over(over) = &mut relation.operator
            && let Some([key]) = over.order_by.as_deref_mut()
            && key.expression.text == series.text
        {
            *key = SortKey::new(bucket.clone(), false);
            over.partition_by.clone_from(&groups);
        }
        Some((groups, bucket))
    }

    /// The start and the finish. Where the call has none, WHERE may compare the time with one.
    fn bounds(&self, clauses: &Clauses<'_>) -> Vec<FillBound> {
        let predicate = clauses.predicate.unwrap_or_default();
        let tables = Vec::from_iter(clauses.from.tables().flat_map(|it| it.names()));
        let written = [
            (FillSide::From, self.start),
            (FillSide::Before, self.finish),
        ];
        let written = written
            .into_iter()
            .filter_map(|(side, time)| Some((side, time?, true)));
        let compared = conjuncts(predicate)
            .into_iter()
            .flat_map(|it| self.compared(it, &tables));
        let compared = compared.filter(|(side, time)| {
            let own = if *side == FillSide::From {
                self.start
            } else {
                self.finish
            };
            own.is_none() && is_operand(time) && is_constant(time)
        });
        let all = written.chain(compared.map(|(side, time)| (side, time, false)));
        Vec::from_iter(all.map(|(side, time, is_written)| FillBound {
            side,
            time: bound_of(time),
            is_written,
        }))
    }

    /// The bounds that a condition puts on the time.
    fn compared<'c>(&self, condition: &'c [Term], tables: &[&str]) -> Vec<(FillSide, &'c [Term])> {
        let operators = ["<", "<=", ">", ">=", "BETWEEN"];
        let Some((left, operator, right)) = cut(without_parentheses(condition), &operators) else {
            return Vec::new();
        };
        // Either may lack the name of its table.
        let is_time = |terms: &[Term]| {
            let none: &[&str] = &[];
            let mut both = [(tables, none), (none, tables), (none, none)].into_iter();
            both.any(|(own, other)| {
                let own = normalised(without_parentheses(terms), own);
                are_equal(&own, &normalised(self.time, other))
            })
        };
        match (is_time(left), operator.text(), is_time(right)) {
            (true, ">" | ">=", _) => vec![(FillSide::From, right)],
            (true, "<", _) => vec![(FillSide::Before, right)],
            (true, "<=", _) => vec![(FillSide::Through, right)],
            (true, ..) => cut(right, &["AND"]).map_or(Vec::new(), |(from, _, to)| {
                vec![(FillSide::From, from), (FillSide::Through, to)]
            }),
            (_, "<" | "<=", true) => vec![(FillSide::From, left)],
            (_, ">", true) => vec![(FillSide::Before, left)],
            (_, ">=", true) => vec![(FillSide::Through, left)],
            _ => Vec::new(),
        }
    }
}

/// A function and its arguments.
type Replacement = (&'static str, Vec<Vec<Term>>);

/// A bound as an expression. A text is cast, so that it is read in the query's time zone.
fn bound_of(time: &[Term]) -> Scalar {
    match without_parentheses(time) {
        [text] if text.string().is_some() && text.zone().is_some() => {
            let cast = vec![
                text.clone(),
                text.replaced("AS"),
                text.replaced("TIMESTAMP"),
            ];
            scalar_of(&text.call("CAST", &[cast]))
        }
        _ => scalar_of(time),
    }
}

fn is_constant(terms: &[Term]) -> bool {
    !terms.is_empty() && !has_select(terms) && scalar_of(terms).columns().is_empty()
}

/// The position after the subquery that begins here.
fn subquery_end(terms: &[Term], at: usize) -> Option<usize> {
    let is_subquery = Cursor::new(&terms[at..]).is_at_any(&["( SELECT", "( WITH"]);
    is_subquery
        .then(|| closing(terms, at))?
        .map(|close| close + 1)
}

/// The calls of these functions outside of subqueries.
fn calls<'t>(terms: &'t [Term], names: &[&str]) -> Vec<&'t [Term]> {
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(term) = terms.get(at) {
        if term.is_any(names) {
            found.extend(call_end(terms, at).map(|end| &terms[at..end]));
        }
        at = (term.opens().then(|| subquery_end(terms, at)).flatten()).unwrap_or(at + 1);
    }
    found
}

/// Replaces the calls of gap filling. `locf(x)` becomes
/// `LAST_VALUE(CASE WHEN COUNT(*) > 0 THEN x END) OVER (…)`, since a count is not NULL in a gap.
fn rewritten(terms: &[Term], (function, given): &Replacement) -> Result<Vec<Term>, Refusal> {
    let (mut written, mut at) = (Vec::new(), 0);
    while let Some(term) = terms.get(at) {
        let is_own = term.is(GAPFILL) || term.is_any(&FILLERS);
        let Some(end) = is_own.then(|| call_end(terms, at)).flatten() else {
            let end = subquery_end(terms, at).unwrap_or(at + 1);
            written.extend_from_slice(&terms[at..end]);
            at = end;
            continue;
        };
        let value = arguments(&terms[at..end]).unwrap_or_default();
        at = end;
        if term.is(GAPFILL) {
            written.extend(term.call(function, given));
            continue;
        }
        if value.is_empty() || split(value).len() > 1 {
            let reason = format!("{} takes one aggregate, as in locf(avg(x))", term.text());
            return Err(term.refuse(reason));
        }
        let words = |text: &str| Vec::from_iter(text.split(' ').map(|it| term.replaced(it)));
        let known = [
            words("CASE WHEN"),
            term.call("COUNT", &[vec![term.sign(Token::Mul)]]),
            vec![
                term.sign(Token::Gt),
                term.sign(Token::Number("0".to_owned(), false)),
            ],
            words("THEN"),
            value.iter().take(1).map(Term::spaced).collect(),
            value[1..].to_vec(),
            words("END"),
        ];
        let name = if term.is("locf") {
            "LAST_VALUE"
        } else {
            INTERPOLATE
        };
        written.extend(term.call(name, &[known.concat()]));
        written.extend(term.call(
            "OVER",
            &[[words("ORDER BY"), vec![term.named(SERIES)]].concat()],
        ));
    }
    Ok(written)
}
