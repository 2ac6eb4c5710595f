//! Decides when a rule raises the alert `RuleBlind`, and when that alert resolves.
//!
//! A rule is blind while a job that leads to its results is: most of that job's recent records are
//! unreadable or late. The alert resolves only once that job is known to see again. A job that has
//! just restarted, or whose broker does not answer, is known neither way, so nothing changes.
//!
//! The alert is an ordinary record of the rule's alert topic:
//!
//! ```text
//! key    {"alert":"RuleBlind","rule":"ManyErrors"}
//! value  {"alert":"RuleBlind","state":"firing","source":"<the blind job>",
//!         "labels":{"rule":"ManyErrors","topic":"<the alert topic>","severity":"page"}, …}
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use streamgauge_aggregator::declaration::{Declaration, Rule};
use streamgauge_aggregator::health::Sight;
use streamgauge_jobs::status::{Blindness, JobState, JobSummary};

use super::alert::{ALERT, Change, State, Time, bounds};

const NAME: &str = "RuleBlind";
const EXPR: &str = "lost_share > 0.5";
/// The label, and the member of the key, with the name of the blind rule.
pub const RULE: &str = "rule";
/// A firing alert is written again after this time, as those of rules are.
const REPEAT_AFTER_MS: i64 = 3_600_000;

/// The jobs of the cluster, by their topics.
pub type Jobs = BTreeMap<String, JobSummary>;

/// True if a change is of this alert, and not of a rule that has the same name.
pub fn is_blind_alert(change: &Change) -> bool {
    change.alert == NAME && change.expr == EXPR
}

/// The changes to write to the alert topic of `declaration`. `firing` has the topic's blind alerts
/// that fire now.
pub fn decide(
    declaration: &Declaration,
    jobs: &Jobs,
    firing: &[Arc<Change>],
    now_ms: i64,
) -> Vec<Change> {
    let chain = chain(&declaration.topic, jobs);
    // The job nearest to the senders is the cause.
    let blind = chain.iter().rev().find_map(|job| {
        let blindness = job.blindness.as_ref();
        Some((*job, blindness.filter(|_| job.sight == Sight::Blind)?))
    });
    let rules = declaration.rules.iter();
    let rules: Vec<&Rule> = rules.filter(|_| declaration.blind_alert).collect();
    let mut changes = Vec::new();
    for before in firing {
        let mut rules = rules.iter();
        if !rules.any(|rule| labels(declaration, rule) == before.labels) {
            let reason = "the rule was changed or taken away, or blind_alert is off";
            changes.push(resolved(before, None, reason, now_ms));
        } else if blind.is_none() {
            changes.extend(recovered(before, &chain, now_ms));
        }
    }
    let Some((job, blindness)) = blind else {
        return changes;
    };
    for rule in rules {
        let mut change = fired(declaration, rule, &job.topic, blindness, now_ms);
        if let Some(before) = firing.iter().find(|before| before.labels == change.labels) {
            let is_due = now_ms - before.window_end.milliseconds() >= REPEAT_AFTER_MS;
            if !is_due && before.source == change.source && before.notify == change.notify {
                continue;
            }
            (change.since, change.fired_at) = (before.since, before.fired_at);
        }
        changes.push(change);
    }
    changes
}

/// The job of a topic, then those whose results it reads, and so on.
fn chain<'j>(topic: &str, jobs: &'j Jobs) -> Vec<&'j JobSummary> {
    let mut chain = Vec::from_iter(jobs.get(topic));
    let mut next = 0;
    while let Some(job) = chain.get(next).copied() {
        let sources = std::iter::once(&job.source_topic).chain(&job.joined_topics);
        for source in sources.filter_map(|source| jobs.get(source)) {
            // Jobs may read each other's results in a circle.
            if chain.iter().all(|known| known.topic != source.topic) {
                chain.push(source);
            }
        }
        next += 1;
    }
    chain
}

