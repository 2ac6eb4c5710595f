//! Warns of the receivers that declarations name and the broker's receivers file lacks, and of
//! rules that would notify nobody.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use streamgauge_engine::declaration::{Declaration, Rule};
use streamgauge_engine::diagnostic::did_you_mean;

use super::alert_route::Recipients;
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
        let names = defined.filter_map(|it| it["receiver"].as_str().or(it["name"].as_str()));
        let names = BTreeSet::from_iter(names).into_iter();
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

/// The warnings of rules that would notify nobody. Rules about which the broker does not answer in
/// time have none.
pub(super) async fn unheard_rules(connect: &ConnectArgs, jobs: &[Declaration]) -> Vec<String> {
    let mut warnings = Vec::new();
    if jobs.iter().all(|job| job.rules.is_empty()) {
        return warnings;
    }
    let asking = async {
        let mut client = connect.connect_briefly().await.ok()?;
        for job in jobs {
            for rule in &job.rules {
                let answer =
                    ask::call_with(&mut client, "GET", &route_target(job, rule), None).await;
                let recipients = answer.ok().and_then(|it| ask::parse(&it).ok());
                if let Some(reason) = recipients.and_then(Recipients::why_nobody) {
                    let (topic, name) = (&job.topic, &rule.alert.text);
                    warnings.push(format!(
                        "{topic}: warning: rule {name} would notify nobody: {reason}"
                    ));
                }
            }
        }
        Some(())
    };
    let _ = tokio::time::timeout(ASK_TIME_MAX, asking).await;
    warnings
}

/// The request that previews the routing of a rule's alerts.
fn route_target(job: &Declaration, rule: &Rule) -> String {
    let labels = rule
        .labels
        .iter()
        .map(|(name, value)| (name.as_str(), value));
    let labels = labels.chain([("alertname", &rule.alert)]);
    let labels = labels.map(|(name, value)| ("label", format!("{name}=\"{}\"", value.text)));
    let notify = rule.notify.as_ref().unwrap_or(&job.notify);
    let query = labels.chain(notify.iter().map(|name| ("notify", name.clone())));
    let query = query.map(|(name, value)| format!("{name}={}", ask::encoded(&value)));
    format!("/api/alerts/route?{}", Vec::from_iter(query).join("&"))
}

fn named_in(declaration: &Declaration) -> BTreeSet<&str> {
    let rules = declaration.rules.iter();
    let of_rules = rules.filter_map(|rule| rule.notify.as_ref()).flatten();
    let names = declaration.notify.iter().chain(of_rules);
    names.map(String::as_str).collect()
}
