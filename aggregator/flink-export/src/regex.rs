//! Translates a job's regular expression into the syntax of Java, which Flink uses.

/// The POSIX classes as ASCII ranges. Java's named classes would match Unicode under the flag `U`.
const POSIX_CLASSES: [(&str, &str); 14] = [
    ("alnum", "0-9A-Za-z"),
    ("alpha", "A-Za-z"),
    ("ascii", r"\x00-\x7F"),
    ("blank", r"\t\x20"),
    ("cntrl", r"\x00-\x1F\x7F"),
    ("digit", "0-9"),
    ("graph", "!-~"),
    ("lower", "a-z"),
    ("print", r"\x20-~"),
    ("punct", r"!-/:-@\[-`{-~"),
    ("space", r"\t-\r\x20"),
    ("upper", "A-Z"),
    ("word", "0-9A-Za-z_"),
    ("xdigit", "0-9A-Fa-f"),
];

/// Syntax that is not exported, because Java rejects it or interprets it differently.
const REFUSED: [&str; 6] = [r"\<", r"\>", r"\b{", r"\u{", r"\U", r"\v"];
const REFUSED_IN_CLASSES: [&str; 2] = ["--", "~~"];

/// Translates a valid `pattern` to Java's syntax. The error names the part that is unsupported.
pub(crate) fn for_java(pattern: &str) -> Result<String, String> {
    let refuse = |part: &str| Err(format!("'{part}' in a regular expression is not exported"));
    let (mut java, mut rest) = (String::new(), pattern);
    let (mut class_depth, mut needs_unicode) = (0_usize, false);
    loop {
        let in_class = REFUSED_IN_CLASSES.iter().filter(|_| class_depth > 0);
        let mut refused = REFUSED.iter().chain(in_class);
        if let Some(part) = refused.find(|part| rest.starts_with(**part)) {
            return refuse(part);
        }
        if let Some((class, after)) = posix_class(rest).filter(|_| class_depth > 0) {
            java += &class;
            rest = after;
            continue;
        }
        let mut letters = rest.chars();
        let Some(letter) = letters.next() else {
            let flag = if needs_unicode { "(?U)" } else { "" };
            return Ok(format!("{flag}{java}"));
        };
        java.push(letter);
        if letter == '\\' {
            let escaped = letters.next();
            needs_unicode |= escaped.is_some_and(|escaped| "bBdDsSwW".contains(escaped));
            java.extend(escaped);
        }
        rest = letters.as_str();
        match letter {
            '[' => {
                class_depth += 1;
                // A `]` at the very start of a class is a literal, so escape it.
                let start = ["]", "^]"].into_iter().find(|it| rest.starts_with(it));
                if let Some(start) = start {
                    java += &start.replace(']', r"\]");
                    rest = rest.strip_prefix(start).unwrap_or(rest);
                }
            }
            ']' => class_depth = class_depth.saturating_sub(1),
            '(' if class_depth == 0 => {
                if let Some(named) = rest.strip_prefix("?P<").or(rest.strip_prefix("?<")) {
                    // Drop the group's name: groups are extracted by number, and Java restricts
                    // names.
                    rest = named.split_once('>').map_or(named, |(_, after)| after);
                } else if let Some(flags) = rest.strip_prefix('?') {
                    let flags = flags.split([':', ')']).next().unwrap_or_default();
                    if flags.contains(|flag| !"ims-".contains(flag)) {
                        return refuse(&format!("(?{flags})"));
                    }
                    needs_unicode |= flags.contains('i');
                }
            }
            _ => {}
        }
    }
}

/// True if a valid pattern can match only at the start of a text. False in case of doubt.
pub(crate) fn is_anchored(pattern: &str) -> bool {
    let pattern = pattern.trim_start_matches("(?i)");
    let rest = pattern.strip_prefix('^').or(pattern.strip_prefix(r"\A"));
    let Some(mut rest) = rest.filter(|it| !it.starts_with(['?', '*', '{'])) else {
        return false;
    };
    let (mut groups, mut classes) = (0_usize, 0_usize);
    loop {
        let mut letters = rest.chars();
        match (letters.next(), classes) {
            (None, _) => return true,
            (Some('\\'), _) => _ = letters.next(),
            (Some('['), _) if rest.starts_with("[]") || rest.starts_with("[^]") => return false,
            (Some('['), _) => classes += 1,
            (Some(']'), 1..) => classes -= 1,
            (Some('('), 0) => groups += 1,
            (Some(')'), 0) => groups = groups.saturating_sub(1),
            (Some('|'), 0) if groups == 0 => return false,
            _ => {}
        }
        rest = letters.as_str();
    }
}

/// Reads `[:alpha:]` or `[:^alpha:]`. Returns it as a nested class, and the text after it.
fn posix_class(text: &str) -> Option<(String, &str)> {
    let (name, rest) = text.strip_prefix("[:")?.split_once(":]")?;
    let (negation, name) = name
        .strip_prefix('^')
        .map_or(("", name), |name| ("^", name));
    let (_, ranges) = POSIX_CLASSES.iter().find(|(known, _)| *known == name)?;
    Some((format!("[{negation}{ranges}]"), rest))
}
