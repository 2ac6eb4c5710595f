//! Keeps users' text from becoming markup in Slack and Mattermost.
//!
//! Slack has no escape for its formatting characters, and Mattermost renders the same fields as
//! Markdown. Both leave code spans alone, so a word that could be markup goes into one.

use crate::template::Place;

/// Invisible, and ends a mention or a link before it begins.
const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// One line for a field without formatting: no mentions, links or entities.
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

/// One line for a field with formatting.
pub fn literal(text: &str) -> String {
    let words = text.split(|it: char| it.is_whitespace() || it.is_control());
    let words = words.filter(|word| !word.is_empty()).enumerate();
    let words = words.map(|(at, word)| {
        // At the start of a line, `-`, `>` or `1.` would begin a list or a quote.
        let begins_block = at == 0 && !word.starts_with(char::is_alphabetic) && !is_number(word);
        match begins_block || could_be_markup(word) {
            // Nothing escapes a backtick in a code span.
            true => format!("`{}`", plain(word).replace('`', "'")),
            false => plain(word),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// A value in a template, for a field with formatting.
pub fn escaped(value: &str, place: Place) -> String {
    match place {
        // `1.` would begin a list, but `1.5` does not.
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
        // Emoji and URLs, but not times.
        [before, ':', after] => after != ' ' && !(before.is_numeric() && after.is_numeric()),
        // Host names become links.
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
