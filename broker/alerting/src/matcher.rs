//! Conditions on labels, written as in Alertmanager: `shop="amber"`, `shop!=amber`,
//! `severity=~"page|ticket"`, `shop!~"test-.*"`.
//!
//! A label that an alert lacks counts as empty. A pattern has Go's syntax, and must match the whole
//! value.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use streamgauge_common::regexp::{Regex, RegexBudget, from_go};

use super::alert::{ALERT, ALERT_NAME, Change, NULL};

#[derive(Debug, Clone)]
pub struct Matcher {
    pub name: String,
    pub value: String,
    test: Test,
    /// The memory that the compiled pattern uses.
    bytes: usize,
    dialect: Dialect,
}

/// The syntax and semantics of a matcher.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// `alert` is short for `alertname`.
    #[default]
    Native,
    Alertmanager,
}

impl Dialect {
    /// Returns Alertmanager's name for the label that this dialect calls `name`.
    pub(crate) fn label_name(self, name: &str) -> &str {
        match (self, name) {
            (Self::Native, ALERT) => ALERT_NAME,
            _ => name,
        }
    }

    pub(crate) fn label<'c>(self, change: &'c Change, name: &str) -> Option<&'c str> {
        match self.label_name(name) {
            ALERT_NAME => Some(&change.alert),
            name => change.labels.get(name).map(String::as_str),
        }
    }
}

#[derive(Debug, Clone)]
enum Test {
    Equal,
    NotEqual,
    Like(Regex),
    NotLike(Regex),
}

impl Matcher {
    /// Creates a matcher that requires the label `name` to equal `value`.
    pub fn equal(name: &str, value: &str) -> Matcher {
        Matcher {
            name: known_name(name).to_owned(),
            value: value.to_owned(),
            test: Test::Equal,
            bytes: 0,
            dialect: Dialect::Native,
        }
    }

    /// Creates a matcher that requires the label `name` to match the regex `value`.
    pub(crate) fn like(name: &str, value: &str, budget: &mut RegexBudget) -> Result<Self, String> {
        let equal = Matcher::equal("_", value).to_string();
        let like = Matcher::parse_within(&equal.replacen('=', "=~", 1), budget)?;
        let name = known_name(name).to_owned();
        Ok(Matcher { name, ..like })
    }

    /// Parses a comma-separated list of matchers, optionally in braces: `{shop="a", team=db}`.
    pub(crate) fn parse_list(text: &str, budget: &mut RegexBudget) -> Result<Vec<Self>, String> {
        let text = text.trim();
        let inner = text.strip_prefix('{').and_then(|it| it.strip_suffix('}'));
        let matchers = split_list(inner.unwrap_or(text)).map(|part| {
            let part = with_double_quotes(part);
            let mut matcher = Matcher::parse_within(&part, budget)?;
            // Reject unquoted names with these characters, which would parse but match nothing.
            let is_plain = !matcher.name.contains(['{', '}', '\'', ' ']);
            let name = unquoted(&matcher.name).filter(|name| is_plain || *name != matcher.name);
            let name =
                name.ok_or_else(|| format!("{part:?} does not begin with a label's name"))?;
            let is_doubled = part.split_once('=').is_some_and(|it| it.1.starts_with('='));
            if is_doubled && matcher.value.starts_with('=') {
                return Err(format!("{part:?}: the operator is =, not =="));
            }
            if !part.trim_end().ends_with('"') {
                refuse_several(&part, &matcher.value)?;
            }
            matcher.name = known_name(&name).to_owned();
            Ok(matcher)
        });
        matchers.collect()
    }

    /// Like [`Matcher::parse_list`] with Alertmanager's meanings: only double quotes are quotes,
    /// and all that follows the operator is the value.
    pub(crate) fn parse_verbatim(
        text: &str,
        budget: &mut RegexBudget,
    ) -> Result<Vec<Self>, String> {
        let text = text.trim();
        let text = text.strip_prefix('{').unwrap_or(text);
        let matchers = split_list(text.strip_suffix('}').unwrap_or(text)).map(|part| {
            let (name, _) = part.split_at(part.find(['=', '!']).unwrap_or_default());
            let name =
                Some(name.trim()).filter(|it| it.starts_with('"') || !it.contains([' ', '\'']));
            let name = name.and_then(unquoted);
            let name =
                name.ok_or_else(|| format!("{part:?} does not begin with a label's name"))?;
            // Process escape sequences in unquoted values too.
            let unescaped = unquoted(&format!("\"{part}\""));
            let matcher = Matcher::parse_within(unescaped.as_deref().unwrap_or(part), budget)?;
            Ok(matcher.on(&name, Dialect::Alertmanager))
        });
        matchers.collect()
    }

