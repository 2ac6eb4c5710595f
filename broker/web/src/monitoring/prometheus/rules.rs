//! `/api/v1/rules` and `/api/v1/alerts`: alert rules and their alerts, in Prometheus' format.
//!
//! Each alert topic is a group of rules. It is also the group's `file`, because it is where the
//! rules are declared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use indexmap::IndexMap;
use serde::Serialize;
use serde_json::json;
use streamgauge_alerting::alert::{State, Time, digest};
use streamgauge_alerting::blind::Fault;
use streamgauge_alerting::built_in;
use streamgauge_alerting::overview::Shown;
use streamgauge_alerting::topics::{AlertTopic, alert_topics};
use streamgauge_diagnostics::rule_error_summary;
use streamgauge_jobs::overview;
use streamgauge_jobs::status::{JobState, JobSummary};
use streamgauge_logical_plan::declaration::{Rule as DeclaredRule, Text};
use streamgauge_node::services::Broker;
use streamgauge_physical_plan::alert::{bounds, rule_title};
use streamgauge_process::clock;
use streamgauge_results::promql::Selector;
use streamgauge_results::promql::metrics::metrics;

use super::admission::blocking;
use super::{Answered, Failure, parse_selectors, selector_texts, success};
use crate::monitoring::alert_json::Condition;
use crate::monitoring::reply::WithArray;
use crate::monitoring::{ApiRequest, Problem, alerts};

/// Go's zero time, which represents an unknown time.
const NEVER: &str = "0001-01-01T00:00:00Z";

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    name: String,
    file: String,
    rules: Vec<Rule>,
    /// The evaluation interval: the seconds from one window to the next.
    interval: f64,
    limit: u32,
    /// Always 0: rules are evaluated as results arrive, and the duration is not measured.
    evaluation_time: f64,
    last_evaluation: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    state: &'static str,
    name: String,
    query: String,
    /// The rule's `for` duration, in seconds.
    duration: f64,
    keep_firing_for: f64,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    /// The rule's active alerts. `None` if the request sets `exclude_alerts`.
    alerts: Option<Vec<Alert>>,
    health: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error: Option<String>,
    evaluation_time: f64,
    last_evaluation: String,
    #[serde(rename = "type")]
    kind: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Alert {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    state: &'static str,
    active_at: String,
    value: String,
}

impl Alert {
    fn new(shown: &Shown) -> Alert {
        let change = &shown.change;
        let labels = change.all_labels().into_iter();
        let number = change.value.as_f64();
        let number = number.or_else(|| Some(f64::from(u8::from(change.value.as_bool()?))));
        Alert {
            labels: labels
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            annotations: change.annotations.clone(),
            state: state(change.state),
            active_at: change.since.to_string(),
            value: number_text(number.unwrap_or(f64::NAN)),
        }
    }
}

/// Maps an alert state to Prometheus' name for it. A recovering alert counts as firing.
fn state(state: State) -> &'static str {
    match state {
        State::Firing | State::Recovering => "firing",
        State::Pending => "pending",
        State::Resolved | State::Inactive => "inactive",
    }
}

/// Formats a number as Prometheus formats an alert's value, such as `1.25e+02`.
fn number_text(number: f64) -> String {
    let text = format!("{number:e}");
    let Some((digits, exponent)) = text.split_once('e') else {
        return text;
    };
    match exponent.strip_prefix('-') {
        Some(exponent) => format!("{digits}e-{exponent:0>2}"),
        None => format!("{digits}e+{exponent:0>2}"),
    }
}

/// `/api/v1/alerts`
pub(super) async fn alerts(broker: &Arc<Broker>) -> Answered {
    let (going_on, warnings) = going_on(broker).await?;
    let (items, others) = (going_on.iter().map(Alert::new), json!({}));
    success(
        WithArray {
            name: "alerts",
            items,
            others,
        },
        warnings,
    )
}

/// Returns the pending and firing alerts, and a warning if the list is truncated.
pub(super) async fn going_on(broker: &Broker) -> Result<(Vec<Shown>, Vec<String>), Failure> {
    let alerts_max = usize::try_from(alerts::ALERTS_MAX).unwrap_or(usize::MAX);
    let overview = alerts::overview(broker, alerts_max).await?;
    let more = (overview.firing + overview.pending).saturating_sub(overview.alerts.len());
    let warning = (more > 0).then(|| format!("{more} more alerts are firing or pending"));
    Ok((overview.alerts, warning.into_iter().collect()))
}

