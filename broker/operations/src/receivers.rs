//! Finds the alert rules that would notify nobody, and the receivers that do not exist.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use streamgauge_client::Client;
use streamgauge_common::message::{not_found_or, with_help};
use streamgauge_logical_plan::declaration::{Declaration, Rule};

use crate::ask;

const ASK_TIME_MAX: Duration = Duration::from_secs(3);
const NAMED_RULES_MAX: usize = 5;

/// Returns warnings about the jobs' receivers, each with its job's topic. Returns none if the
/// broker does not respond in time, or if the user may not list alerts.
///
/// Call this before applying: the first alert topic starts the notifier, which then does not answer
/// for a while. The client is consumed, since a timeout interrupts its request.
pub async fn warnings(mut client: Client, jobs: &[Declaration]) -> Vec<(String, String)> {
    let mut warnings = Vec::new();
    let asking = async {
        jobs.iter().find(|job| !job.rules.is_empty())?;
        let known = receivers(&mut client).await?;
        if known.is_empty() {
            warnings.extend(without_receivers(jobs));
        }
        for job in jobs {
            let mut warn = |text| warnings.push((job.topic.clone(), text));
            let named = BTreeSet::from_iter(job.rules.iter().flat_map(|it| notified(job, it)));
            for name in named.into_iter().filter(|it| !known.contains(it)) {
                warn(unknown_receiver(name, &known));
            }
            if known.is_empty() {
                continue;
            }
            for rule in &job.rules {
                let route = ask::try_get::<Value>(&mut client, &route_target(job, rule)).await;
                if let Some(reason) = route.as_ref().and_then(why_nobody) {
                    warn(format!(
                        "rule {} would notify nobody: {reason}",
                        rule.alert.text
                    ));
                }
            }
        }
        Some(())
    };
    let _ = tokio::time::timeout(ASK_TIME_MAX, asking).await;
    warnings
}

/// Builds one warning for all rules without a receiver, attributed to the first rule's topic.
fn without_receivers(jobs: &[Declaration]) -> Option<(String, String)> {
    let rules = jobs
        .iter()
        .flat_map(|job| job.rules.iter().map(move |rule| (job, rule)));
    let unheard = Vec::from_iter(rules.filter(|(job, rule)| notified(job, rule).is_empty()));
    let names = unheard.iter().take(NAMED_RULES_MAX);
    let mut names = Vec::from_iter(names.map(|(_, rule)| &*rule.alert.text)).join(", ");
    if let more @ 1.. = unheard.len().saturating_sub(NAMED_RULES_MAX) {
        names += &format!(" and {more} more");
    }
    let noun = if unheard.len() == 1 { "rule" } else { "rules" };
    let text = format!("{noun} {names} would notify nobody: no receivers are configured");
    let help = format!("add `notify: [ops]`, {}", first_receiver("ops"));
    Some((unheard.first()?.0.topic.clone(), with_help(text, help)))
}

pub fn unknown_receiver<S: AsRef<str>>(name: &str, known: &[S]) -> String {
    let help = match Vec::from_iter(known.iter().map(AsRef::as_ref)).join(", ") {
        names if names.is_empty() => first_receiver(name),
        names => format!("alert.receivers.file has {names}"),
    };
    not_found_or("receiver", name, known, &help)
}

/// Help text for a cluster without receivers, which shows a minimal receivers file.
fn first_receiver(name: &str) -> String {
    format!(
        "save `receivers: {{ {name}: {{ webhook: {{ url: \"https://example.com/hook\" }} }} }}` as \
         receivers.yaml, and restart the broker with `--set alert.receivers.file=receivers.yaml`"
    )
}

/// The names in the receivers file of the broker that sends notifications.
async fn receivers(client: &mut Client) -> Option<Vec<String>> {
    let answer = ask::try_get::<Value>(client, "/api/alerts?limit=0").await?;
    // Skip entries without a kind: alerts refer to those receivers, but they are not defined.
    let listed = answer["receivers"].as_array()?.iter();
    let defined = listed.filter(|receiver| !receiver["kind"].is_null());
    let names = defined.filter_map(|it| it["receiver"].as_str().or(it["name"].as_str()));
    Some(
        BTreeSet::from_iter(names)
            .into_iter()
            .map(str::to_owned)
            .collect(),
    )
}

fn why_nobody(route: &Value) -> Option<&str> {
    let receivers = route["receivers"].as_array()?;
    let is_discarded = receivers.iter().all(|it| it["status"] == "discarded");
    let reason = match receivers.iter().any(|it| it["route"].is_string()) {
        true => "its route discards it, unless another matches the labels of a group",
        false => "its receivers discard it",
    };
    route["no_receiver"]
        .as_str()
        .or(is_discarded.then_some(reason))
}

/// The receivers in a rule's `notify`, or else in its job's.
pub fn notified<'d>(job: &'d Declaration, rule: &'d Rule) -> &'d [String] {
    rule.notify.as_ref().unwrap_or(&job.notify)
}

/// The request that previews the routing of a rule's alerts.
fn route_target(job: &Declaration, rule: &Rule) -> String {
    let labels = rule
        .labels
        .iter()
        .map(|(name, value)| (name.as_str(), value));
    let labels = labels.chain([("alertname", &rule.alert)]);
    let labels = labels.map(|(name, value)| ("label", format!("{name}=\"{}\"", value.text)));
    let query = labels.chain(
        notified(job, rule)
            .iter()
            .map(|name| ("notify", name.clone())),
    );
    let query = query.map(|(name, value)| format!("{name}={}", ask::encoded(&value)));
    format!("/api/alerts/route?{}", Vec::from_iter(query).join("&"))
}
