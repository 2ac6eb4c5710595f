//! Builds the link to an alert's chart in the web UI, for notifications and the UI's own lists.
//!
//! ```text
//! #/jobs/health?alert=Failing&rule=1f0c2ab7&column=errors&group.service=cart&from=…&to=…&at=…
//! ```
//!
//! The time range is fixed, so the link shows the incident long after it is over.

use percent_encoding::utf8_percent_encode;
use streamgauge_cluster::built_in_alert::LINK_DOWN;
use streamgauge_physical_plan::template::IN_URL;

use super::alert::bounds::LABEL_BYTES_MAX;
use super::alert::{Change, NULL, digest};
use super::blind::is_about_rule;
use super::built_in::{failing_receiver, is_brokers_own};

pub(crate) const ALERTS: &str = "#/alerts";
/// The byte limit for a link's alert name, columns and group, so that it fits in chat messages.
const SUBJECT_BYTES_MAX: usize = 1_500;
/// A group value that is too long for the link is matched by this many leading characters.
const MATCH_CHARACTERS: usize = 24;

/// The time range's margin before and after the alert, in windows, within the limits below.
const MARGIN_WINDOWS: i64 = 20;
const MARGIN_MS_MIN: i64 = 5 * 60_000;
const MARGIN_MS_MAX: i64 = 30 * 86_400_000;
/// The interval at which the record of an active alert is rewritten.
const RECORD_AGE_MS_MAX: i64 = 3_600_000;

/// The words in a rule's condition that are not column names.
const KEYWORDS: &str = "and or not is null true false case when then else end in between like as \
                        distinct from interval below above unlike usual window_start window_end \
                        window_time";

/// Returns the URL fragment, including `#`, of an alert's page. It is safe in markup links.
pub fn fragment(change: &Change, now_ms: i64) -> String {
    let section = |section: &str, name: &str| format!("#/{section}/{}", encoded(name));
    if is_brokers_own(change) {
        return match (change.labels.get("job"), change.labels.get("link")) {
            (Some(job), _) => section("jobs", job),
            (_, Some(link)) if change.alert == LINK_DOWN => section("links", link),
            _ if failing_receiver(change).is_some() => ALERTS.to_owned(),
            _ => "#/brokers".to_owned(),
        };
    }
    // Alerts from other applications may have no source, or one that is not a topic name.
    if !is_topic_name(&change.source) {
        return ALERTS.to_owned();
    }
    let job = section("jobs", &change.source);
    match is_about_rule(change) {
        true => job,
        false => format!("{job}?{}", chart_parameters(change, now_ms).join("&")),
    }
}

/// Returns a short hash of a rule's condition, which distinguishes rules with the same name.
pub fn rule_id(expr: &str) -> String {
    digest(expr).chars().take(8).collect()
}

/// Returns the distinct words of a condition that may be column names, in order of appearance.
pub fn names(expr: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for word in words(expr).filter(|word| !is_keyword(word)) {
        if !names.contains(&word) {
            names.push(word);
        }
    }
    names
}

fn chart_parameters(change: &Change, now_ms: i64) -> Vec<String> {
    let (mut parameters, mut bytes) = (Vec::new(), 0);
    let mut add = |name: &str, value: &str| {
        let parameter = format!("{}={}", encoded(name), encoded(value));
        let fits = bytes + parameter.len() < SUBJECT_BYTES_MAX;
        if fits {
            bytes += parameter.len() + 1;
            parameters.push(parameter);
        }
        fits
    };
    add("alert", &change.alert);
    add("rule", &rule_id(&change.expr));
    for column in compared(change) {
        add("column", column);
    }
    let mut too_long = None;
    for (name, key) in &change.group {
        // Prefer the label's value, which has all digits of a number, as the chart does.
        let label = change.labels.get(name).filter(|_| !key.is_empty());
        let value = label.filter(|it| !it.is_empty()).unwrap_or(key);
        let value = if change.is_null(name) { NULL } else { value };
        let is_truncated = value.len() + size_of::<char>() > LABEL_BYTES_MAX;
        if is_truncated || !add(&format!("group.{name}"), value) {
            too_long.get_or_insert(value);
        }
    }
    parameters.extend(too_long.map(|value| {
        let start = String::from_iter(value.chars().take(MATCH_CHARACTERS));
        format!("match={}", encoded(&start))
    }));
    if let Some((from, to)) = range(change, now_ms) {
        let at = change.began_at().milliseconds();
        parameters.push(format!("from={from}&to={to}&at={at}"));
    }
    parameters
}

/// Returns the result columns in the condition's first `and` or `or` operand that has any.
fn compared(change: &Change) -> Vec<&str> {
    // A no-data alert has no `values` to identify the columns, so infer them by exclusion.
    let is_column = |word: &str| match change.values.is_empty() {
        true => !is_keyword(word) && !change.group.contains_key(word),
        false => change.values.contains_key(word) && !is_keyword(word),
    };
    let mut columns = Vec::new();
    for word in words(&change.expr) {
        let ends_part = ["and", "or"].iter().any(|it| word.eq_ignore_ascii_case(it));
        if ends_part && !columns.is_empty() {
            break;
        }
        if is_column(word) && !columns.contains(&word) {
            columns.push(word);
        }
    }
    columns
}

