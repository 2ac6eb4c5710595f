//! Parses YAML as leniently as Go's library, which requires less white space than the standard:
//! before continuation lines in brackets and quotes, before a comment, and after a colon. Missing
//! white space is inserted where the parser reports an error. Values and line numbers do not
//! change.

use streamgauge_common::yaml::{Document, YamlError, config_documents};

/// The maximum number of white space repairs, each of which parses the whole text again.
const REPAIRS_MAX: usize = 200;
const INDENT: usize = 64;

pub(super) fn documents(text: &str) -> Result<Vec<Document>, YamlError> {
    let mut text = text.to_owned();
    for _ in 0..REPAIRS_MAX {
        match config_documents(&text) {
            Err(error) => text = repaired(&text, &error).ok_or(error)?,
            read => return read,
        }
    }
    config_documents(&text)
}

fn repaired(text: &str, error: &YamlError) -> Option<String> {
    let lines = text.split_inclusive('\n').take(error.place.line - 1);
    let start: usize = lines.map(str::len).sum();
    let (column, _) = text
        .get(start..)?
        .char_indices()
        .nth(error.place.column - 1)?;
    let (before, mut rest) = text.split_at_checked(start + column)?;
    let indent = " ".repeat(INDENT);
    let added = match error.reason.strip_prefix("is not YAML: ")? {
        "invalid indentation in quoted scalar" => {
            let quoted;
            (quoted, rest) = rest.split_at_checked(closing_quote(rest)?)?;
            quoted.replace('\n', &format!("\n{indent}"))
        }
        "invalid indentation"
        | "invalid indentation in flow construct"
        | "comments must be separated from other tokens by whitespace"
        | "':' must be followed by a valid YAML whitespace" => indent,
        _ => return None,
    };
    Some([before, &added, rest].concat())
}

/// Returns the byte offset of the closing quote. `text` must begin with the opening quote.
fn closing_quote(text: &str) -> Option<usize> {
    let mut letters = text.char_indices().peekable();
    let (_, quote) = letters.next()?;
    loop {
        match (letters.next()?, quote) {
            ((_, '\\'), '"') => _ = letters.next(),
            ((_, '\''), '\'') if letters.next_if(|it| it.1 == quote).is_some() => {}
            ((at, letter), _) if letter == quote => return Some(at),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn missing_white_space_changes_no_value() {
        for (text, expected) in [
            (" [\n  x,\nz\n  ]", json!(["x", "z"])),
            (" 'x''\nz\n\n  ü'#c", json!("x' z\nü")),
            (" \"x\\\"\r\n  z\"", json!("x\" z")),
            ("\tx", json!("x")),
        ] {
            let read = super::documents(&format!("a:\n  b:{text}\n  c: d\n"));
            let read = read.map_err(|error| error.reason).unwrap()[0]
                .root
                .to_json();
            assert_eq!(read, json!({ "a": { "b": expected, "c": "d" } }));
        }
        assert!(super::documents("a:\n  b: [x\n  c: d\n").is_err());
    }
}
