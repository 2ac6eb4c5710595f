//! Java's properties format, in which Kafka's brokers and tools are configured.

use std::str::Chars;

/// A property, written as `name=value`.
#[derive(Clone, PartialEq, Eq)]
pub struct Property {
    pub name: String,
    pub value: String,
    /// The 1-based number of the line on which the property begins.
    pub line: usize,
}

impl Property {
    /// Whether the name contains a dot. If not, it may be a line of a PEM key, and must not be
    /// shown.
    pub fn has_usual_name(&self) -> bool {
        self.name.contains('.')
    }
}

/// Reads properties as `java.util.Properties` does, and trims their values as Kafka does. The text
/// may begin with a byte order mark. If a name repeats, its last value wins.
pub fn parse(text: &str) -> Vec<Property> {
    let mut properties: Vec<Property> = Vec::new();
    let mut lines = (1..).zip(without_mark(text).lines().map(str::trim_start));
    while let Some((line, first)) = lines.find(|(_, text)| is_significant(text)) {
        let (mut name, mut value) = (String::new(), None);
        let (mut letters, mut awaits_separator) = (first.chars(), false);
        while let Some(letter) = letters.next() {
            let letter = match (letter, &value) {
                ('\\', _) => match unescape(&mut letters) {
                    Some(letter) => letter,
                    None => {
                        letters = lines.next().map_or("", |(_, text)| text).chars();
                        continue;
                    }
                },
                ('=' | ':' | ' ' | '\t', None) => {
                    (value, awaits_separator) = (Some(String::new()), letter.is_whitespace());
                    continue;
                }
                ('=' | ':' | ' ' | '\t', _) if awaits_separator => {
                    awaits_separator = letter.is_whitespace();
                    continue;
                }
                _ => letter,
            };
            awaits_separator = false;
            value.as_mut().unwrap_or(&mut name).push(letter);
        }
        let value = value.unwrap_or_default().trim().to_owned();
        properties.retain(|earlier| earlier.name != name);
        properties.push(Property { name, value, line });
    }
    properties
}

/// True if the first setting in `text` is written as `name=value`, and so is not YAML.
pub(super) fn is_properties(text: &str) -> bool {
    let mut lines = without_mark(text).lines().map(str::trim_start);
    let first = lines.find(|line| is_significant(line)).unwrap_or_default();
    first
        .split_once('=')
        .is_some_and(|(name, _)| !name.contains(':'))
}

fn without_mark(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

fn is_significant(line: &str) -> bool {
    !line.is_empty() && !line.starts_with(['#', '!'])
}

/// Decodes the escape sequence after a backslash. `None` at the end of a line.
fn unescape(letters: &mut Chars<'_>) -> Option<char> {
    Some(match letters.next()? {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'u' => {
            let split = letters.as_str().split_at_checked(4);
            let coded = split.and_then(|(digits, rest)| {
                Some((char::from_u32(u32::from_str_radix(digits, 16).ok()?)?, rest))
            });
            let Some((letter, rest)) = coded else {
                return Some('u');
            };
            *letters = rest.chars();
            letter
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_read_as_java_does() {
        let text = "\u{feff}# a=1\r\n\r\nb = x=\"y\" \\\r\n   z;\nc: d\\\\e\n ! f\ng h:1 \n\
                    i\\:j=\\u00e9\\t\\un\nk\nl=1\nl==2";
        let read = parse(text);
        let read = Vec::from_iter(read.iter().map(|it| (it.line, &*it.name, &*it.value)));
        let expected = [
            (3, "b", "x=\"y\" z;"),
            (5, "c", "d\\e"),
            (7, "g", "h:1"),
            (8, "i:j", "é\tun"),
            (9, "k", ""),
            (11, "l", "=2"),
        ];
        assert_eq!(read, expected);
        assert!(is_properties(text) && !is_properties("# a=1\nb: c=d") && !is_properties(""));
    }
}
