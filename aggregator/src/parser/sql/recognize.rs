//! Turns MATCH_RECOGNIZE into a strict pattern and its columns.

use super::clauses::{Cursor, unsupported};
use super::from::{Recognize, Table};
use super::interval::interval;
use super::select::{self, is_path};
use super::term::{Term, normalised, paths, qualified, scalar_of, split, text_of};
use super::{REACH_MS_MAX, Refusal};
use crate::query::declaration::{
    AfterMatch, PARTIAL_MATCHES_MAX, Pattern, Quantifier, STEPS_MAX, Step,
};
use crate::query::logical::{Match, NamedScalar, Scalar};

/// The words that end a list of expressions.
const PARTS: [&str; 7] = [
    "ORDER BY",
    "MEASURES",
    "ONE ROW",
    "ALL ROWS",
    "AFTER MATCH",
    "PATTERN (",
    "DEFINE",
];

/// The pattern with the columns of PARTITION BY and MEASURES, and its time column.
pub(super) fn pattern(
    recognize: &Recognize<'_>,
    table: &Table<'_>,
) -> Result<(Match, Vec<Term>), Refusal> {
    if let Some(function) = &table.function {
        let refusal = function
            .window
            .name
            .refuse("MATCH_RECOGNIZE cannot read windows");
        return Err(refusal.suggest("name the topic, and bound the time with WITHIN"));
    }
    let Recognize { word, inner, .. } = recognize;
    let mut cursor = Cursor::new(inner);
    let mut list = |name| {
        cursor
            .take(name)
            .then(|| cursor.until(name, &PARTS))
            .transpose()
    };
    let (by, order, measures) = (list("PARTITION BY")?, list("ORDER BY")?, list("MEASURES")?);
    let order =
        order.ok_or_else(|| word.refuse("MATCH_RECOGNIZE needs ORDER BY with the time column"))?;
    if let Some(all) = cursor.peek().filter(|term| term.is("ALL")) {
        return Err(all
            .refuse("ALL ROWS PER MATCH is not supported")
            .suggest("ARRAY_AGG(B.price, 100) lists the values of a match"));
    }
    cursor.take("ONE ROW PER MATCH");
    let after_match = after_match(&mut cursor)?;
    let place = cursor.expect("PATTERN")?;
    let mut sequence = sequence(cursor.parenthesised()?)?;
    let within_ms = within(&mut cursor)?;

    let variables: Vec<String> = sequence.iter().map(|step| step.name.clone()).collect();
    let mut tables = table.names().to_vec();
    tables.retain(|table| variables.iter().all(|variable| variable != table));
    let over_records = |terms: &[Term]| normalised(terms, &table.names());
    let over_match = |terms: &[Term]| {
        let mut terms = qualified(&normalised(terms, &tables));
        // A variable stands in the place of the table, so `A.t.x` begins with the field `t`.
        let is_variable = |term: &&mut Term| variables.iter().any(|it| term.name() == Some(it));
        terms
            .iter_mut()
            .filter(is_variable)
            .for_each(Term::set_field);
        check_case(&terms, &variables).map(|()| terms)
    };
    if cursor.take("DEFINE") {
        define(
            &over_match(cursor.until("DEFINE", &PARTS)?)?,
            &mut sequence,
            word,
        )?;
    }
    if let Some(term) = cursor.peek() {
        return Err(unsupported(term));
    }
    let by = by.map_or(Ok(Vec::new()), |by| select::plain(&over_records(by)))?;
    let measures = measures.map_or(Ok(Vec::new()), |terms| select::plain(&over_match(terms)?))?;
    let columns = [by.clone(), measures].concat();
    if columns.is_empty() {
        return Err(word
            .refuse("the matches have no columns")
            .suggest("add MEASURES"));
    }
    let pattern = Pattern {
        place: place.place(),
        by: NamedScalar::to_columns(&by),
        sequence,
        within_ms,
        is_strict: true,
        after_match,
        partial_matches_max: PARTIAL_MATCHES_MAX,
    };
    let time = ordered_by(&over_records(order), word)?.to_vec();
    Ok((Match { pattern, columns }, time))
}

/// The time column in ORDER BY.
fn ordered_by<'t>(terms: &'t [Term], word: &Term) -> Result<&'t [Term], Refusal> {
    let time = match terms {
        [time @ .., last] if last.is("ASC") => time,
        time => time,
    };
    if is_path(time) {
        return Ok(time);
    }
    let refusal = terms
        .first()
        .unwrap_or(word)
        .refuse("ORDER BY takes only the time column, ascending");
    Err(refusal.suggest("events of one time are taken in the order of partitions and offsets"))
}

