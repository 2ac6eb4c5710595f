//! Rewrites the forms of standard SQL that `sqlparser` lacks into forms that it reads.

use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Drops the `KEY` of `KEY 'k' VALUE x`, and supplies the space in `TRIM(LEADING FROM s)`.
pub(super) fn respelled(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let words = tokens.iter().enumerate();
    let words = words.filter(|(_, token)| !matches!(token.token, Token::Whitespace(_)));
    let (places, words): (Vec<usize>, Vec<&Token>) = words.map(|(at, it)| (at, &it.token)).unzip();
    let mut result = tokens.clone();
    // From the end, so that the earlier places stay valid.
    for (window, places) in words.windows(4).zip(places.windows(4)).rev() {
        match (window, places) {
            (
                [
                    Token::LParen | Token::Comma,
                    key,
                    Token::SingleQuotedString(_),
                    value,
                ],
                [_, at, ..],
            ) if is_any(key, &["KEY"]) && is_any(value, &["VALUE"]) => {
                result.remove(*at);
            }
            ([trim, Token::LParen, side, from], [.., at])
                if is_any(trim, &["TRIM"])
                    && is_any(side, &["BOTH", "LEADING", "TRAILING"])
                    && is_any(from, &["FROM"]) =>
            {
                let space = Token::SingleQuotedString(" ".to_owned());
                result.insert(*at, TokenWithSpan::wrap(space));
            }
            _ => {}
        }
    }
    result
}

fn is_any(token: &Token, keywords: &[&str]) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none()
        && keywords.iter().any(|keyword| word.value.eq_ignore_ascii_case(keyword)))
}
