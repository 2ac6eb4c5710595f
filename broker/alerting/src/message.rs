//! A notification about a group of alerts, and its human-readable text.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::alert::bounds::truncated;
use super::alert::{ALERT_NAME, Change, DATA_STOPPED, Time};
use super::incident::is_unnotified;
use super::records::{EVENTS, ROUTE};
use super::state::{Delivery, Reported};
use super::view;

/// The maximum number of alerts listed in the plain text. The rest are only counted.
const ALERTS_IN_TEXT_MAX: usize = 200;
/// The maximum length of the alert names in a title, and separately of their labels.
const TITLE_PART_BYTES_MAX: usize = 200;
/// The maximum length of a line in the plain text.
pub(crate) const LINE_BYTES_MAX: usize = 4_096;

/// PagerDuty's severities, the highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Critical,
    Error,
    Warning,
    Info,
}

impl Severity {
    /// Parses the alert's `severity` label. A missing or unknown value gives `Error`.
    pub fn of(change: &Change) -> Severity {
        Severity::named(change.label("severity").unwrap_or_default())
    }

    pub fn named(label: &str) -> Severity {
        match label.to_ascii_lowercase().as_str() {
            "critical" | "page" => Self::Critical,
            "warning" | "ticket" => Self::Warning,
            "info" => Self::Info,
            _ => Self::Error,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Info => "info",
        }
    }
}

/// A notification, from which each receiver's payload is built.
pub struct Message {
    pub receiver: String,
    /// The group's values for the labels in `group_by`.
    pub group: BTreeMap<String, String>,
    /// The alerts to report, with firing alerts first.
    pub alerts: Vec<Reported>,
    /// The number of alerts omitted from `alerts`.
    pub left_out: usize,
    /// The base URL of the web UI.
    pub external_url: String,
}

impl Message {
    pub fn new(mut delivery: Delivery, external_url: String) -> Message {
        delivery.group.labels.remove(ROUTE);
        if delivery.group.labels.remove(EVENTS).is_some() {
            delivery.alerts.sort_by_key(|it| it.change.began_at());
        }
        Message {
            receiver: delivery.group.receiver,
            group: delivery.group.labels,
            alerts: delivery.alerts,
            left_out: delivery.content.left_out,
            external_url,
        }
    }

    pub fn is_firing(&self) -> bool {
        self.alerts.iter().any(|alert| alert.is_firing)
    }

    /// The first event, if the message is about events.
    pub(crate) fn first_event(&self) -> Option<&Change> {
        let first = self.alerts.first().map(|alert| &*alert.change);
        first.filter(|change| change.is_event)
    }

    /// Whether the message has an alert that resolved before the receiver was notified of it.
    pub(crate) fn has_unnotified(&self) -> bool {
        self.alerts.iter().any(|alert| is_unnotified(&alert.change))
    }

    /// Returns the alerts with firing ones first, then by descending severity.
    pub(crate) fn by_importance(&self) -> impl Iterator<Item = &Reported> {
        let mut alerts = Vec::from_iter(&self.alerts);
        alerts.sort_by_cached_key(|alert| (!alert.is_firing, Severity::of(&alert.change)));
        alerts.into_iter()
    }

    /// Joins the distinct alert names, truncated to fit in a title.
    fn names(&self) -> String {
        let (mut names, mut bytes) = (Vec::new(), 0);
        for alert in self.by_importance() {
            let name = alert.change.alert.as_str();
            if bytes <= TITLE_PART_BYTES_MAX && !names.contains(&name) {
                bytes += name.len() + 1;
                names.push(name);
            }
        }
        truncated(&names.join(", "), TITLE_PART_BYTES_MAX)
    }

    /// Returns the key that identifies the alert group in all of its messages.
    pub fn group_key(&self) -> String {
        self.group_key_in(None)
    }

    pub(crate) fn group_key_in(&self, route: Option<&str>) -> String {
        let labels = self.group.iter();
        let labels: Vec<String> = labels
            .map(|(name, value)| format!("{name}={value:?}"))
            .collect();
        let route = route.map(|id| format!("/{id}"));
        let route = route.unwrap_or_default();
        format!("{}{route}:{{{}}}", self.receiver, labels.join(","))
    }

