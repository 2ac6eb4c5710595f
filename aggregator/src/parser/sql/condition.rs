//! Takes the condition of a join apart, to find the bounds on time in it.

use sqlparser::tokenizer::Token;

use super::interval::interval;
use super::select::is_path;
use super::term::{Term, are_equal, closing};
use super::{REACH_MS_MAX, Refusal};

/// The parts of a condition that AND connects. The clause's reader has bounded the nesting.
pub(super) fn conjuncts(terms: &[Term]) -> Vec<&[Term]> {
    let inner = without_parentheses(terms);
    let mut parts = Vec::new();
    let (mut start, mut is_between) = (0, false);
    for (at, term) in outermost(inner) {
        if term.is("OR") {
            return vec![terms];
        } else if term.is("BETWEEN") {
            is_between = true;
        } else if term.is("AND") && !std::mem::take(&mut is_between) {
            parts.push(&inner[start..at]);
            start = at + 1;
        }
    }
    parts.push(&inner[start..]);
    match parts.as_slice() {
        _ if terms.is_empty() => Vec::new(),
        // The compiler will say what is missing.
        _ if parts.iter().any(|part| part.is_empty()) => vec![terms],
        [_] => parts,
        _ => parts.into_iter().flat_map(conjuncts).collect(),
    }
}

/// The parts of a condition that OR connects.
pub(super) fn disjuncts(terms: &[Term]) -> Vec<&[Term]> {
    let (mut rest, mut parts) = (without_parentheses(terms), Vec::new());
    while let Some((part, _, after)) = cut(rest, &["OR"]) {
        parts.push(part);
        rest = after;
    }
    parts.push(rest);
    parts
}

/// Connects conditions with AND.
pub(super) fn conjunction(parts: &[&[Term]]) -> Vec<Term> {
    let mut terms = Vec::new();
    for part in parts {
        let [first, rest @ ..] = part else { continue };
        let is_loose = parts.len() > 1 && outermost(part).any(|(_, term)| term.is("OR"));
        if !terms.is_empty() {
            terms.push(first.replaced("AND"));
        }
        terms.extend(is_loose.then(|| first.sign(Token::LParen)));
        terms.push(first.spaced());
        terms.extend_from_slice(rest);
        terms.extend(is_loose.then(|| first.sign(Token::RParen)));
    }
    terms
}

pub(super) fn without_parentheses(mut terms: &[Term]) -> &[Term] {
    while let [open, inner @ .., _] = terms
        && open.token == Token::LParen
        && closing(terms, 0) == Some(terms.len() - 1)
    {
        terms = inner;
    }
    terms
}

/// The terms outside of brackets and CASE that follow no dot, with their positions.
fn outermost(terms: &[Term]) -> impl Iterator<Item = (usize, &Term)> {
    let (mut depth, mut follows_dot) = (0_usize, false);
    terms.iter().enumerate().filter(move |(_, term)| {
        if std::mem::replace(&mut follows_dot, term.token == Token::Period) {
            return false;
        }
        if term.opens() || term.is("CASE") {
            depth += 1;
        } else if term.closes() || term.is("END") {
            depth = depth.saturating_sub(1);
        }
        depth == 0
    })
}

/// The bounds that a join's condition puts on the time of the right side.
pub(super) struct TimeRange<'t> {
    pub(super) left: &'t [Term],
    pub(super) right: &'t [Term],
    pub(super) before_ms: i64,
    pub(super) after_ms: i64,
    /// The rest of the condition.
    pub(super) rest: Vec<Term>,
}

/// `None` unless the parts have a lower and an upper bound.
pub(super) fn time_range<'t>(
    parts: &[&'t [Term]],
    is_right: impl Fn(&[Term]) -> bool,
) -> Result<Option<TimeRange<'t>>, Refusal> {
    let all: Vec<Vec<Bound<'_>>> = parts
        .iter()
        .map(|part| bounds(part))
        .collect::<Result<_, _>>()?;
    // Topics have no schemas, so only an INTERVAL shows which columns are the times.
    let mut timed = all.iter().flatten().filter(|bound| bound.has_interval);
    let (left, right) = match timed.find(|bound| is_right(bound.low) != is_right(bound.high)) {
        None => return Ok(None),
        Some(bound) if is_right(bound.high) => (bound.low, bound.high),
        Some(bound) => (bound.high, bound.low),
    };
    let is =
        |bound: &Bound<'_>, low, high| are_equal(bound.low, low) && are_equal(bound.high, high);
    let slack_ms = |low, high| {
        let own = all.iter().flatten().filter(|bound| is(bound, low, high));
        own.map(|bound| -bound.gap_ms).min()
    };
    let mut rest: Vec<&[Term]> = Vec::new();
    for (part, bounds) in parts.iter().zip(&all) {
        let others = bounds
            .iter()
            .filter(|bound| !is(bound, left, right) && !is(bound, right, left));
        match others.clone().count() == bounds.len() {
            true => rest.push(part),
            false => rest.extend(others.map(|bound| bound.terms.as_slice())),
        }
    }
    let slacks = slack_ms(left, right).zip(slack_ms(right, left));
    Ok(slacks.map(|(before_ms, after_ms)| TimeRange {
        left,
        right,
        before_ms,
        after_ms,
        rest: conjunction(&rest),
    }))
}

