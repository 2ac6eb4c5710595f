//! Label matchers, and the selectors that consist of them.

use streamgauge_common::regexp::Regex;

use super::value::{Labels, label};

/// Chooses series by their labels.
#[derive(Debug, Clone)]
pub struct Selector {
    pub matchers: Vec<Matcher>,
    pub offset_ms: i64,
}

#[derive(Debug, Clone)]
pub struct Matcher {
    pub label: String,
    pub(super) condition: Condition,
}

#[derive(Debug, Clone)]
pub(super) enum Condition {
    Is(String),
    IsNot(String),
    Matches(Regex),
    MatchesNot(Regex),
}

impl Selector {
    /// Creates a selector that matches all series that have `label`.
    pub fn with_label(label: &str) -> Selector {
        let matcher = Matcher {
            label: label.to_owned(),
            condition: Condition::IsNot(String::new()),
        };
        Selector {
            matchers: vec![matcher],
            offset_ms: 0,
        }
    }

    /// True if the labels satisfy all matchers.
    pub fn takes(&self, labels: &Labels) -> bool {
        let mut matchers = self.matchers.iter();
        matchers.all(|matcher| matcher.takes(label(labels, &matcher.label)))
    }
}

impl Matcher {
    /// True if the label value matches. For a missing label, pass the empty string.
    pub fn takes(&self, value: &str) -> bool {
        match &self.condition {
            Condition::Is(wanted) => value == wanted,
            Condition::IsNot(unwanted) => value != unwanted,
            Condition::Matches(regex) => regex.is_match(value),
            Condition::MatchesNot(regex) => !regex.is_match(value),
        }
    }

    /// The value of a matcher with `=`.
    pub(super) fn equals(&self) -> Option<&str> {
        match &self.condition {
            Condition::Is(value) => Some(value),
            _ => None,
        }
    }
}
