//! Explains who is notified of an alert, and why the others are not.

use std::collections::BTreeMap;

use serde::Serialize;
use streamgauge_cluster::built_in_alert;

use super::alert::{ALERT_NAME, AlertId, Change};
use super::built_in::failing_receiver;
use super::due::NEVER;
use super::matcher::{Dialect, begins_with_label, is_name, refuse_several, with_double_quotes};
use super::policy::{GroupBy, Manner, Policy};
use super::routing::Destination;
use super::state::State;

/// An alert's receivers and their delivery status. Times are in milliseconds since the epoch.
#[derive(Debug, Default, Serialize)]
pub struct Recipients {
    pub receivers: Vec<Recipient>,
    pub inhibited_by: Option<Inhibitor>,
    /// If `receivers` is empty, the reason and a hint on how to fix it.
    pub no_receiver: Option<&'static str>,
}

#[derive(Debug, Serialize)]
pub struct Recipient {
    pub name: String,
    /// The matchers of the route and its ancestors; `None` if the rule names the receiver.
    pub route: Option<String>,
    pub status: Status,
    /// Why nothing is sent at present.
    pub reason: Option<String>,
    /// When `reason` ceases to apply, if that is known.
    pub until: Option<i64>,
    /// The grouping settings. Set only in a preview, and not for an Alertmanager receiver.
    #[serde(flatten)]
    pub grouping: Option<Grouping>,
}

/// An alert's delivery status for one receiver. If several apply, the first is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Missing,
    Discarded,
    Pending,
    Silenced,
    Inhibited,
    Muted,
    /// The alert would be sent. Used only in a preview.
    WouldSend,
    Sent,
    Failing,
    Waiting,
}

#[derive(Debug, Serialize)]
pub struct Grouping {
    pub group_by: Vec<String>,
    pub group_wait_ms: i64,
    pub group_interval_ms: i64,
    pub repeat_interval_ms: i64,
}

#[derive(Debug, Serialize)]
pub struct Inhibitor {
    pub alert: String,
    pub labels: BTreeMap<String, String>,
    pub fingerprint: String,
}

/// A status, the reason for it, and the time at which it ends.
type Finding = (Status, Option<String>, Option<i64>);

/// Builds a hypothetical firing alert for a preview. A label is written as `name=value`, and a
/// string without `=` is the alert's name. One string can hold several labels, as in `{team=db,
/// severity="page"}`.
pub fn imagined(labels: &[&str], notify: &[&str], at_ms: i64) -> Result<Change, String> {
    imagined_in(Dialect::Native, labels, notify, at_ms)
}

pub(crate) fn imagined_in(
    dialect: Dialect,
    labels: &[&str],
    notify: &[&str],
    at_ms: i64,
) -> Result<Change, String> {
    let mut all = BTreeMap::new();
    for text in labels.iter().flat_map(|text| split_labels(text)) {
        let text = with_double_quotes(text);
        let (name, value) = parse_label(&text)?;
        if all
            .insert(dialect.label_name(name).to_owned(), value.to_owned())
            .is_some()
        {
            return Err(format!("the label {name} is given twice"));
        }
    }
    let name = all.remove(ALERT_NAME).unwrap_or_default();
    let mut change = built_in_alert::firing(&name, all, String::new(), None, at_ms, at_ms);
    change.notify = notify.iter().map(|&name| name.to_owned()).collect();
    change.truncate();
    Ok(change)
}