/// `/api/v1/rules`
pub(super) async fn rules(broker: &Arc<Broker>, request: &ApiRequest) -> Answered {
    let (texts, mut selectors) = (selector_texts(request), Vec::new());
    // Take a query permit only to parse selectors, so other requests do not wait behind queries.
    if !texts.is_empty() {
        let permit = broker.results.query_permit().await;
        selectors = blocking(&permit, move || parse_selectors(&texts)).await??;
    }
    let wanted = Wanted::of(request, selectors)?;
    if broker.notifier.standby_broker().is_some() {
        let reason = "the notifier is down, so the state of rules is unknown; see /api/v1/alerts";
        return Err(Problem::unavailable(reason).into());
    }
    let (going_on, warnings) = going_on(broker).await?;
    let mut alerts: BTreeMap<_, Vec<Shown>> = BTreeMap::new();
    for shown in going_on {
        let rule = (shown.topic.clone(), shown.change.alert.clone());
        alerts.entry(rule).or_default().push(shown);
    }
    let jobs = overview::list(&broker.node, &broker.jobs).await.into_iter();
    let jobs: BTreeMap<String, JobSummary> = jobs.map(|job| (job.topic.clone(), job)).collect();
    let columns = metrics(&broker.results.topics()).into_iter();
    let columns = columns.filter_map(|metric| {
        let column = metric.topic.columns.get(metric.column)?.name.clone();
        Some(((metric.topic.name().to_owned(), column), metric.name))
    });
    let others = broker.notifier.receivers();
    let mut topics = alert_topics(&broker.node, &others.topics);
    let known = Known {
        alerts,
        faults: broker.notifier.refresher().faults(&topics),
        jobs,
        columns: columns.collect(),
        now_ms: clock::now_ms(),
    };
    if (known.alerts.keys()).any(|(topic, _)| topic == built_in::TOPIC) {
        topics.push(AlertTopic {
            name: built_in::TOPIC.to_owned(),
            topic_id: Default::default(),
            partitions: 0,
            rules: Vec::new(),
        });
    }
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    let groups = topics.iter().map(|topic| known.group(broker, topic));
    let (groups, next) = wanted.choose(groups)?;
    let data = WithArray {
        name: "groups",
        items: groups.iter(),
        others: next.map_or_else(|| json!({}), |next| json!({ "groupNextToken": next })),
    };
    success(data, warnings)
}

/// The data needed to describe the rules of all alert topics.
struct Known {
    /// The active alerts, keyed by alert topic and alert name.
    alerts: BTreeMap<(String, String), Vec<Shown>>,
    faults: Vec<Fault>,
    /// The job summaries, keyed by the topic that each job writes.
    jobs: BTreeMap<String, JobSummary>,
    /// The metric name of each result column, keyed by topic and column name.
    columns: BTreeMap<(String, String), String>,
    now_ms: i64,
}

