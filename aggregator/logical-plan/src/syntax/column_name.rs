//! Derives a column name from a field path.

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token, Tokenizer};

/// The name of a column that is declared by its path alone: `host` for `tags.host`, and `app_tier`
/// for `labels['app-tier']`. `None` if the expression is not a path, or ends with an index.
pub fn column_name(expression: &str) -> Option<String> {
    column_name_of(&tokens(expression))
}

/// Like `column_name`, for the tokens of a path without white space.
pub(crate) fn column_name_of(tokens: &[Token]) -> Option<String> {
    let [Token::Word(first), rest @ ..] = tokens else {
        return None;
    };
    let (mut last, mut rest) = (Some(&first.value), rest);
    while !rest.is_empty() {
        (last, rest) = match rest {
            [Token::Period, Token::Word(word), rest @ ..] => (Some(&word.value), rest),
            [Token::LBracket, step, Token::RBracket, rest @ ..] => match step {
                Token::SingleQuotedString(key) => (Some(key), rest),
                Token::Number(..) => (None, rest),
                _ => return None,
            },
            _ => return None,
        };
    }
    let words = last?.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    (!words.is_empty()).then(|| words.join("_"))
}

/// Tokenizes SQL and drops the white space. Returns no tokens if tokenizing fails.
fn tokens(text: &str) -> Vec<Token> {
    let tokens = Tokenizer::new(&GenericDialect {}, text).tokenize();
    let mut tokens = tokens.unwrap_or_default();
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    tokens
}