fn after_match(cursor: &mut Cursor<'_>) -> Result<AfterMatch<String>, Refusal> {
    // Flink's default is not that of the standard, which is PAST LAST ROW.
    if !cursor.take("AFTER MATCH SKIP") || cursor.take("TO NEXT ROW") {
        return Ok(AfterMatch::ToNext);
    }
    if cursor.take("PAST LAST ROW") {
        return Ok(AfterMatch::PastLast);
    }
    let to = cursor.expect("TO")?;
    let is_first = !cursor.take("LAST") && cursor.take("FIRST");
    let name = cursor
        .peek()
        .filter(|term| !term.is("PATTERN"))
        .and_then(Term::name);
    let name = name.ok_or_else(|| to.refuse("SKIP TO names no variable"))?;
    cursor.at += 1;
    Ok(match is_first {
        true => AfterMatch::ToFirst(name.to_owned()),
        false => AfterMatch::ToLast(name.to_owned()),
    })
}

/// The variables of PATTERN. Each takes any event until DEFINE gives it a condition.
fn sequence(terms: &[Term]) -> Result<Vec<Step>, Refusal> {
    let mut steps = Vec::new();
    for written in terms.chunk_by(|_, next| next.name().is_none()) {
        let [variable, signs @ ..] = written else {
            continue;
        };
        let Some((name, quantifier)) = variable.name().zip(Quantifier::parse(&text_of(signs).text))
        else {
            let reason = format!("'{}' is not supported in PATTERN", text_of(written).text);
            return Err(variable.refuse(reason).suggest(
                "write a row of A, A?, A*, A+, A{3}, A{3,}, A{3,5} or A+?; as in Flink, there are \
                 no groups, alternatives, anchors or PERMUTE",
            ));
        };
        if steps.len() == STEPS_MAX {
            return Err(variable.refuse(format!("PATTERN has more than {STEPS_MAX} variables")));
        }
        steps.push(Step {
            name: name.to_owned(),
            condition: Scalar::truth(&variable.place()).to_text(),
            quantifier: Some(quantifier),
        });
    }
    Ok(steps)
}

fn within(cursor: &mut Cursor<'_>) -> Result<Option<i64>, Refusal> {
    if !cursor.is_at("WITHIN") {
        return Ok(None);
    }
    let word = cursor.expect("WITHIN")?;
    match interval(cursor.until("WITHIN", &["DEFINE", "SUBSET"])?, word)? {
        within_ms @ 1..=REACH_MS_MAX => Ok(Some(within_ms)),
        _ => Err(word.refuse("WITHIN must be greater than 0, and at most 100 years")),
    }
}

fn define(terms: &[Term], sequence: &mut [Step], word: &Term) -> Result<(), Refusal> {
    let mut defined = Vec::new();
    for definition in split(terms) {
        let (variable, condition) = match definition {
            [variable, word, condition @ ..] if word.is("AS") && !condition.is_empty() => {
                (variable, condition)
            }
            _ => {
                return Err(definition
                    .first()
                    .unwrap_or(word)
                    .refuse("each part of DEFINE is written A AS <condition>"));
            }
        };
        let name = variable.name().unwrap_or(variable.text());
        let Some(step) = sequence.iter_mut().find(|step| step.name == name) else {
            return Err(variable.refuse(format!("PATTERN has no variable '{name}'")));
        };
        if defined.contains(&name) {
            return Err(variable.refuse(format!("'{name}' is defined twice")));
        }
        defined.push(name);
        step.condition = scalar_of(condition).to_text();
    }
    Ok(())
}

/// Refuses `a.price` for `A.price`. As a field it would be NULL, and nobody would notice.
fn check_case(terms: &[Term], variables: &[String]) -> Result<(), Refusal> {
    for path in paths(terms) {
        if let [first, _, ..] = path
            && let Some(name) = first.name()
            && variables.iter().all(|variable| variable != name)
            && let Some(meant) = variables
                .iter()
                .find(|variable| variable.eq_ignore_ascii_case(name))
        {
            return Err(first
                .refuse(format!("PATTERN has no variable '{name}'"))
                .suggest(format!("did you mean '{meant}'?")));
        }
    }
    Ok(())
}