impl Known {
    fn group(&self, broker: &Broker, topic: &AlertTopic) -> Group {
        let name = &topic.name;
        let job = self.jobs.get(name);
        let derived = broker.derived(name);
        let step = derived.as_ref().and_then(|derived| {
            let pane = derived.plan.window.pane_at(self.now_ms)?;
            Some(pane.span.end() - pane.span.start())
        });
        let last_evaluation = match job {
            // Report no delay for an idle source, because the clock closes its windows.
            Some(job) if job.is_quiet => Some(0),
            Some(job) => job.watermark_delay_ms,
            None => None,
        };
        let last_evaluation = last_evaluation.map_or(NEVER.to_owned(), |delay_ms| {
            Time::new(self.now_ms.saturating_sub(delay_ms)).to_string()
        });
        let declared = broker.declaration(name);
        let mut rules = match &declared {
            Some(declaration) => {
                let compiled = derived.as_ref().and_then(|found| found.plan.rules.as_ref());
                let text = |declared: &DeclaredRule| {
                    let labels = labels_of(declared);
                    let mut rules = compiled?.iter();
                    let rule = rules.find(|rule| rule.raises(&declared.alert.text, &labels))?;
                    Some(rule.text.as_str())
                };
                let source = &declaration.from.topic;
                let rules = declaration.rules.iter();
                rules
                    .map(|rule| self.declared(name, source, rule, text(rule)))
                    .collect()
            }
            None => self.undeclared(name),
        };
        let (health, last_error) = health(job, declared.is_some());
        for (at, rule) in rules.iter_mut().enumerate() {
            let title = (declared.as_ref()).and_then(|it| Some(rule_title(it, it.rules.get(at)?)));
            // Match by name too: the fault of a rule that is not checked yet has only its name.
            let is_its = |it: &Fault| it.title == rule.name || Some(&it.title) == title.as_ref();
            let mut faults = self.faults.iter();
            let fault = faults.find(|fault| fault.topic == *name && is_its(fault));
            (rule.health, rule.last_error) = match fault {
                Some(fault)
                    if fault.is_blind || fault.reason == rule_error_summary(&fault.title) =>
                {
                    ("err", Some(fault.reason.clone()))
                }
                Some(fault) if health == "ok" => ("unknown", Some(fault.reason.clone())),
                _ => (health, last_error.clone()),
            };
            rule.last_evaluation.clone_from(&last_evaluation);
        }
        Group {
            name: name.clone(),
            file: name.clone(),
            rules,
            interval: seconds(step.unwrap_or(0)),
            limit: 0,
            evaluation_time: 0.0,
            last_evaluation,
        }
    }

    /// Describes a declared rule. `text` is its condition as it appears in alerts, or `None` if the
    /// rule cannot be evaluated.
    fn declared(&self, topic: &str, source: &str, rule: &DeclaredRule, text: Option<&str>) -> Rule {
        let about = rule.anomaly.as_ref().map(|anomaly| &anomaly.of);
        let written = rule.expr.as_ref().or(about).map_or("", |text| &text.text);
        let key = (topic.to_owned(), rule.alert.text.clone());
        // Match alerts by labels too, since only these distinguish rules with the same name.
        let labels = labels_of(rule);
        let alerts = self.alerts.get(&key).into_iter().flatten().filter(|shown| {
            let mut labels = labels.iter();
            labels.all(|(name, text)| shown.change.labels.get(name) == Some(text))
        });
        Rule {
            name: rule.alert.text.clone(),
            query: self.promql(source, text.unwrap_or(written.trim())),
            duration: seconds(rule.for_ms),
            keep_firing_for: seconds(rule.keep_firing_for_ms),
            annotations: texts(&rule.annotations),
            labels: texts(&rule.labels),
            ..Rule::with(alerts)
        }
    }

    /// Infers the rules of an alert topic that has no declaration from its active alerts.
    fn undeclared(&self, topic: &str) -> Vec<Rule> {
        let rules = self.alerts.iter().filter(|((other, _), _)| other == topic);
        let rules = rules.map(|((_, name), alerts)| Rule {
            name: name.clone(),
            query: alerts
                .first()
                .map_or(String::new(), |shown| shown.change.expr.clone()),
            ..Rule::with(alerts.iter())
        });
        rules.collect()
    }

    /// Translates a condition to PromQL if it compares a column with a number, so that clients can
    /// graph it. Other conditions are returned unchanged.
    fn promql(&self, source: &str, written: &str) -> String {
        let condition = Condition::of(written);
        let column = (source.to_owned(), condition.left.to_owned());
        let operator = match condition.operator {
            Some("=") => Some("=="),
            Some("<>") => Some("!="),
            operator => operator,
        };
        match (self.columns.get(&column), operator, condition.limit) {
            (Some(metric), Some(operator), Some(limit)) => format!("{metric} {operator} {limit}"),
            _ => written.to_owned(),
        }
    }
}

impl Rule {
    /// Builds a rule from its alerts, with defaults for all other fields.
    fn with<'s>(alerts: impl Iterator<Item = &'s Shown>) -> Rule {
        let alerts: Vec<Alert> = alerts.map(Alert::new).collect();
        let is_there = |state: &str| alerts.iter().any(|alert| alert.state == state);
        let mut states = ["firing", "pending"].into_iter();
        Rule {
            state: states.find(|state| is_there(state)).unwrap_or("inactive"),
            name: String::new(),
            query: String::new(),
            duration: 0.0,
            keep_firing_for: 0.0,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            alerts: Some(alerts),
            health: "ok",
            last_error: None,
            evaluation_time: 0.0,
            last_evaluation: NEVER.to_owned(),
            kind: "alerting",
        }
    }
}