    /// Changes the matcher to test the label `name`, as interpreted in `dialect`.
    pub(crate) fn on(self, name: &str, dialect: Dialect) -> Matcher {
        let name = match dialect {
            Dialect::Native => known_name(name).to_owned(),
            Dialect::Alertmanager => name.to_owned(),
        };
        Matcher {
            name,
            dialect,
            ..self
        }
    }

    /// See [`Dialect::label_name`].
    pub fn label_name(&self) -> &str {
        self.dialect.label_name(&self.name)
    }

    pub fn parse(text: &str) -> Result<Matcher, String> {
        Matcher::parse_within(text, &mut RegexBudget::for_request())
    }

    /// Parses one matcher. Its regex counts against `budget`, which several matchers share.
    pub fn parse_within(text: &str, budget: &mut RegexBudget) -> Result<Matcher, String> {
        let expected = || format!("{text:?} is not a label matcher such as shop=\"amber\"");
        let at = text.find(['=', '!']).ok_or_else(expected)?;
        let (name, rest) = text.split_at(at);
        let name = name.trim();
        let operators = ["=~", "!~", "!=", "="];
        let operator = operators.into_iter().find(|sign| rest.starts_with(sign));
        let operator = operator.ok_or_else(expected)?;
        if name.is_empty() {
            return Err(expected());
        }
        let value = unquoted(rest[operator.len()..].trim()).ok_or_else(expected)?;
        let used_before = budget.used_bytes();
        let mut pattern = || {
            let mut compile = |pattern: &str| budget.compile(&format!("^(?:{pattern})$"));
            // Fall back to Rust's regex syntax, which a stored silence may use.
            let pattern =
                compile(&from_go(&value)).or_else(|reason| compile(&value).or(Err(reason)));
            pattern.map_err(|reason| format!("{text:?}: {reason}"))
        };
        let test = match operator {
            "=~" => Test::Like(pattern()?),
            "!~" => Test::NotLike(pattern()?),
            "!=" => Test::NotEqual,
            _ => Test::Equal,
        };
        Ok(Matcher {
            name: known_name(name).to_owned(),
            value,
            test,
            bytes: budget.used_bytes() - used_before,
            dialect: Dialect::Native,
        })
    }

    pub(crate) fn pattern_bytes(&self) -> usize {
        self.bytes
    }

    pub fn matches(&self, change: &Change) -> bool {
        self.matches_value(self.dialect.label(change, &self.name).unwrap_or_default())
    }

    /// Whether the matcher matches an alert that lacks the label.
    pub fn matches_nothing(&self) -> bool {
        self.matches_value("")
    }

    pub fn matches_value(&self, value: &str) -> bool {
        match &self.test {
            Test::Equal => value == self.value,
            Test::NotEqual => value != self.value,
            Test::Like(pattern) => pattern.is_match(value),
            Test::NotLike(pattern) => !pattern.is_match(value),
        }
    }

    pub fn operator(&self) -> &'static str {
        match self.test {
            Test::Equal => "=",
            Test::NotEqual => "!=",
            Test::Like(_) => "=~",
            Test::NotLike(_) => "!~",
        }
    }
}

/// Splits at the commas outside of double quotes.
fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let parts = text.split(move |letter| {
        is_quoted ^= letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        letter == ',' && !is_quoted
    });
    parts.filter(|part| !part.trim().is_empty())
}

/// Whether all matchers match the alert. A NULL label counts as missing, unless the matcher's value
/// contains `null`.
pub(crate) fn all_match(matchers: &[Matcher], change: &Change) -> bool {
    matchers.iter().all(|matcher| {
        match change.is_null(&matcher.name) && !matcher.value.contains(NULL) {
            true => matcher.matches_nothing(),
            false => matcher.matches(change),
        }
    })
}

/// Replaces single or typographic quotes around a label or matcher value with double quotes.
pub(crate) fn with_double_quotes(text: &str) -> String {
    let quotes = [('\'', '\''), ('‘', '’'), ('“', '”'), ('„', '“')];
    let replaced = quotes.into_iter().find_map(|(open, close)| {
        let (head, value) = text.trim_end().strip_suffix(close)?.split_once(open)?;
        let is_value = head.trim_end().ends_with(['=', '~']) && !text.contains('"');
        is_value.then(|| format!("{head}\"{value}\""))
    });
    replaced.unwrap_or_else(|| text.to_owned())
}

/// Rejects an unquoted value that appears to contain another label, as in `a=b c=d`.
pub(crate) fn refuse_several(text: &str, value: &str) -> Result<(), String> {
    match value.split([' ', ';']).skip(1).any(begins_with_label) {
        true => Err(format!(
            "{text:?} seems to hold several labels; separate them with commas, or put the value \
             in double quotes"
        )),
        false => Ok(()),
    }
}

