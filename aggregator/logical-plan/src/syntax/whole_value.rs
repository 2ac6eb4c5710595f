//! Decides whether `value` in a query means the whole line, or a numeric field of that name in it.

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token, Tokenizer};

use super::with_dashes;

/// The name prefixes of numeric functions, which are not applied to a whole line.
const FUNCTIONS: &str = "sum avg min max median stddev var percentile approx_percentile increase \
                         rate round abs floor ceil cast try_cast greatest least";
/// The name prefixes of text functions that split or parse a line.
const TEXT_FUNCTIONS: &str = "split regexp substr json_";

/// True if the statement uses `value` in arithmetic or compares it with a number. False if it also
/// parses `value` as text, since the number is then a column that the query derives itself.
pub fn computes_with_value(sql: &str) -> bool {
    let mut tokens = Tokenizer::new(&GenericDialect {}, &with_dashes(sql))
        .tokenize()
        .unwrap_or_default();
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    let mut is_computed_with = false;
    for at in 0..tokens.len() {
        if let (before, [Token::Word(word), after @ ..]) = tokens.split_at(at)
            && word.value == "value"
        {
            let before = match before {
                [rest @ .., _, Token::Period] => rest,
                _ => before,
            };
            if follows_call(before, TEXT_FUNCTIONS) {
                return false;
            }
            is_computed_with |= follows_arithmetic(before) || precedes_arithmetic(after);
        }
    }
    is_computed_with
}

fn follows_call(before: &[Token], functions: &str) -> bool {
    let [.., Token::Word(function), Token::LParen] = before else {
        return false;
    };
    let name = function.value.to_lowercase();
    functions.split(' ').any(|it| name.starts_with(it))
}

fn follows_arithmetic(before: &[Token]) -> bool {
    match before {
        [.., Token::LParen] => follows_call(before, FUNCTIONS),
        [.., Token::Number(..), sign] if is_comparison(sign) => true,
        [.., sign] => is_operator(sign),
        [] => false,
    }
}

fn precedes_arithmetic(after: &[Token]) -> bool {
    match after {
        [sign, Token::Number(..) | Token::Minus, ..] if is_comparison(sign) => true,
        [sign, ..] => is_operator(sign),
        [] => false,
    }
}

fn is_operator(token: &Token) -> bool {
    use Token::{Div, Minus, Mod, Mul, Plus};
    matches!(token, Plus | Minus | Mul | Div | Mod)
}

fn is_comparison(token: &Token) -> bool {
    use Token::{Eq, Gt, GtEq, Lt, LtEq, Neq, Word};
    matches!(token, Eq | Neq | Lt | LtEq | Gt | GtEq)
        || matches!(token, Word(word) if word.value.eq_ignore_ascii_case("between"))
}