/// Returns Prometheus' `health` and `lastError` for the rules of a job, based on its state.
fn health(job: Option<&JobSummary>, is_declared: bool) -> (&'static str, Option<String>) {
    match job {
        None if is_declared => ("unknown", None),
        None => ("ok", None),
        Some(job) => match job.state {
            JobState::Running => ("ok", None),
            JobState::Unknown | JobState::Elsewhere => ("unknown", job.reason.clone()),
            JobState::Waiting | JobState::Restarting | JobState::Failed | JobState::Paused => {
                ("err", job.reason.clone())
            }
        },
    }
}

/// Returns a rule's labels in the form in which they appear on its alerts.
fn labels_of(rule: &DeclaredRule) -> BTreeMap<String, String> {
    let labels = rule.labels.iter();
    (labels.map(|(name, text)| (name.clone(), bounds::label(&text.text)))).collect()
}

fn texts(texts: &IndexMap<String, Text>) -> BTreeMap<String, String> {
    let texts = texts.iter();
    texts
        .map(|(name, text)| (name.clone(), text.text.clone()))
        .collect()
}

fn seconds(milliseconds: i64) -> f64 {
    milliseconds as f64 / 1000.0
}

/// The filter and pagination parameters of `/api/v1/rules`.
struct Wanted {
    rules: BTreeSet<String>,
    groups: BTreeSet<String>,
    files: BTreeSet<String>,
    /// The `match[]` selectors, which apply to a rule's own labels.
    selectors: Vec<Selector>,
    alerting: bool,
    with_alerts: bool,
    groups_max: Option<usize>,
    /// The pagination token, which identifies the first group to return.
    token: Option<String>,
}

impl Wanted {
    fn of(request: &ApiRequest, selectors: Vec<Selector>) -> Result<Wanted, Failure> {
        let all = |name: &str| {
            let parameters = request.parameters.iter();
            let found = parameters.filter(|(other, value)| other == name && !value.is_empty());
            found.map(|(_, value)| value.clone()).collect()
        };
        let text = |name: &str| request.parameter(name).filter(|text| !text.is_empty());
        let wrong = |name: &str, value: &str| {
            Failure::bad(format!(
                "invalid parameter \"{name}\": not supported value \"{value}\""
            ))
        };
        let alerting = match text("type").map(str::to_lowercase).as_deref() {
            None | Some("alert") => true,
            Some("record") => false,
            Some(other) => return Err(wrong("type", other)),
        };
        let with_alerts = match text("exclude_alerts").map(str::to_lowercase).as_deref() {
            None | Some("false" | "f" | "0") => true,
            Some("true" | "t" | "1") => false,
            Some(other) => return Err(wrong("exclude_alerts", other)),
        };
        let groups_max = match text("group_limit").map(|text| (text, text.parse())) {
            None => None,
            Some((_, Ok(groups_max @ 1..))) => Some(groups_max),
            Some((text, _)) => return Err(wrong("group_limit", text)),
        };
        let token = text("group_next_token").map(str::to_owned);
        if token.is_some() && groups_max.is_none() {
            return Err(Failure::bad(
                "invalid parameter \"group_next_token\": it needs group_limit",
            ));
        }
        Ok(Wanted {
            rules: all("rule_name[]"),
            groups: all("rule_group[]"),
            files: all("file[]"),
            selectors,
            alerting,
            with_alerts,
            groups_max,
            token,
        })
    }

