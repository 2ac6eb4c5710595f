//! Tells the two meanings of `value` apart: the whole line, or a number of that name in it.

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token, Tokenizer};

/// The beginnings of the names of functions that nobody applies to a whole line.
const FUNCTIONS: &str = "sum avg min max median stddev var percentile approx_percentile increase \
                         rate round abs floor ceil cast try_cast greatest least";

/// True if the statement computes with `value`, or compares it with a number.
pub(super) fn is_number(sql: &str) -> bool {
    let mut tokens = Tokenizer::new(&GenericDialect {}, sql)
        .tokenize()
        .unwrap_or_default();
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    (0..tokens.len()).any(|at| match tokens.split_at(at) {
        (before, [Token::Word(word), after @ ..]) if word.value == "value" => {
            let before = match before {
                [rest @ .., _, Token::Period] => rest,
                _ => before,
            };
            follows_arithmetic(before) || precedes_arithmetic(after)
        }
        _ => false,
    })
}

fn follows_arithmetic(before: &[Token]) -> bool {
    match before {
        [.., Token::Word(function), Token::LParen] => {
            let name = function.value.to_lowercase();
            FUNCTIONS.split(' ').any(|it| name.starts_with(it))
        }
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
