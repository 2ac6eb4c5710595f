//! Translates the pattern of SIMILAR TO into a regular expression.

/// SQL's named character classes, with their members.
const CLASSES: [(&str, &str); 7] = [
    ("ALPHA", "A-Za-z"),
    ("UPPER", "A-Z"),
    ("LOWER", "a-z"),
    ("DIGIT", "0-9"),
    ("ALNUM", "0-9A-Za-z"),
    ("SPACE", r"\x20"),
    ("WHITESPACE", r"\t-\r\x20"),
];

/// Translates a pattern into a regular expression that must match the whole string. The error is a
/// user-facing message.
pub(super) fn to_regex(pattern: &str, escape: Option<char>) -> Result<String, String> {
    let refuse = |error: &str| format!("the SIMILAR TO pattern {error}");
    let literally = |letter: char| regex::escape(letter.encode_utf8(&mut [0; 4]));
    let (mut regex, mut letters) = (String::new(), pattern.chars());
    let (mut depth, mut is_in_class) = (0_usize, false);
    while let Some(letter) = letters.next() {
        match (letter, is_in_class) {
            _ if Some(letter) == escape => {
                let escaped = letters.next().ok_or_else(|| refuse("ends in its escape"))?;
                regex += &literally(escaped);
            }
            ('[', true) => {
                let class = named_class(letters.as_str());
                let (members, rest) = class.ok_or_else(|| refuse("has an unknown [:CLASS:]"))?;
                regex += members;
                letters = rest.chars();
            }
            ('[', false) | (']', true) => {
                is_in_class = !is_in_class;
                regex.push(letter);
            }
            ('^', true) => regex.push(letter),
            // Let a second hyphen be escaped below, since `--` is the regex class difference
            // operator.
            ('-', true) if !regex.ends_with('-') => regex.push(letter),
            ('%', false) => regex += ".*",
            ('_', false) => regex.push('.'),
            ('(', false) => {
                depth += 1;
                regex += "(?:";
            }
            (')', false) => {
                depth = depth
                    .checked_sub(1)
                    .ok_or_else(|| refuse("has a ) without a ("))?;
                regex.push(letter);
            }
            ('|' | '*' | '+' | '?' | '{' | '}', false) => regex.push(letter),
            _ => regex += &literally(letter),
        }
    }
    match depth > 0 || is_in_class {
        true => Err(refuse("has a bracket that is not closed")),
        false => Ok(format!(r"\A(?s:{regex})\z")),
    }
}

/// Reads `:ALPHA:]`. Returns the members of the class, and the text after it.
fn named_class(text: &str) -> Option<(&'static str, &str)> {
    let (name, rest) = text.strip_prefix(':')?.split_once(":]")?;
    let mut classes = CLASSES.iter();
    let (_, members) = classes.find(|(known, _)| known.eq_ignore_ascii_case(name))?;
    Some((members, rest))
}