/// The end of an alert, if the job that it blames is known to be no problem any more.
fn recovered(before: &Change, chain: &[&JobSummary], now_ms: i64) -> Option<Change> {
    if let Some(job) = chain.iter().find(|job| job.topic == before.source) {
        let reason = format!("job {} can use its records again", job.topic);
        return (job.sight == Sight::Sees).then(|| resolved(before, Some(job), &reason, now_ms));
    }
    // Only a job that runs reports all its sources.
    let is_whole = !chain.is_empty() && chain.iter().all(|job| job.state == JobState::Running);
    let reason = format!("the rule no longer depends on job {}", before.source);
    is_whole.then(|| resolved(before, None, &reason, now_ms))
}

/// The rule's own labels route the alert as they route the rule's.
fn labels(declaration: &Declaration, rule: &Rule) -> BTreeMap<String, String> {
    let own = rule.labels.iter();
    let own = own.map(|(name, value)| (name.clone(), bounds::label(&value.text)));
    let names = [
        (RULE.to_owned(), rule.alert.text.clone()),
        ("topic".to_owned(), declaration.topic.clone()),
    ];
    own.chain(names).collect()
}

fn fired(
    declaration: &Declaration,
    rule: &Rule,
    job: &str,
    blindness: &Blindness,
    now_ms: i64,
) -> Change {
    let (name, fates, now) = (&rule.alert.text, blindness.fates, Time::new(now_ms));
    let summary = format!(
        "Rule {name} is blind: in job {job}, {}. See: streamgauge job describe {job}",
        blindness.text
    );
    let percent = fates.lost().saturating_mul(100) / fates.records.max(1);
    let value = json!(percent as f64 / 100.0);
    let values = [
        ("lost_share", value.clone()),
        ("records", json!(fates.records)),
        ("unreadable", json!(fates.unreadable)),
        ("late", json!(fates.late)),
    ];
    Change {
        alert: NAME.to_owned(),
        state: State::Firing,
        labels: labels(declaration, rule),
        annotations: [("summary".to_owned(), summary)].into(),
        value,
        values: Map::from_iter(values.map(|(name, value)| (name.to_owned(), value))),
        expr: EXPR.to_owned(),
        source: job.to_owned(),
        window_start: now,
        window_end: now,
        since: now,
        fired_at: Some(now),
        reason: None,
        notify: rule.notify.as_ref().unwrap_or(&declaration.notify).clone(),
        group: [(RULE.to_owned(), name.clone())].into(),
    }
}

/// `seeing` is the job that has recovered, if that is the reason.
fn resolved(before: &Change, seeing: Option<&JobSummary>, reason: &str, now_ms: i64) -> Change {
    let rule = before.label(RULE).unwrap_or_default();
    let summary = match seeing {
        Some(_) => format!("Rule {rule} sees again"),
        None => format!("Rule {rule} is no longer reported as blind"),
    };
    Change {
        state: State::Resolved,
        annotations: [("summary".to_owned(), summary)].into(),
        value: Value::Null,
        values: Map::new(),
        window_start: Time::new(now_ms),
        window_end: Time::new(now_ms),
        reason: Some(reason.to_owned()),
        ..before.clone()
    }
}

/// The key and the value of a change's record.
pub fn record(change: &Change, was_firing: bool) -> (String, String) {
    let key = json!({ ALERT: change.alert, RULE: change.label(RULE) });
    let before = if was_firing {
        State::Firing
    } else {
        State::Inactive
    };
    (key.to_string(), change.clone().write(before))
}

#[cfg(test)]
mod tests {
    use streamgauge_aggregator::check::parse;
    use streamgauge_aggregator::health::Fates;

    use super::*;

    const RULES: &str = "topic: alerts\nfrom: { topic: hours }\nnotify: [ops]\nrules:\n\
                         - { alert: Many, expr: n > 5, labels: { severity: page } }\n\
                         - { alert: Few, expr: n < 1, notify: [shop] }\n";