    /// The entries that are the same in the labels or annotations of all alerts.
    pub fn common<'m>(
        &'m self,
        entries: impl Fn(&'m Change) -> BTreeMap<&'m str, &'m str>,
    ) -> BTreeMap<&'m str, &'m str> {
        let mut alerts = self.alerts.iter().map(|alert| entries(&alert.change));
        let mut common = alerts.next().unwrap_or_default();
        for other in alerts {
            common.retain(|name, value| other.get(name) == Some(value));
        }
        common
    }

    pub fn common_labels(&self) -> BTreeMap<&str, &str> {
        self.common(Change::all_labels)
    }

    /// Returns the web UI link for `alerts`, or an empty string if there is no external URL. The
    /// time range of a firing alert's chart ends at `now_ms`.
    pub(crate) fn link_to(&self, alerts: &[Reported], now_ms: i64) -> String {
        match (self.external_url.as_str(), alerts) {
            ("", _) => String::new(),
            (url, [alert]) => format!("{url}/{}", view::fragment(&alert.change, now_ms)),
            (url, _) => format!("{url}/{}", view::ALERTS),
        }
    }

    /// Returns a one-line summary, such as `RevenueDropped (shop amber) is firing`.
    pub fn title(&self) -> String {
        let firing = self.alerts.iter().filter(|alert| alert.is_firing).count();
        let over = self.alerts.len() - firing;
        let name = self.names();
        let named = self.group.iter().filter(|(label, _)| *label != ALERT_NAME);
        let mut whose: Vec<String> = named
            .map(|(label, value)| format!("{label} {value}"))
            .collect();
        if let [alert] = self.alerts.as_slice() {
            whose = columns(&alert.change);
        }
        let whose = match whose.is_empty() {
            true => String::new(),
            false => format!(" ({})", truncated(&whose.join(", "), TITLE_PART_BYTES_MAX)),
        };
        let has_expired = self.alerts.iter().all(|alert| alert.change.has_expired());
        let state = match (firing, over) {
            (1, _) if self.first_event().is_some() && self.left_out == 0 => return name + &whose,
            _ if self.first_event().is_some() => format!("{} events", firing + self.left_out),
            (0, 1) if has_expired => format!("has ended: {DATA_STOPPED}"),
            (0, over) if has_expired => format!("{over} ended: {DATA_STOPPED}"),
            (_, 0) if self.left_out > 0 => format!("{} firing", firing + self.left_out),
            (1, 0) => "is firing".to_owned(),
            (0, 1) if self.has_unnotified() => "fired and is resolved".to_owned(),
            (0, 1) => "is resolved".to_owned(),
            (firing, 0) => format!("{firing} firing"),
            (0, over) => format!("{over} resolved"),
            (firing, over) => format!("{firing} firing, {over} resolved"),
        };
        match state.starts_with(char::is_alphabetic) {
            true => format!("{name}{whose} {state}"),
            false => format!("{name}{whose}: {state}"),
        }
    }

    /// The message as plain text.
    pub fn text(&self) -> String {
        self.text_with(|alerts| self.link_to(alerts, 0), |_| None)
    }

    /// Renders the plain text. If `templated` returns text for an alert, that replaces its lines.
    pub(crate) fn text_with(
        &self,
        link_to: impl Fn(&[Reported]) -> String,
        templated: impl Fn(&Reported) -> Option<String>,
    ) -> String {
        let mut text = String::new();
        for alert in self.by_importance().take(ALERTS_IN_TEXT_MAX) {
            if let Some(templated) = templated(alert) {
                text.extend([templated.as_str(), "\n\n"]);
                continue;
            }
            let Reported { change, is_firing } = alert;
            // Writing to a string cannot fail.
            let mut line = |indent: &str, line: &str| {
                let _ = writeln!(text, "{indent}{}", truncated(line, LINE_BYTES_MAX));
            };
            line("", &change.summary());
            line("  ", &details(change, *is_firing));
            if !change.expr.is_empty() {
                line("  ", &condition(change));
            }
            let link = link_to(std::slice::from_ref(alert));
            if self.alerts.len() > 1 && !link.is_empty() {
                line("  ", &link);
            }
            text.push('\n');
        }
        let more = self.left_out + self.alerts.len().saturating_sub(ALERTS_IN_TEXT_MAX);
        if more > 0 {
            let _ = writeln!(text, "and {more} more\n");
        }
        let _ = writeln!(text, "{}", link_to(&self.alerts));
        text
    }
}

