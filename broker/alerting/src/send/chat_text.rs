//! Escapes user-supplied text so that Slack and Mattermost do not interpret it as markup.
//!
//! Slack has no escape for its formatting characters, and Mattermost renders the same fields as
//! Markdown. Neither formats code spans, so any word that could be markup is wrapped in one.

use crate::template::Place;

/// An invisible character that is inserted to break up mention and link syntax.
const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// Escapes text as one line for an unformatted field, disabling mentions, links and entities.
pub fn plain(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => line.push_str("&amp;"),
            '<' => line.push_str("&lt;"),
            '>' => line.push_str("&gt;"),
            '@' | ']' => line.extend([character, ZERO_WIDTH_SPACE]),
            _ if character.is_control() => line.push(' '),
            _ => line.push(character),
        }
    }
    line
}

/// Escapes text as one line for a formatted field, wrapping possible markup in code spans.
pub fn literal(text: &str) -> String {
    let words = text.split(|it: char| it.is_whitespace() || it.is_control());
    let words = words.filter(|word| !word.is_empty()).enumerate();
    let words = words.map(|(at, word)| {
        // At the start of a line, `-`, `>` or `1.` would begin a list or a quote.
        let begins_block = at == 0 && !word.starts_with(char::is_alphabetic) && !is_number(word);
        match begins_block || could_be_markup(word) {
            // A backtick cannot be escaped in a code span, so replace it.
            true => format!("`{}`", plain(word).replace('`', "'")),
            false => plain(word),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Escapes a template value for a formatted field, according to its context `place`.
pub fn escaped(value: &str, place: Place) -> String {
    match place {
        // Numbers need no escaping, except those like `1.`, which would begin a list.
        Place::Prose if value.parse::<f64>().is_ok() && !value.ends_with('.') => value.to_owned(),
        Place::Prose => literal(value),
        Place::Code | Place::Block | Place::Url => plain(value).replace('`', "'"),
    }
}

fn is_number(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

fn could_be_markup(word: &str) -> bool {
    let characters: Vec<char> = format!(" {word} ").chars().collect();
    characters.windows(3).any(|window| match *window {
        [before, '_', after] => !(before.is_alphanumeric() && after.is_alphanumeric()),
        // A colon may belong to an emoji or a URL, unless it is between digits, as in a time.
        [before, ':', after] => after != ' ' && !(before.is_numeric() && after.is_numeric()),
        // A dot before a letter may belong to a host name, which would become a link.
        [_, '.', after] => after.is_alphabetic(),
        [_, character, _] => "*~`[]\\|#@$".contains(character),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_could_be_markup_become_code() {
        for (text, expected) in [
            ("revenue < 100, now 12.3", "revenue &lt; 100, now 12.3"),
            (
                "3 since 10:01:00.000Z: a_b=1",
                "3 since 10:01:00.000Z: a_b=1",
            ),
            ("a *b* _c_ ~d~ :e: #f", "a `*b*` `_c_` `~d~` `:e:` `#f`"),
            ("see a.example https://b", "see `a.example` `https://b`"),
            ("a` @here `b", "`a'` `@\u{200b}here` `'b`"),
            ("[a](b)", "`[a]\u{200b}(b)`"),
            ("> a\n\n- b", "`&gt;` a - b"),
            ("1. a", "`1.` a"),
        ] {
            assert_eq!(literal(text), expected);
        }
    }
}