    /// access -> minutes -> hours -> alerts, where `minutes` has this sight.
    fn jobs(sight: Sight) -> Jobs {
        let job = |topic: &str, source: &str, sight| {
            let fates = Fates {
                records: 5,
                unreadable: 5,
                late: 0,
            };
            let summary = JobSummary {
                topic: topic.to_owned(),
                source_topic: source.to_owned(),
                state: JobState::Running,
                sight,
                blindness: (sight == Sight::Blind).then(|| Blindness::new(fates, None)),
                ..JobSummary::default()
            };
            (topic.to_owned(), summary)
        };
        Jobs::from([
            job("minutes", "access", sight),
            job("hours", "minutes", Sight::Unknown),
            job("alerts", "hours", Sight::Unknown),
            job("unrelated", "access", Sight::Blind),
        ])
    }

    /// The changes as the notifier reads them back.
    fn step(rules: &str, jobs: &Jobs, firing: &[Arc<Change>], now_ms: i64) -> Vec<Arc<Change>> {
        let changes = decide(&parse(rules).unwrap(), jobs, firing, now_ms);
        let read = changes.iter().map(|change| {
            let (key, value) = record(change, false);
            let read = Change::read(Some(key.as_bytes()), Some(value.as_bytes()));
            assert_eq!(read, Ok(Some(change.clone())));
            Arc::new(change.clone())
        });
        read.collect()
    }

    #[test]
    fn each_rule_alerts_its_own_receivers_of_a_blind_job_further_up() {
        assert_eq!(step(RULES, &jobs(Sight::Sees), &[], 0), []);
        let firing = step(RULES, &jobs(Sight::Blind), &[], 0);
        let receivers: Vec<_> = firing.iter().map(|one| one.notify.concat()).collect();
        assert_eq!(receivers, ["ops", "shop"]);
        assert_eq!(firing[0].label("severity"), Some("page"));
        assert!(firing.iter().all(|one| is_blind_alert(one)));
        let summary = firing[0].summary();
        let expected =
            "Rule Many is blind: in job minutes, all of the last 5 records are unreadable";
        assert!(summary.starts_with(expected), "{summary}");
    }

    #[test]
    fn only_a_job_that_is_known_to_see_resolves_the_alert() {
        let firing = step(RULES, &jobs(Sight::Blind), &[], 0);
        for unchanged in [jobs(Sight::Blind), jobs(Sight::Unknown), Jobs::new()] {
            assert_eq!(step(RULES, &unchanged, &firing, 60_000), []);
        }
        let over = step(RULES, &jobs(Sight::Sees), &firing, 60_000);
        assert_eq!(over.len(), 2);
        assert_eq!(over[0].state, State::Resolved);
        assert_eq!(over[0].fingerprint(), firing[0].fingerprint());
    }

    #[test]
    fn an_alert_that_is_written_again_keeps_its_beginning() {
        let firing = step(RULES, &jobs(Sight::Blind), &[], 7);
        let again = step(RULES, &jobs(Sight::Blind), &firing, 7 + REPEAT_AFTER_MS);
        assert_eq!(again[0].began_at(), Time::new(7));
    }

    #[test]
    fn a_declaration_turns_the_alert_off() {
        let (off, blind) = (format!("{RULES}blind_alert: false\n"), jobs(Sight::Blind));
        assert_eq!(step(&off, &blind, &[], 0), []);
        let over = step(&off, &blind, &step(RULES, &blind, &[], 0), 1);
        assert!(over.len() == 2 && over.iter().all(|one| one.state.is_over()));
    }

    #[test]
    fn jobs_that_read_each_other_are_listed_once() {
        let mut jobs = jobs(Sight::Sees);
        jobs.get_mut("minutes").unwrap().joined_topics = vec!["hours".to_owned()];
        assert_eq!(chain("alerts", &jobs).len(), 3);
    }
}
