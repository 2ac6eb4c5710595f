//! Users' regular expressions: one memory budget for all patterns of a declaration or a request,
//! and the syntax of Go, which Prometheus and Alertmanager use.

mod cache;
mod search;

use regex_automata::meta::BuildError;

pub use search::{Groups, Regex};

/// The maximum memory of one compiled pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// The minimum that a pattern is charged to a budget.
const PATTERN_BYTES_MIN: usize = 16 << 10;
const DECLARATION_BYTES_MAX: usize = 32 << 20;

/// A memory budget that a set of compiled patterns shares.
#[derive(Clone, Copy, Debug)]
pub struct RegexBudget {
    bytes_max: usize,
    used_bytes: usize,
}

impl RegexBudget {
    pub const fn for_declaration() -> RegexBudget {
        RegexBudget {
            bytes_max: DECLARATION_BYTES_MAX,
            used_bytes: 0,
        }
    }

    pub const fn for_request() -> RegexBudget {
        RegexBudget {
            bytes_max: 8 << 20,
            used_bytes: 0,
        }
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    /// Compiles a pattern and charges it to the budget. The error is a reason for the user.
    pub fn compile(&mut self, pattern: &str) -> Result<Regex, String> {
        self.check(PATTERN_BYTES_MIN)?;
        let Compiled { regex, bytes } = cache::compiled(pattern);
        // Charge a pattern even if it is too large: it took as long to compile as one that just
        // fits.
        self.check(bytes)?;
        self.used_bytes += bytes;
        regex
    }

    fn check(&mut self, bytes: usize) -> Result<(), String> {
        if self.used_bytes + bytes <= self.bytes_max {
            return Ok(());
        }
        // Exhaust the budget, so that further patterns are rejected without being compiled.
        self.used_bytes = self.bytes_max;
        Err(format!(
            "the regular expressions need more than {} MiB together; help: use fewer of them, or \
             smaller repeat counts",
            self.bytes_max >> 20
        ))
    }
}

struct Compiled {
    regex: Result<Regex, String>,
    /// The bytes that the pattern is charged to a budget.
    bytes: usize,
}

impl Compiled {
    fn new(pattern: &str) -> Compiled {
        // Find the charge by doubling the size limit until the pattern compiles. The limit applies
        // during compilation, which takes more memory than its result.
        let mut bytes = PATTERN_BYTES_MIN;
        let regex = loop {
            match Regex::build(pattern, bytes) {
                Err(error) if error.size_limit().is_some() && bytes < PATTERN_BYTES_MAX => {
                    bytes *= 2
                }
                built => break built.map_err(|error| reason_of(&error)),
            }
        };
        // Charge more for many groups: a search stores all their positions for each automaton
        // state.
        bytes *= 1 + regex.as_ref().map_or(0, Regex::captures_len) / 16;
        Compiled { regex, bytes }
    }
}

/// Compiles the pattern of a source's format. Every search captures groups, so its one-pass DFA is
/// allowed the full `PATTERN_BYTES_MAX`.
pub fn for_format(pattern: &str) -> Option<Regex> {
    Regex::build(pattern, PATTERN_BYTES_MAX).ok()
}

fn reason_of(error: &BuildError) -> String {
    let error = match (error.syntax_error(), error.size_limit()) {
        (Some(syntax), _) => syntax.to_string(),
        (_, Some(_)) => "it needs more than 1 MiB; help: use smaller repeat counts".to_owned(),
        _ => error.to_string(),
    };
    // Keep only the last line of the error. The earlier ones only illustrate its position.
    let reason = error
        .lines()
        .last()
        .unwrap_or_default()
        .trim_start_matches("error: ");
    format!("the regular expression cannot be used: {reason}")
}

/// Rewrites a pattern in Go's syntax for Rust's `regex`.
pub fn from_go(pattern: &str) -> String {
    let (mut rust, mut rest, mut is_in_class) = (String::new(), pattern, false);
    while let Some(letter) = rest.chars().next() {
        let verbatim = match letter {
            '\\' => {
                rest = escape_from_go(rest, &mut rust);
                continue;
            }
            '[' if !is_in_class => {
                is_in_class = true;
                // A `]` at the beginning of a class is a literal character.
                ["[^]", "[^", "[]", "["]
                    .into_iter()
                    .find(|start| rest.starts_with(start))
            }
            '[' => named_class(rest),
            ']' if is_in_class => {
                is_in_class = false;
                Some("]")
            }
            // Escape these characters, since Rust uses them as set operators inside a class.
            '&' | '~' if is_in_class => None,
            '{' if !is_in_class => repeat_count(rest),
            _ => rest.get(..letter.len_utf8()),
        };
        match verbatim {
            Some(text) => rust.push_str(text),
            None => rust.extend(['\\', letter]),
        }
        rest = &rest[verbatim.map_or(letter.len_utf8(), str::len)..];
    }
    rust
}

/// Translates the escape sequence at the start of `text` into `rust`, and returns the rest.
fn escape_from_go<'t>(text: &'t str, rust: &mut String) -> &'t str {
    let mut letters = text.chars();
    let (escaped, rest) = (letters.nth(1), letters.as_str());
    rust.push_str(match escaped {
        Some('d') => "[0-9]",
        Some('D') => "[^0-9]",
        Some('w') => "[0-9A-Za-z_]",
        Some('W') => "[^0-9A-Za-z_]",
        Some('s') => r"[\t\n\f\r\x20]",
        Some('S') => r"[^\t\n\f\r\x20]",
        Some('b') => r"(?-u:\b)",
        Some('B') => r"(?-u:\B)",
        Some('<') => r"\x3C",
        Some('>') => r"\x3E",
        Some('Q') => {
            let (literal, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
            rust.push_str(&regex::escape(literal));
            return rest;
        }
        Some('p' | 'P' | 'x' | 'u' | 'U') if rest.starts_with('{') => {
            let (whole, rest) = text.split_at(text.find('}').map_or(text.len(), |at| at + 1));
            rust.push_str(whole);
            return rest;
        }
        _ => &text[..text.len() - rest.len()],
    });
    rest
}