/// Formats the alert's grouping columns, or all its labels if the record has no such columns.
fn columns(change: &Change) -> Vec<String> {
    let labels = match change.group.is_empty() {
        true => Vec::from_iter(change.shown_labels()),
        false => Vec::from_iter(&change.group),
    };
    labels
        .into_iter()
        .map(|(name, value)| format!("{name} {value}"))
        .collect()
}

pub(crate) fn status(is_firing: bool) -> &'static str {
    match is_firing {
        true => "firing",
        false => "resolved",
    }
}

pub(crate) fn annotations(change: &Change) -> BTreeMap<&str, &str> {
    let annotations = change.annotations.iter();
    annotations
        .map(|(name, text)| (name.as_str(), text.as_str()))
        .collect()
}

/// Formats the alert's name, state, time and labels as one line.
pub fn details(change: &Change, is_firing: bool) -> String {
    let (began, ended) = (change.began_at(), ended_at(change));
    let state = match is_firing {
        _ if change.is_event => format!("at {began}"),
        true => format!("firing since {began}"),
        false if is_unnotified(change) => format!("fired from {began} to {ended}"),
        false => format!("resolved at {ended}"),
    };
    let state = match change.reason.as_ref().filter(|_| !is_firing) {
        Some(reason) => format!("{state} ({reason})"),
        None => state,
    };
    let labels = change.shown_labels();
    let labels: Vec<String> = labels
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    format!("{} {state}  {}", change.alert, labels.join(" "))
        .trim_end()
        .to_owned()
}

/// Formats the rule's condition with its current value.
pub fn condition(change: &Change) -> String {
    match change.value.is_null() || change.is_event {
        true => change.expr.clone(),
        false => format!("{}, now {}", change.expr, change.value_text(&change.value)),
    }
}

/// Returns when the alert resolved: the end of the window that resolved it.
pub fn ended_at(change: &Change) -> Time {
    change.window_end.max(change.began_at())
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::alert::State;
    use crate::alert::tests::change;

    pub fn message(alerts: &[(&str, bool)]) -> Message {
        let alerts = alerts.iter().map(|(shop, is_firing)| Reported {
            change: Arc::new(change(
                shop,
                match is_firing {
                    true => State::Firing,
                    false => State::Resolved,
                },
            )),
            is_firing: *is_firing,
        });
        Message {
            receiver: "ops".to_owned(),
            group: [(ALERT_NAME.to_owned(), "RevenueDropped".to_owned())].into(),
            alerts: alerts.collect(),
            left_out: 0,
            external_url: "http://gauge.example:9644".to_owned(),
        }
    }

    #[test]
    fn a_title_says_what_happened() {
        for (alerts, expected) in [
            (
                &[("amber", true)][..],
                "RevenueDropped (shop amber) is firing",
            ),
            (
                &[("amber", false)],
                "RevenueDropped (shop amber) is resolved",
            ),
            (
                &[("amber", true), ("elm", true)],
                "RevenueDropped: 2 firing",
            ),
            (
                &[("amber", true), ("elm", false)],
                "RevenueDropped: 1 firing, 1 resolved",
            ),
        ] {
            assert_eq!(message(alerts).title(), expected);
        }
    }

    #[test]
    fn the_text_has_the_summary_the_condition_and_the_time() {
        let text = message(&[("amber", true), ("elm", false)]).text();
        for part in [
            "amber took 12 in a minute\n  RevenueDropped firing since 2026-12-17T10:01:00.000Z  severity=page shop=amber\n",
            "  revenue < 100, now 12.3\n",
            "RevenueDropped resolved at 2026-12-17T10:01:00.000Z",
            "http://gauge.example:9644/#/alerts\n",
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
    }

    #[test]
    fn a_value_is_rounded_in_texts() {
        let mut change = change("amber", State::Firing);
        (change.value, change.annotations) = ((0.28 / 3.0).into(), BTreeMap::new());
        assert_eq!(condition(&change), "revenue < 100, now 0.0933");
        assert_eq!(change.summary(), condition(&change));
    }

    #[test]
    fn only_what_all_alerts_share_is_common() {
        let message = message(&[("amber", true), ("elm", false)]);
        let common = message.common_labels();
        assert_eq!(
            common,
            [(ALERT_NAME, "RevenueDropped"), ("severity", "page")].into()
        );
        assert_eq!(message.group_key(), "ops:{alertname=\"RevenueDropped\"}");
    }
}
