//! Decides whether certain ambiguous words are keywords, before a statement is split into clauses.

use sqlparser::tokenizer::Token as TokenKind;

use super::Refusal;
use super::cursor::Cursor;
use super::token::Token;

/// The phrases with which an ASOF join can begin.
pub(super) const ASOF_JOINS: [&str; 3] = ["ASOF JOIN", "ASOF LEFT", "ASOF INNER"];

/// True for an ASOF that is marked as a join keyword. The legacy planner reads it as an alias.
pub(super) fn is_asof(token: &Token) -> bool {
    matches!(&token.kind, TokenKind::Placeholder(word) if word == "ASOF")
}

pub(super) fn mark_asof_joins(tokens: &mut [Token]) {
    let qualifies = |pair: &[Token]| pair[0].is("ASOF") && pair[1].kind == TokenKind::Period;
    if tokens.windows(2).any(qualifies) {
        return;
    }
    for at in 1..tokens.len() {
        let before = &tokens[at - 1];
        let is_name = before.is_any(&["AS", "FROM", "JOIN"])
            || matches!(before.kind, TokenKind::Period | TokenKind::Comma);
        if !is_name && Cursor::new(&tokens[at..]).is_at_any(&ASOF_JOINS) {
            tokens[at] = tokens[at].sign(TokenKind::Placeholder("ASOF".to_owned()));
        }
    }
}

/// Marks the EXCEPT in `* EXCEPT (a, b)`, so that it is not parsed as a set operation.
pub(super) fn mark_exclusions(tokens: &mut [Token]) {
    for at in 0..tokens.len() {
        if let [before, star, word, open, ..] = &mut tokens[at..]
            && (&star.kind, &open.kind) == (&TokenKind::Mul, &TokenKind::LParen)
            && word.is("EXCEPT")
            && ["SELECT", "DISTINCT", "ALL", ",", ".", ")"]
                .iter()
                .any(|it| before.spells(it))
        {
            word.kind = TokenKind::Placeholder("EXCEPT".to_owned());
        }
    }
}

/// Quotes each OFFSET that is a name. Unlike the OFFSET clause, it has no count after it.
pub(super) fn quote_offsets(tokens: &mut [Token]) {
    for at in 0..tokens.len() {
        if let [before, word, rest @ ..] = &mut tokens[at..]
            && word.is("OFFSET")
            && !ends_value(before)
            && before.kind != TokenKind::Period
            && !rest
                .first()
                .is_some_and(|it| it.is_number() || it.spells("(") || it.spells("=>"))
        {
            *word = word.in_quotes();
        }
    }
}

/// Quotes INTERVAL next to a dot, where the expression parser would read it as a keyword.
pub(super) fn quote_members(tokens: &mut [Token]) {
    for at in 0..tokens.len() {
        match &mut tokens[at..] {
            [dot, word, ..] | [word, dot, ..]
                if dot.kind == TokenKind::Period && word.is("INTERVAL") =>
            {
                *word = word.in_quotes()
            }
            _ => {}
        }
    }
}

fn ends_value(token: &Token) -> bool {
    match token.name() {
        Some(_) => {
            !token.is_any(&BEFORE_VALUES)
                && !token.is_any(&["SELECT", "WHERE", "ON", "BY", "HAVING", "QUALIFY"])
        }
        None => token.closes() || token.is_number() || token.string().is_some(),
    }
}

/// The keywords in an expression that are followed by a value.
pub(super) const BEFORE_VALUES: [&str; 21] = [
    "AND", "OR", "NOT", "IS", "IN", "LIKE", "ILIKE", "BETWEEN", "CASE", "WHEN", "THEN", "ELSE",
    "FROM", "DISTINCT", "ESCAPE", "AS", "ANY", "ALL", "INTERVAL", "TO", "DIV",
];

/// Rejects the gap-filling syntax of ClickHouse, QuestDB and InfluxDB, and suggests ours.
pub(super) fn refuse_other_spellings(tokens: &[Token]) -> Result<(), Refusal> {
    let mut is_grouped = false;
    for (at, token) in tokens.iter().enumerate() {
        let rest = Cursor::new(&tokens[at..]);
        is_grouped |= token.is("BY");
        let is_mode = |mode: &Token| {
            mode.is_any(&["PREV", "PREVIOUS", "LINEAR", "NULL", "NONE"])
                || matches!(mode.kind, TokenKind::Number(..))
        };
        let words = match () {
            () if !token.is_any(&["SAMPLE", "WITH", "FILL"]) => continue,
            () if rest.is_at("SAMPLE BY") => "SAMPLE BY",
            () if !is_grouped || rest.is_at_any(&["WITH FILL AS", "WITH FILL ("]) => continue,
            () if rest.is_at("WITH FILL") => "WITH FILL",
            () if rest.is_at("FILL (") && tokens.get(at + 2).is_some_and(is_mode) => "FILL",
            () => continue,
        };
        let refusal = token.refuse(format!("{words} is not supported"));
        return Err(refusal.suggest(GAPFILL_USAGE));
    }
    Ok(())
}

pub const GAPFILL: &str = "time_bucket_gapfill";
pub const GAPFILL_USAGE: &str = "write time_bucket_gapfill(INTERVAL '1' MINUTE, t) in \
    GROUP BY, and then coalesce(x, 0), locf(x) or interpolate(x) around an aggregate";