/// Splits a list of labels at each unquoted comma that is followed by another label.
fn split_labels(text: &str) -> Vec<&str> {
    let text = text.trim();
    let inner = text.strip_prefix('{').and_then(|it| it.strip_suffix('}'));
    let text = inner.unwrap_or(text);
    let (mut parts, mut start, mut is_quoted) = (Vec::new(), 0, false);
    for (at, letter) in text.char_indices() {
        is_quoted ^= letter == '"';
        if letter == ',' && !is_quoted && begins_with_label(&text[at + 1..]) {
            parts.push(&text[start..at]);
            start = at + 1;
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Parses `name=value` or a bare alert name. Rejects likely typos, which would match no route and
/// give a misleading preview.
fn parse_label(text: &str) -> Result<(&str, &str), String> {
    let Some((name, value)) = text.split_once('=') else {
        return match is_name(text.trim()) {
            true => Ok((ALERT_NAME, text.trim())),
            false => Err(format!(
                "{text:?} is not a label such as severity=page; help: if it is the alert's name, \
                 put {ALERT_NAME}= before it"
            )),
        };
    };
    let (name, value) = (name.trim(), value.trim());
    if !is_name(name) || value.starts_with(['~', '=']) {
        return Err(format!("{text:?} is not a label such as severity=page"));
    }
    if let Some(quoted) = value.strip_prefix('"').and_then(|it| it.strip_suffix('"'))
        && !quoted.contains("=\"")
    {
        return Ok((name, quoted));
    }
    refuse_several(text, value)?;
    Ok((name, value))
}

impl State {
    /// Returns an alert's receivers and their status. `id` is `None` for a hypothetical alert.
    pub(crate) fn recipients(
        &self,
        id: Option<AlertId>,
        change: &Change,
        now_ms: i64,
    ) -> Recipients {
        let source = self.inhibitor(change);
        let source = source.and_then(|source| self.alerts.get(&source.id));
        let inhibited_by = source.map(|source| Inhibitor {
            alert: source.change.alert.clone(),
            labels: source.change.labels.clone(),
            fingerprint: source.change.fingerprint(),
        });
        let of_alert = self.hold(change, inhibited_by.as_ref(), now_ms);
        let recipient = |&to: &Destination<'_>| {
            let key = self.group_at(to, change);
            let policy = key.as_ref().and_then(|key| self.policy_of(key));
            let found = self.refusal(to).or_else(|| of_alert.clone());
            let found = found.or_else(|| mute(to, now_ms));
            let (status, reason, until) = found.unwrap_or_else(|| match id {
                Some(id) => self.progress(id, to, change, now_ms),
                None => (Status::WouldSend, None, None),
            });
            Recipient {
                name: to.name.to_owned(),
                route: to.route.map(|route| route.path.clone()),
                status,
                reason,
                until,
                grouping: policy.filter(|_| id.is_none()).and_then(grouping),
            }
        };
        // Report each receiver with the status of its least successful integration.
        let route = |to: &Destination<'_>| to.route.map(std::ptr::from_ref);
        let destinations = self.destinations(change);
        let receivers =
            destinations.chunk_by(|it, next| it.name == next.name && route(it) == route(next));
        let receivers = Vec::from_iter(receivers.filter_map(|integrations| {
            let all = integrations.iter().map(recipient);
            all.min_by_key(|it| (it.status != Status::Failing, it.status == Status::Sent))
        }));
        let no_receiver = match failing_receiver(change) {
            Some(_) => "there is no other receiver; add one",
            None => "there is no receiver; add one to the file that alert.receivers.file names",
        };
        Recipients {
            no_receiver: receivers.is_empty().then_some(no_receiver),
            receivers,
            inhibited_by,
        }
    }

    /// Returns the id of the active silence that matches the alert and ends last.
    pub(crate) fn silence_over(&self, change: &Change, now_ms: i64) -> Option<u64> {
        let silences = self.silences.iter();
        let active = silences.filter(|(_, it)| it.is_active(now_ms) && it.matches(change));
        let longest = active.max_by_key(|(_, silence)| silence.ends_at);
        longest.map(|(id, _)| *id)
    }

    /// Returns why the alert is withheld from all receivers: it is pending, silenced or inhibited.
    fn hold(&self, change: &Change, source: Option<&Inhibitor>, now_ms: i64) -> Option<Finding> {
        if !change.state.is_firing() {
            return Some((Status::Pending, Some("not firing yet".to_owned()), None));
        }
        if let Some(id) = self.silence_over(change, now_ms) {
            let until = self.silences.get(&id).map(|silence| silence.ends_at);
            return Some((
                Status::Silenced,
                Some(format!("silenced by silence {id}")),
                until,
            ));
        }
        let source = source?;
        let mut reason = format!("inhibited by {}", source.alert);
        // List only the inhibiting alert's labels that differ from this alert's.
        let labels = source.labels.iter();
        for (name, value) in labels.filter(|it| change.labels.get(it.0) != Some(it.1)) {
            reason.extend([" ", name, "=", value]);
        }
        Some((Status::Inhibited, Some(reason), None))
    }

    /// Returns why a receiver gets no alerts at all: it is undefined, or discards them.
    fn refusal(&self, to: Destination<'_>) -> Option<Finding> {
        let (status, reason) = match self.policies.get(to.receiver).map(|it| it.manner) {
            None => (Status::Missing, "not in the receivers file"),
            Some(Manner::Discarded) => (Status::Discarded, "discarded"),
            Some(_) => return None,
        };
        Some((status, Some(reason.to_owned()), None))
    }

    /// Returns the delivery status of an alert that is not suppressed: sent, failing or waiting.
    fn progress(&self, id: AlertId, to: Destination<'_>, change: &Change, now_ms: i64) -> Finding {
        let key = self.group_at(to, change);
        let group = key.as_ref().and_then(|key| self.groups.get(key));
        let due_at = key.as_ref().map(|key| self.next_attempt(key));
        let until = due_at.filter(|at| (now_ms + 1..NEVER).contains(at));
        match group.map(|group| &group.notified) {
            Some(notified) if notified.firing.contains(&id) => (Status::Sent, None, None),
            Some(notified) if notified.error.is_some() => {
                let reason = notified.error.as_ref().map(|it| format!("failing: {it}"));
                (Status::Failing, reason, None)
            }
            _ => (Status::Waiting, Some("waiting".to_owned()), until),
        }
    }
}

fn mute(to: Destination<'_>, now_ms: i64) -> Option<Finding> {
    let schedule = &to.route?.schedule;
    let until = Some(schedule.muted_until(now_ms)?).filter(|until| !schedule.is_muted(*until));
    Some((Status::Muted, Some(schedule.reason(now_ms)), until))
}

fn grouping(policy: Policy) -> Option<Grouping> {
    (policy.manner == Manner::Messages).then(|| Grouping {
        group_by: match policy.group_by {
            GroupBy::Labels(labels) => labels,
            GroupBy::Everything => vec!["...".to_owned()],
        },
        group_wait_ms: policy.group_wait_ms,
        group_interval_ms: policy.group_interval_ms,
        repeat_interval_ms: policy.repeat_interval_ms,
    })
}