/// Says that `low + gap_ms <= high`, if the two columns are times.
struct Bound<'t> {
    low: &'t [Term],
    high: &'t [Term],
    gap_ms: i64,
    /// True if an INTERVAL shows that they are.
    has_interval: bool,
    /// The same as a condition of its own.
    terms: Vec<Term>,
}

/// Reads a comparison of columns, which intervals may shift. Empty for any other condition.
fn bounds(terms: &[Term]) -> Result<Vec<Bound<'_>>, Refusal> {
    let Some((left, operator, right)) = cut(terms, &["<", "<=", ">", ">=", "=", "BETWEEN"]) else {
        return Ok(Vec::new());
    };
    let pairs = match (&operator.token, cut(right, &["AND"])) {
        (Token::Lt | Token::LtEq, _) => vec![(left, right)],
        (Token::Gt | Token::GtEq, _) => vec![(right, left)],
        (Token::Eq, _) => vec![(left, right), (right, left)],
        (_, Some((low, _, high))) => vec![(low, left), (left, high)],
        _ => Vec::new(),
    };
    let is_strict = matches!(operator.token, Token::Lt | Token::Gt);
    let sign = [operator.sign(if is_strict { Token::Lt } else { Token::LtEq })];
    let mut bounds = Vec::new();
    for (lower, higher) in pairs {
        let Some(((low, low_ms), (high, high_ms))) = shifted(lower)?.zip(shifted(higher)?) else {
            return Ok(Vec::new());
        };
        bounds.push(Bound {
            low,
            high,
            gap_ms: low_ms.unwrap_or(0) - high_ms.unwrap_or(0) + i64::from(is_strict),
            has_interval: low_ms.or(high_ms).is_some(),
            terms: [lower, &sign, higher].concat(),
        });
    }
    Ok(bounds)
}

/// Cuts an expression at the first of these operators that is in no brackets.
pub(super) fn cut<'t>(
    terms: &'t [Term],
    operators: &[&str],
) -> Option<(&'t [Term], &'t Term, &'t [Term])> {
    let is_operator = |term: &Term| {
        operators
            .iter()
            .any(|operator| term.text().eq_ignore_ascii_case(operator))
    };
    let (at, operator) = outermost(terms).find(|(_, term)| is_operator(term))?;
    Some((&terms[..at], operator, &terms[at + 1..]))
}

/// True if a comparison with these terms on one side compares all of them.
pub(super) fn is_operand(terms: &[Term]) -> bool {
    const LOOSER: [&str; 16] = [
        "OR", "AND", "NOT", "IS", "IN", "BETWEEN", "LIKE", "ILIKE", "SIMILAR", "=", "<>", "!=",
        "<", "<=", ">", ">=",
    ];
    !terms.is_empty() && cut(terms, &LOOSER).is_none()
}

/// A column, and the milliseconds that an interval adds to it.
type Shifted<'t> = (&'t [Term], Option<i64>);

/// Reads `o.time` or `o.time - INTERVAL '4' HOUR`.
fn shifted(terms: &[Term]) -> Result<Option<Shifted<'_>>, Refusal> {
    let terms = without_parentheses(terms);
    let Some((column, sign, shift)) = cut(terms, &["+", "-"]) else {
        return Ok(is_path(terms).then_some((terms, None)));
    };
    let is_interval = shift.first().is_some_and(|term| term.is("INTERVAL"));
    if !is_path(column) || !is_interval || cut(shift, &["OR"]).is_some() {
        return Ok(None);
    }
    let shift_ms = interval(shift, sign)?;
    if shift_ms.abs() > REACH_MS_MAX {
        return Err(sign.refuse("the interval is longer than 100 years"));
    }
    let is_added = sign.token == Token::Plus;
    Ok(Some((
        column,
        Some(if is_added { shift_ms } else { -shift_ms }),
    )))
}
