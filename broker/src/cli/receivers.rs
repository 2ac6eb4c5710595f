//! Warns of the receivers that declarations name and the broker's receivers file lacks.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use streamgauge_aggregator::declaration::Declaration;
use streamgauge_aggregator::diagnostic::did_you_mean;

use super::terminal::printable;
use super::{ConnectArgs, ask};

const ASK_TIME_MAX: Duration = Duration::from_secs(3);

/// The names in the receivers file of the broker that sends notifications.
pub(super) struct Receivers(Vec<String>);

impl Receivers {
    /// `None` if no declaration names a receiver, or if the broker does not tell them, as to a user
    /// who may not list alerts.
    pub(super) async fn look_up(
        connect: &ConnectArgs,
        declarations: &[Declaration],
    ) -> Option<Receivers> {
        if declarations.iter().all(|it| named_in(it).is_empty()) {
            return None;
        }
        let asking = ask::get(connect, "/api/alerts?limit=0");
        let answer = tokio::time::timeout(ASK_TIME_MAX, asking)
            .await
            .ok()?
            .ok()?;
        let answer: Value = serde_json::from_slice(&answer).ok()?;
        // A receiver that only alerts name is listed without a kind.
        let listed = answer["receivers"].as_array()?.iter();
        let defined = listed.filter(|receiver| !receiver["kind"].is_null());
        let names = defined.filter_map(|receiver| receiver["name"].as_str());
        Some(Receivers(names.map(str::to_owned).collect()))
    }

    pub(super) fn warn_of_unknown(&self, declaration: &Declaration) {
        let known = Vec::from_iter(self.0.iter().map(String::as_str));
        for name in named_in(declaration) {
            if known.contains(&name) {
                continue;
            }
            let hint = match did_you_mean(name, known.iter().copied()) {
                Some(suggestion) => suggestion,
                None if known.is_empty() => "it is not set, or has no receivers".to_owned(),
                None => format!("it has {}", known.join(", ")),
            };
            let text = format!("notify: alert.receivers.file has no receiver '{name}'; {hint}");
            eprintln!("{}: warning: {}", declaration.topic, printable(&text));
        }
    }
}

fn named_in(declaration: &Declaration) -> BTreeSet<&str> {
    let rules = declaration.rules.iter();
    let of_rules = rules.filter_map(|rule| rule.notify.as_ref()).flatten();
    let names = declaration.notify.iter().chain(of_rules);
    names.map(String::as_str).collect()
}