/// The named class, such as `[:alpha:]`, at the start of `text`, if there is one.
fn named_class(text: &str) -> Option<&str> {
    let name = text.strip_prefix("[:")?;
    let rest = name.trim_start_matches(|letter: char| letter == '^' || letter.is_ascii_lowercase());
    text.get(..text.len() - rest.strip_prefix(":]")?.len())
}

/// The `{n}`, `{n,}` or `{n,m}` at the start of `text`, if any. Go treats other braces as literals.
fn repeat_count(text: &str) -> Option<&str> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let rest = text
        .strip_prefix('{')?
        .strip_prefix(is_digit)?
        .trim_start_matches(is_digit);
    let rest = rest
        .strip_prefix(',')
        .map_or(rest, |rest| rest.trim_start_matches(is_digit));
    text.get(..text.len() - rest.strip_prefix('}')?.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        for (pattern, matched, unmatched) in [
            ("/users/{id}", "/users/{id}", "/users/7"),
            ("a{2}b{1,}c{1,2}d{,1}", "aabcd{,1}", "aabcd"),
            (r"\Qa.b*\E+", "a.b**", "axb"),
            (r"\Q(a", "(a", "a"),
            (r"\p{L}\p{Greek}\x{41}", "üαA", "1αA"),
            (r"\<a\>", "<a>", "a"),
            (r"\w+", "a_1", "ü"),
            (r"[^\d\s]\W", "٣ü", "3ü"),
            (r"a\bü", "aü", "ab"),
            ("[[a]+", "[a", "b"),
            ("[]a{]+", "]a{", "b"),
            ("[a&&b~~]+", "a&b~", "c"),
            ("[[:upper:]x]+", "Ax", ":"),
            (r"\{\\d", r"{\d", r"{\1"),
        ] {
            let regex = for_format(&format!("^(?:{})$", from_go(pattern))).unwrap();
            assert!(
                regex.is_match(matched) && !regex.is_match(unmatched),
                "{pattern}"
            );
        }
    }

    #[test]
    fn patterns_are_charged_by_their_size_and_their_groups() {
        let count = |pattern: &str| {
            let mut budget = RegexBudget::for_request();
            (0..)
                .take_while(|_| budget.compile(pattern).is_ok())
                .count()
        };
        assert_eq!(count("a+"), 512);
        assert_eq!(count(r"\w+"), 128);
        assert_eq!(count("a{25000}"), 8);
        assert_eq!(count(&("(a)".repeat(200) + "a{20000}")), 0);
    }

    #[test]
    fn patterns_that_are_too_large_exhaust_the_budget() {
        let mut budget = RegexBudget::for_request();
        let errors = (0..20).map(|_| budget.compile("a{99999}").unwrap_err());
        assert_eq!(errors.take_while(|it| !it.contains("together")).count(), 8);
    }
}
