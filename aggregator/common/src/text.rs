//! A text from a declaration, with a map from its characters to their positions in the file.
//!
//! An error in an expression has a line and column within that expression. Its position in the file
//! differs if the expression is in an indented block, has escaped quotes, or is part of an SQL
//! statement.

/// A text and its position in the file; line and column count from 1.
#[derive(Clone, Debug, Default)]
pub struct Text {
    pub text: String,
    pub line: usize,
    pub column: usize,
    /// The parts of the text, in order. Empty if the file has the whole text verbatim on one line.
    pub parts: Vec<Part>,
}

/// A part of a text that appears verbatim on one line of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The position in the text where the part begins, in characters from 0.
    pub start: usize,
    pub line: usize,
    pub column: usize,
}

impl Text {
    /// An empty text at line 1, column 1, for errors about a declaration as a whole.
    pub fn at_top() -> Text {
        Text {
            line: 1,
            column: 1,
            ..Text::default()
        }
    }

    /// Returns `text` with the same file position as this text.
    pub fn with_text(&self, text: String) -> Text {
        Text {
            text,
            line: self.line,
            column: self.column,
            ..Text::default()
        }
    }

    /// Converts a line and column in the text to a line and column in the file. All count from 1.
    pub fn place(&self, line: usize, column: usize) -> (usize, usize) {
        let before = self.text.split_inclusive('\n').take(line.saturating_sub(1));
        let before: usize = before.map(|line| line.chars().count()).sum();
        self.place_at(before + column.saturating_sub(1))
    }

    /// The line and column in the file of a character, given its position in the text from 0.
    pub fn place_at(&self, position: usize) -> (usize, usize) {
        let after = self.parts.partition_point(|part| part.start <= position);
        match after.checked_sub(1).and_then(|at| self.parts.get(at)) {
            Some(part) => (part.line, part.column + position - part.start),
            None => (self.line, self.column + position),
        }
    }

    /// Fills `parts` by aligning the text with `written`, which is its form in the file from the
    /// text's position on.
    pub fn find_parts(&mut self, mut written: impl Iterator<Item = char>) {
        // The position of the next character of `written`.
        let (mut line, mut column) = (self.line, self.column);
        // The file position that the next character has if it continues the current part.
        let mut expected = None;
        for (start, letter) in self.text.chars().enumerate() {
            if letter.is_whitespace() {
                expected = expected.map(|(line, column)| (line, column + 1));
                continue;
            }
            for found in written.by_ref() {
                let place = (line, column);
                if found == '\n' {
                    (line, column) = (line + 1, 1);
                } else {
                    column += 1;
                }
                if found == letter {
                    if expected != Some(place) {
                        let (line, column) = place;
                        self.parts.push(Part {
                            start,
                            line,
                            column,
                        });
                    }
                    expected = Some((place.0, place.1 + 1));
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(text: &str, written: &str, line: usize, column: usize) -> (usize, usize) {
        let mut text = Text {
            text: text.to_string(),
            line: 5,
            column: 3,
            ..Text::default()
        };
        text.find_parts(written.chars());
        text.place(line, column)
    }

    #[test]
    fn a_position_in_a_text_leads_to_its_place_in_the_file() {
        let block = "sum(a)\n    / count(*)\n  + b\n";
        assert_eq!(place("sum(a)\n  / count(*)\n+ b", block, 1, 5), (5, 7));
        assert_eq!(place("sum(a)\n  / count(*)\n+ b", block, 2, 5), (6, 7));
        assert_eq!(place("sum(a)\n  / count(*)\n+ b", block, 3, 3), (7, 5));
        let folded = "sum(a)\n  / count(*)\n";
        assert_eq!(place("sum(a) / count(*)", folded, 1, 10), (6, 5));
        assert_eq!(place("a = 'x' AND b", "a = ''x'' AND b", 1, 13), (5, 17));
        assert_eq!(place("a", "a", 1, 9), (5, 11));
    }
}
