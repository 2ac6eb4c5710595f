//! Rewrites the forms of standard SQL that `sqlparser` lacks into forms that it reads.

use sqlparser::tokenizer::{Token, TokenWithSpan};

pub(super) fn respelled(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let tokens = with_sliced_paths_in_parentheses(tokens);
    with_member_as_two_arguments(with_known_clauses(with_maps_as_calls(tokens)))
}

/// Turns `a.tags[1:2]` into `(a.tags)[1:2]`, so that the path is a column and the slice a call.
fn with_sliced_paths_in_parentheses(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    // For each open bracket: its position, and that of the path which ends before it.
    let mut open: Vec<(usize, Option<usize>)> = Vec::new();
    let (mut result, mut path) = (Vec::<TokenWithSpan>::new(), None);
    for token in tokens {
        let follows_dot = result.last().is_some_and(|it| it.token == Token::Period);
        path = match &token.token {
            Token::Word(_) if follows_dot => path,
            Token::Word(_) => Some(result.len()).filter(|_| !is_any(&token.token, &["ARRAY"])),
            Token::Period => path,
            Token::LBracket => {
                open.push((result.len(), path));
                None
            }
            Token::RBracket => open.pop().and_then(|(_, start)| start),
            Token::Colon => {
                if let Some((bracket, start)) = open.last_mut()
                    && let Some(start) = start.take()
                {
                    result.insert(*bracket, TokenWithSpan::wrap(Token::RParen));
                    result.insert(start, TokenWithSpan::wrap(Token::LParen));
                }
                None
            }
            _ => None,
        };
        result.push(token);
    }
    result
}

/// Turns `MAP[k, v]` into `MAP(k, v)`. Without a comma, it is an access to a field named `map`.
fn with_maps_as_calls(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    // For each open bracket: its token if it follows the word MAP, and whether it has a comma.
    let mut open: Vec<(Option<&mut Token>, bool)> = Vec::new();
    let mut follows_map = false;
    for TokenWithSpan { token, .. } in &mut tokens {
        if matches!(token, Token::Whitespace(_)) {
            continue;
        }
        let is_map = std::mem::replace(&mut follows_map, is_any(token, &["MAP"]));
        match token {
            Token::LBracket if is_map => open.push((Some(token), false)),
            Token::LBracket | Token::LParen => open.push((None, false)),
            Token::Comma => open.last_mut().into_iter().for_each(|last| last.1 = true),
            Token::RParen => _ = open.pop(),
            Token::RBracket => {
                if let Some((Some(opening), true)) = open.pop() {
                    (*opening, *token) = (Token::LParen, Token::RParen);
                }
            }
            _ => {}
        }
    }
    tokens
}

/// Turns `json_objectagg(KEY k VALUE x)` into `json_objectagg(k, x)`. Fields may be named `key` and
/// `value` too, so the keyword is the first VALUE that follows a complete operand.
fn with_member_as_two_arguments(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_name = |token: &Token| is_any(token, &["JSON_OBJECTAGG"]);
    if !tokens.iter().any(|it| is_name(&it.token)) {
        return tokens;
    }
    let words = tokens
        .into_iter()
        .filter(|it| !matches!(it.token, Token::Whitespace(_)));
    let (mut words, mut result) = (words.peekable(), Vec::<TokenWithSpan>::new());
    // For each open bracket: whether it belongs to such a call, and its VALUE is still to come.
    let mut awaits_value = Vec::new();
    while let Some(mut word) = words.next() {
        let before = result.last().map_or(&Token::EOF, |it| &it.token);
        match (&word.token, awaits_value.last_mut()) {
            (Token::LParen, _) => awaits_value.push(is_name(before)),
            (Token::Comma, Some(awaits)) => *awaits = false,
            (Token::RParen, _) => _ = awaits_value.pop(),
            (key, Some(true))
                if is_any(key, &["KEY"])
                    && *before == Token::LParen
                    && words.peek().is_some_and(|next| begins_key(&next.token)) =>
            {
                continue;
            }
            (value, Some(awaits @ true)) if is_any(value, &["VALUE"]) && ends_operand(before) => {
                (word.token, *awaits) = (Token::Comma, false);
            }
            _ => {}
        }
        result.push(word);
    }
    result
}

/// True if this token after the word KEY shows that it is the keyword, and not a field.
fn begins_key(token: &Token) -> bool {
    matches!(
        token,
        Token::Word(_) | Token::SingleQuotedString(_) | Token::LParen
    ) && !is_any(token, &["VALUE"])
}

fn ends_operand(token: &Token) -> bool {
    use Token::{Number, RBracket, RParen, SingleQuotedString, Word};
    matches!(
        token,
        Word(_) | Number(..) | SingleQuotedString(_) | RParen | RBracket
    ) && !is_any(
        token,
        &[
            "CASE", "WHEN", "THEN", "ELSE", "AND", "OR", "NOT", "LIKE", "BETWEEN",
        ],
    )
}

/// Drops the `KEY` of `KEY 'k' VALUE x`, and supplies the space in `TRIM(LEADING FROM s)`.
fn with_known_clauses(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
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
