//! Parses MATCH_RECOGNIZE.

use std::collections::BTreeMap;

use super::build::Word;
use super::cursor::{Cursor, unsupported};
use super::expr::Expr;
use super::interval::{REACH_MS_MAX, interval};
use super::table_nodes::Recognize;
use super::token::{Token, split, text_of};
use super::tree::{Item, Selected, Table};
use super::{Parser, Refusal};
use crate::declaration::{AfterMatch, PARTIAL_MATCHES_MAX, Pattern, Quantifier, STEPS_MAX, Step};
use crate::logical::Scalar;

/// The keywords that begin a clause of MATCH_RECOGNIZE, and so end a list of expressions.
const PARTS: [&str; 7] = [
    "ORDER BY",
    "MEASURES",
    "ONE ROW",
    "ALL ROWS",
    "AFTER MATCH",
    "PATTERN (",
    "DEFINE",
];

impl Parser {
    pub fn recognize(
        &mut self,
        outer: &mut Cursor<'_>,
        table: &Table,
    ) -> Result<Box<Recognize>, Refusal> {
        if let Some(function) = table.windows() {
            let refusal = function
                .window
                .name
                .refuse("MATCH_RECOGNIZE cannot read windows");
            return Err(refusal.suggest("name the topic, and bound the time with WITHIN"));
        }
        let word = outer.expect("MATCH_RECOGNIZE")?;
        let mut cursor = Cursor::new(outer.parenthesised()?);
        let mut list = |name| {
            cursor
                .take(name)
                .then(|| cursor.until(name, &PARTS))
                .transpose()
        };
        let (by, order, measures) = (list("PARTITION BY")?, list("ORDER BY")?, list("MEASURES")?);
        let order = order
            .ok_or_else(|| word.refuse("MATCH_RECOGNIZE needs ORDER BY with the time column"))?;
        if let Some(all) = cursor.peek().filter(|token| token.is("ALL")) {
            return Err(all
                .refuse("ALL ROWS PER MATCH is not supported")
                .suggest("ARRAY_AGG(B.price, 100) lists the values of a match"));
        }
        cursor.take("ONE ROW PER MATCH");
        let pattern = Pattern {
            after_match: after_match(&mut cursor)?,
            place: cursor.expect("PATTERN")?.place(),
            by: Vec::new(),
            sequence: sequence(cursor.parenthesised()?)?,
            within_ms: within(&mut cursor)?,
            is_strict: true,
            partial_matches_max: PARTIAL_MATCHES_MAX,
        };
        let conditions = match cursor.take("DEFINE") {
            true => self.define(cursor.until("DEFINE", &PARTS)?, &pattern.sequence, word)?,
            false => BTreeMap::new(),
        };
        if let Some(token) = cursor.peek() {
            return Err(unsupported(token));
        }
        if by.or(measures).is_none() {
            return Err(word
                .refuse("the matches have no columns")
                .suggest("add MEASURES"));
        }
        Ok(Box::new(Recognize {
            word: Word::of(word),
            pattern,
            partition_by: self.columns(by)?,
            measures: self.columns(measures)?,
            time: self.ordered_by(order, word)?,
            conditions,
            alias: outer.alias()?,
        }))
    }

    fn columns(&mut self, tokens: Option<&[Token]>) -> Result<Vec<Item>, Refusal> {
        let all = tokens.map(|it| self.selected(it, &it[0])).transpose()?;
        let item = |selected| match selected {
            Selected::All(star) => Err(star
                .word
                .refuse("* is not allowed here; help: name the columns")),
            Selected::One(item) => Ok(item),
        };
        all.into_iter().flatten().map(item).collect()
    }

    /// Parses the ORDER BY of MATCH_RECOGNIZE, which must be one time column, ascending.
    fn ordered_by(&mut self, tokens: &[Token], word: &Token) -> Result<Expr, Refusal> {
        let time = match tokens {
            [time @ .., last] if last.is("ASC") => self.expression(time, word)?,
            time => self.expression(time, word)?,
        };
        if time.is_path() {
            return Ok(time);
        }
        let refusal = time.refuse("ORDER BY takes only the time column, ascending");
        Err(refusal.suggest("events of one time are taken in the order of partitions and offsets"))
    }

    fn define(
        &mut self,
        tokens: &[Token],
        sequence: &[Step],
        word: &Token,
    ) -> Result<BTreeMap<String, Expr>, Refusal> {
        let mut defined = BTreeMap::new();
        for definition in split(tokens) {
            let variable = definition.first().unwrap_or(word);
            let condition = match definition {
                [_, word, condition @ ..] if word.is("AS") && !condition.is_empty() => {
                    self.expression(condition, word)?
                }
                _ => return Err(variable.refuse("each part of DEFINE is written A AS <condition>")),
            };
            let name = variable.name().unwrap_or(variable.text());
            if sequence.iter().all(|step| step.name != name) {
                return Err(variable.refuse(format!("PATTERN has no variable '{name}'")));
            }
            if defined.insert(name.to_owned(), condition).is_some() {
                return Err(variable.refuse(format!("'{name}' is defined twice")));
            }
        }
        Ok(defined)
    }
}

fn after_match(cursor: &mut Cursor<'_>) -> Result<AfterMatch<String>, Refusal> {
    // Default to TO NEXT ROW, as Flink does. The SQL standard's default is PAST LAST ROW.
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
        .filter(|token| !token.is("PATTERN"))
        .and_then(Token::name);
    let name = name.ok_or_else(|| to.refuse("SKIP TO names no variable"))?;
    cursor.at += 1;
    Ok(match is_first {
        true => AfterMatch::ToFirst(name.to_owned()),
        false => AfterMatch::ToLast(name.to_owned()),
    })
}

/// Parses the variables of PATTERN. Each matches any event unless DEFINE gives it a condition.
fn sequence(tokens: &[Token]) -> Result<Vec<Step>, Refusal> {
    let mut steps = Vec::new();
    for written in tokens.chunk_by(|_, next| next.name().is_none()) {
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