pub(crate) fn begins_with_label(text: &str) -> bool {
    let name = text.split_once('=').map(|(name, _)| name);
    name.is_some_and(|name| is_name(name.trim_end_matches('!').trim()))
}

pub(crate) fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.contains(|it: char| it.is_whitespace() || "!:;,{}'\"".contains(it))
}

/// Normalises the label name `alertname` to its native alias `alert`.
fn known_name(name: &str) -> &str {
    match name {
        ALERT_NAME => ALERT,
        name => name,
    }
}

/// Unquotes and unescapes a value if it is quoted. Returns `None` if the quoting is invalid.
fn unquoted(text: &str) -> Option<String> {
    let Some(inner) = text.strip_prefix('"') else {
        return Some(text.to_owned());
    };
    let mut value = String::new();
    let mut letters = inner.chars();
    loop {
        match letters.next()? {
            '"' => break,
            '\\' => match letters.next()? {
                'n' => value.push('\n'),
                // Keep the backslash of other escapes, which belong to the regex.
                letter if !matches!(letter, '"' | '\\') => value.extend(['\\', letter]),
                letter => value.push(letter),
            },
            letter => value.push(letter),
        }
    }
    letters.next().is_none().then_some(value)
}

impl fmt::Display for Matcher {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.replace('\\', r"\\");
        let value = value.replace('"', "\\\"").replace('\n', r"\n");
        write!(formatter, "{}{}\"{value}\"", self.name, self.operator())
    }
}

impl PartialEq for Matcher {
    fn eq(&self, other: &Matcher) -> bool {
        (self.label_name(), self.operator(), &self.value)
            == (other.label_name(), other.operator(), &other.value)
    }
}

/// In a stored matcher, denotes a label called `alert`. Unquoted, that means the alert's name.
const QUOTED_ALERT: &str = "\"alert\"";

impl Serialize for Matcher {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.label_name() {
            ALERT => serializer.serialize_str(&self.to_string().replacen(ALERT, QUOTED_ALERT, 1)),
            _ => serializer.collect_str(self),
        }
    }
}

impl<'de> Deserialize<'de> for Matcher {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Matcher, D::Error> {
        let text = String::deserialize(deserializer)?;
        let matcher = Matcher::parse(&text).map_err(D::Error::custom)?;
        Ok(match matcher.name == QUOTED_ALERT {
            true => matcher.on(ALERT, Dialect::Alertmanager),
            false => matcher,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::State;
    use crate::alert::tests::change;

    #[test]
    fn a_doubled_equals_sign_in_a_list_is_refused() {
        let parse = |text| Matcher::parse_list(text, &mut RegexBudget::for_request());
        for text in ["team==db", "team == db", "a=b, team==\"db\""] {
            assert!(parse(text).unwrap_err().contains("not =="), "{text}");
        }
        for text in ["team=\"=db\"", "team!~a==b"] {
            assert!(parse(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn all_four_kinds_match_as_in_alertmanager() {
        let amber = change("amber", State::Firing);
        for (text, expected) in [
            ("shop=amber", true),
            ("shop = \"amber\"", true),
            ("shop!=amber", false),
            ("shop=~am.*", true),
            ("shop=~am", false),
            ("shop=~\"elm|amber\"", true),
            ("shop!~elm|birch", true),
            ("shop!~/users/{id}", true),
            ("shop=~\\Qam\\E\\p{L}+", true),
            ("team=\"\"", true),
            ("team!=\"\"", false),
            ("alert=RevenueDropped", true),
            ("alertname=~Revenue.+", true),
        ] {
            let matcher = Matcher::parse(text).unwrap();
            assert_eq!(matcher.matches(&amber), expected, "{text}");
            assert_eq!(Matcher::parse(&matcher.to_string()).unwrap(), matcher);
        }
    }

    #[test]
    fn values_keep_their_quotes_and_patterns_their_escapes() {
        let matcher = Matcher::parse(r#"name="a \"b\" \\ c""#).unwrap();
        assert_eq!(matcher.value, r#"a "b" \ c"#);
        assert_eq!(Matcher::parse(r#"name=~"1\.5""#).unwrap().value, r"1\.5");
    }

    #[test]
    fn what_is_no_condition_is_refused() {
        for text in [
            "",
            "shop",
            "=x",
            "shop!amber",
            "shop=\"a",
            "shop=\"a\"b",
            "a=~(",
        ] {
            assert!(Matcher::parse(text).is_err(), "{text}");
        }
        assert!(Matcher::parse("a=~(((x{99}){99}){99}){99}").is_err());
    }
}