/// Returns the chart's time range: from before the condition began to hold, until after the alert's
/// end or the current time.
fn range(change: &Change, now_ms: i64) -> Option<(i64, i64)> {
    let (start_ms, end_ms) = (change.window_start, change.window_end);
    let (start_ms, end_ms) = (start_ms.milliseconds(), end_ms.milliseconds());
    let since_ms = Some(change.since.milliseconds()).filter(|since_ms| *since_ms > 0)?;
    let window_ms = if start_ms > 0 { end_ms - start_ms } else { 0 };
    let margin_ms = (window_ms * MARGIN_WINDOWS).clamp(MARGIN_MS_MIN, MARGIN_MS_MAX);
    let mut last_ms = end_ms.max(since_ms);
    if !change.state.is_over() {
        // Extend the range in whole multiples of the margin, so that the link changes rarely.
        last_ms += (now_ms - last_ms).clamp(0, RECORD_AGE_MS_MAX) / margin_ms * margin_ms;
    }
    Some(((since_ms - margin_ms).max(1), last_ms + margin_ms))
}

/// Returns an expression's identifiers and keywords, skipping string literals and function names.
fn words(expr: &str) -> impl Iterator<Item = &str> {
    let is_sign = |letter: char| !letter.is_alphanumeric() && letter != '_';
    expr.split('\'').step_by(2).flat_map(move |code| {
        let pieces = code.split_inclusive(is_sign);
        let pieces = pieces.map(move |piece| (piece.trim_end_matches(is_sign), piece));
        let words = pieces.filter(|(word, piece)| is_keyword(word) || !piece.ends_with('('));
        let words = words.map(|(word, _)| word);
        words.filter(|word| word.starts_with(|it: char| it.is_alphabetic() || it == '_'))
    })
}

fn is_keyword(word: &str) -> bool {
    KEYWORDS.split(' ').any(|it| word.eq_ignore_ascii_case(it))
}

fn is_topic_name(name: &str) -> bool {
    let is_legal = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    (1..=249).contains(&name.len()) && name.chars().all(is_legal)
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, IN_URL).to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use percent_encoding::percent_decode_str;
    use proptest::prelude::*;
    use streamgauge_cluster::built_in_alert;

    use super::*;
    use crate::alert::State;
    use crate::alert::tests::{change, change_of_null};

    const MINUTE_MS: i64 = 60_000;

    fn parameter(change: &Change, now_ms: i64, wanted: &str) -> Vec<String> {
        let fragment = fragment(change, now_ms);
        let pairs = fragment.split_once('?').unwrap().1.split('&');
        let values = pairs.filter_map(|pair| pair.strip_prefix(wanted)?.strip_prefix('='));
        let decoded = |value| {
            percent_decode_str(value)
                .decode_utf8()
                .unwrap()
                .into_owned()
        };
        values.map(decoded).collect()
    }

    #[test]
    fn the_chart_has_the_columns_of_the_first_comparison() {
        for (expr, expected) in [
            ("revenue > 0.05 and orders > 50", "revenue"),
            ("100 < orders OR(revenue = 0)", "orders"),
            ("shop = 'orders' and abs(revenue) > 1e3", "revenue"),
            ("hour(window_end) between 8 and 20 and orders = 0", "orders"),
            (
                "revenue / nullif(orders, 0) < 5 and orders > 1",
                "revenue orders",
            ),
            ("\"orders\" below usual", "orders"),
        ] {
            let mut change = change("amber", State::Firing);
            change.expr = expr.to_owned();
            assert_eq!(parameter(&change, 0, "column").join(" "), expected);
            change.values.clear();
            assert_eq!(parameter(&change, 0, "column").join(" "), expected);
        }
    }

    #[test]
    fn the_range_covers_the_incident_whenever_the_link_is_made() {
        for state in [State::Firing, State::Resolved] {
            let change = change("amber", state);
            let end_ms = change.window_end.milliseconds();
            for minutes in [-5, 0, 19, 20, 59, 100_000] {
                let now_ms = end_ms + minutes * MINUTE_MS;
                let time = |name| parameter(&change, now_ms, name)[0].parse::<i64>().unwrap();
                assert_eq!(time("from"), change.since.milliseconds() - 20 * MINUTE_MS);
                let goes_on = state == State::Firing && minutes < 60;
                assert!(time("to") > if goes_on { now_ms.max(end_ms) } else { end_ms });
                assert!(time("to") <= end_ms + 80 * MINUTE_MS);
            }
        }
    }

    #[test]
    fn alerts_about_the_cluster_lead_to_their_sections() {
        for (name, label, expected) in [
            ("JobStopped", "job", "#/jobs/a"),
            ("BrokerDown", "broker", "#/brokers"),
            (LINK_DOWN, "link", "#/links/a"),
            ("OfAnApplication", "job", ALERTS),
        ] {
            let labels = BTreeMap::from([(label.to_owned(), "a".to_owned())]);
            let change = built_in_alert::firing(name, labels, String::new(), None, 1, 1);
            assert_eq!(fragment(&change, 1), expected);
        }
    }

    #[test]
    fn null_and_the_empty_string_are_different_groups() {
        let group = |change: &Change| parameter(change, 0, "group.shop");
        assert_eq!(group(&change_of_null(State::Firing)), ["null"]);
        assert_eq!(group(&change("", State::Firing)), [""]);
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn any_group_is_in_the_link_or_is_searched_for(shop in "(?s).{0,20}|.{300,1200}") {
            let mut change = change("", State::Firing);
            change.group.insert("shop".to_owned(), shop.clone());
            change.labels.insert("shop".to_owned(), shop.clone());
            change.truncate();
            let link = fragment(&change, 0);
            let is_safe = |it: char| it.is_ascii_alphanumeric() || "#/?&=%-._".contains(it);
            prop_assert!(link.len() < 2_200 && link.chars().all(is_safe));
            match parameter(&change, 0, "group.shop").as_slice() {
                [value] => prop_assert_eq!(value, &shop),
                _ => {
                    let start = &parameter(&change, 0, "match")[0];
                    prop_assert!(shop.len() > 100 && shop.starts_with(start));
                }
            }
        }
    }
}