    /// Returns one page of groups with their matching rules, and the token for the next page.
    fn choose(
        &self,
        groups: impl Iterator<Item = Group>,
    ) -> Result<(Vec<Group>, Option<String>), Failure> {
        let mut chosen = Vec::new();
        let mut is_found = self.token.is_none();
        for mut group in groups {
            let token = digest(&group.name);
            is_found |= self.token.as_ref() == Some(&token);
            if !is_found || !takes(&self.groups, &group.name) || !takes(&self.files, &group.file) {
                continue;
            }
            group.rules.retain(|rule| self.takes_rule(rule));
            if group.rules.is_empty() {
                continue;
            }
            if self.groups_max == Some(chosen.len()) {
                return Ok((chosen, Some(token)));
            }
            if !self.with_alerts {
                for rule in &mut group.rules {
                    rule.alerts = None;
                }
            }
            chosen.push(group);
        }
        match is_found {
            true => Ok((chosen, None)),
            false => Err(Failure::bad(
                "invalid parameter \"group_next_token\": there is no such group any more",
            )),
        }
    }

    fn takes_rule(&self, rule: &Rule) -> bool {
        let mut selectors = self.selectors.iter();
        let is_selected =
            self.selectors.is_empty() || selectors.any(|selector| selector.takes(&rule.labels));
        self.alerting && takes(&self.rules, &rule.name) && is_selected
    }
}

/// Whether `name` passes a filter. An empty filter matches every name.
fn takes(wanted: &BTreeSet<String>, name: &str) -> bool {
    wanted.is_empty() || wanted.contains(name)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn group(name: &str, rules: &[&str]) -> Group {
        let rules = rules.iter().map(|name| Rule {
            name: (*name).to_owned(),
            labels: [("severity".to_owned(), name.to_lowercase())].into(),
            ..Rule::with([].into_iter())
        });
        Group {
            name: name.to_owned(),
            file: name.to_owned(),
            rules: rules.collect(),
            interval: 60.0,
            limit: 0,
            evaluation_time: 0.0,
            last_evaluation: NEVER.to_owned(),
        }
    }

    /// The chosen rules, and the token for more.
    fn choose(query: &str) -> Result<(String, Option<String>), String> {
        let target = format!("/api/v1/rules?{query}");
        let request = ApiRequest::new("GET", &target, Bytes::new()).unwrap();
        let groups = [
            group("a", &["Low", "High"]),
            group("b", &["Low"]),
            group("c", &["Gone"]),
        ];
        let selectors = parse_selectors(&selector_texts(&request));
        let selectors = selectors.map_err(|error| error.to_string())?;
        let wanted = Wanted::of(&request, selectors).map_err(|failure| failure.reason)?;
        let (groups, next) = wanted
            .choose(groups.into_iter())
            .map_err(|failure| failure.reason)?;
        let rules = groups.iter().flat_map(|group| {
            let rules = group.rules.iter();
            rules.map(|rule| format!("{}/{}", group.name, rule.name))
        });
        Ok((rules.collect::<Vec<String>>().join(" "), next))
    }

    #[test]
    fn clients_choose_rules_as_in_prometheus() {
        for (query, expected) in [
            ("", "a/Low a/High b/Low c/Gone"),
            ("type=alert&rule_name[]=Low", "a/Low b/Low"),
            ("type=record", ""),
            ("rule_group[]=a&rule_group[]=c", "a/Low a/High c/Gone"),
            ("file[]=b", "b/Low"),
            ("match[]={severity=~\"high|gone\"}", "a/High c/Gone"),
        ] {
            let (rules, next) = choose(query).unwrap();
            assert_eq!((&*rules, next), (expected, None), "{query}");
        }
        for wrong in [
            "type=x",
            "group_limit=0",
            "group_limit=x",
            "group_next_token=x",
        ] {
            let refusal = choose(wrong).unwrap_err();
            assert!(refusal.starts_with("invalid parameter \""), "{refusal}");
        }
    }

    #[test]
    fn groups_come_in_pages() {
        let (rules, next) = choose("group_limit=2").unwrap();
        assert_eq!(rules, "a/Low a/High b/Low");
        let next = next.unwrap();
        let last = choose(&format!("group_limit=2&group_next_token={next}"));
        assert_eq!(last, Ok(("c/Gone".to_owned(), None)));
        assert!(choose("group_limit=2&group_next_token=0").is_err());
    }

    #[test]
    fn numbers_look_as_in_prometheus() {
        let texts = [1.0, 125.5, -0.0002, 1e100, f64::NAN, 0.0].map(number_text);
        assert_eq!(
            texts,
            ["1e+00", "1.255e+02", "-2e-04", "1e+100", "NaN", "0e+00"]
        );
    }
}
