//! The warnings of `apply` and `job test` about declarations that are valid, and probably wrong for
//! their records. They go to stderr, and never make a command fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use streamgauge_aggregator::binding::{bind, rebind, unmatched_pattern};
use streamgauge_aggregator::check::{
    CHAIN_JOBS_MAX, SourceTopic, compile_over, parse, plan_over, source_warnings,
};
use streamgauge_aggregator::declaration::{Clock, Declaration};
use streamgauge_aggregator::health::{self, Warning, WarningKind};
use streamgauge_aggregator::plan::Plan;
use streamgauge_aggregator::remedy::remedy;
use streamgauge_aggregator::trial::Outcome;
use streamgauge_client::Client;
use streamgauge_config::AGGREGATION;
use streamgauge_protocol::error::ErrorCode;
use tokio::time::{Instant, timeout_at};

use super::ConnectArgs;
use super::error::CommandError;
use super::sample::{self, Bounds};
use super::terminal::printable;

/// What `apply` reads of each source.
const QUICK: Bounds = Bounds {
    records: 200,
    table_records_max: 5_000,
    bytes_max: 32 << 20,
};
/// `apply` gives up the trial of one declaration after this time, and all trials after the second.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(3);
const TRIALS_TIME_MAX: Duration = Duration::from_secs(10);

const CLEANUP_POLICY: &str = "cleanup.policy";

/// What is known of the topics that some declarations read, directly or through other jobs.
#[derive(Debug, Default)]
pub(super) struct Sources {
    topics: BTreeMap<String, Source>,
    /// The names of all topics, if a declaration has a topic pattern and there is a broker.
    listed: Option<Vec<String>>,
    /// The values that the trials so far have given, by topic.
    results: BTreeMap<String, Vec<Vec<u8>>>,
}

#[derive(Debug)]
struct Source {
    /// By the files, or else by the broker.
    made_by: SourceTopic,
    exists: bool,
    is_compacted: bool,
}

impl Sources {
    /// A topic whose settings the user may not see counts as a plain one.
    pub async fn look_up(client: &mut Client, declarations: &[Declaration]) -> Sources {
        let mut sources = Sources::default();
        let mut jobs = declarations.to_vec();
        for _ in 0..CHAIN_JOBS_MAX {
            for job in std::mem::take(&mut jobs) {
                if sources.listed.is_none() && !job.topic_patterns().is_empty() {
                    let listed = client.list_topics().await.unwrap_or_default().into_iter();
                    let declared = declarations.iter().map(|job| job.topic.clone());
                    let names = BTreeSet::from_iter(listed.map(|it| it.name).chain(declared));
                    sources.listed = Some(Vec::from_iter(names));
                }
                let job = sources.bound(&job).unwrap_or(job);
                for topic in job.sources().map(|source| &source.topic) {
                    if sources.topics.contains_key(topic) {
                        continue;
                    }
                    let declared = declarations.iter().find(|job| job.topic == *topic);
                    let source = Source::look_up(client, topic, declared).await;
                    if let (SourceTopic::Derived(text), None) = (&source.made_by, declared) {
                        jobs.extend(parse(text));
                    }
                    sources.topics.insert(topic.clone(), source);
                }
            }
        }
        sources.with_bindings()
    }

    /// What the declarations tell of each other, without a broker.
    pub fn declared_in(declarations: &[Declaration]) -> Sources {
        let topics = declarations.iter().map(|job| {
            let source = Source {
                made_by: SourceTopic::Derived(job.text.clone()),
                exists: false,
                is_compacted: false,
            };
            (job.topic.clone(), source)
        });
        let sources = Sources {
            topics: topics.collect(),
            ..Sources::default()
        };
        sources.with_bindings()
    }

    /// Binds the jobs that make the sources. A filter over a table, for one, makes a table too.
    fn with_bindings(mut self) -> Sources {
        for _ in 0..CHAIN_JOBS_MAX {
            let changed = self.topics.iter().filter_map(|(topic, source)| {
                let SourceTopic::Derived(text) = &source.made_by else {
                    return None;
                };
                let bound = self.bound_text(text).ok().filter(|bound| bound != text)?;
                Some((topic.clone(), SourceTopic::Derived(bound)))
            });
            let changed = Vec::from_iter(changed);
            if changed.is_empty() {
                break;
            }
            for (topic, made_by) in changed {
                self.topics
                    .entry(topic)
                    .and_modify(|it| it.made_by = made_by);
            }
        }
        self
    }

    fn bound_text(&self, text: &str) -> Result<String, String> {
        let find = |topic: &str| self.find(topic);
        match &self.listed {
            Some(topics) => bind(text, topics.iter().map(String::as_str), &find),
            None => rebind(text, &find),
        }
    }

    /// The declaration as a broker would bind it now.
    pub fn bound(&self, job: &Declaration) -> Result<Declaration, CommandError> {
        let refused = |reason| CommandError::Refused(format!("{}: {reason}", job.topic));
        match self.bound_text(&job.text).map_err(refused)? {
            text if text == job.text => Ok(job.clone()),
            text => parse(&text).map_err(|mistakes| refused(mistakes.to_string())),
        }
    }

    fn find(&self, topic: &str) -> SourceTopic {
        let source = self.topics.get(topic);
        source.map_or(SourceTopic::Missing, |source| source.made_by.clone())
    }

    fn exist_for(&self, job: &Declaration) -> bool {
        let job = self.bound(job).unwrap_or_else(|_| job.clone());
        let mut sources = job.sources().map(|source| self.topics.get(&source.topic));
        sources.all(|source| source.is_some_and(|source| source.exists))
    }

    /// The plan for a trial of an aggregation or a flow.
    pub fn plan(&self, job: &Declaration) -> Result<Plan, CommandError> {
        let mut job = self.bound(job)?;
        if let Some(reason) = unmatched_pattern(&job.text) {
            return Err(CommandError::Refused(format!("{}: {reason}", job.topic)));
        }
        // A job would have read each record at about the time of its timestamp.
        job.time.clock = job.time.clock.and(Some(Clock::Append));
        self.plan_as_declared(&job)
    }

    /// The plan that a broker would run for an aggregation or a flow that is [bound](Self::bound).
    pub fn plan_as_declared(&self, job: &Declaration) -> Result<Plan, CommandError> {
        plan_over(job, |topic| self.find(topic)).map_err(|mistakes| {
            let lines: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
            CommandError::Refused(lines.join("\n"))
        })
    }

    /// The warnings that need no records.
    pub fn warnings(&self, job: &Declaration) -> Vec<Warning> {
        let is_compacted = |topic: &str| self.topics.get(topic).is_some_and(|it| it.is_compacted);
        let own = job.warnings.iter().map(ToString::to_string);
        let bound = self.bound(job).unwrap_or_else(|_| job.clone());
        let all = own.chain(source_warnings(
            &bound,
            |topic| self.find(topic),
            is_compacted,
        ));
        all.map(Warning::of_declaration).collect()
    }

    /// Keeps the results of a trial for the rules that are declared over them.
    pub fn note_results(&mut self, topic: &str, outcome: &Outcome) {
        let results = outcome.outputs.results.iter().rev();
        let values = results.filter_map(|result| Some(result.value.as_deref()?.to_vec()));
        let values = values.take(QUICK.records as usize);
        self.results.insert(topic.to_owned(), values.collect());
    }

    /// Evaluates rules on the results of their source's trial, or else on its newest results.
    pub async fn try_rules(
        &self,
        connect: &ConnectArgs,
        job: &Declaration,
    ) -> Result<Vec<Warning>, CommandError> {
        let Ok(plan) = compile_over(&job.topic, &job.text, |topic| self.find(topic)) else {
            return Ok(Vec::new());
        };
        if let Some(results) = self.results.get(&job.from.topic) {
            let results = results.iter().map(|json| String::from_utf8_lossy(json));
            return Ok(health::of_results(&plan, results));
        }
        if !self.exist_for(job) {
            return Ok(Vec::new());
        }
        let records = sample::read(connect, &plan, QUICK).await?.records;
        let values = records.values().flatten();
        let results = values.filter_map(|it| plan.decoder.to_json(it.value.as_deref()?).ok());
        Ok(health::of_results(&plan, results))
    }

    /// The warnings of a trial on the few newest records.
    async fn try_quickly(
        &mut self,
        connect: &ConnectArgs,
        job: &Declaration,
    ) -> Result<Vec<Warning>, CommandError> {
        if !job.rules.is_empty() {
            return self.try_rules(connect, job).await;
        }
        if !self.exist_for(job) {
            return Ok(Vec::new());
        }
        let plan = self.plan(job)?;
        let sample = sample::read(connect, &plan, QUICK).await?;
        let outcome = sample::run(&plan, sample.records).map_err(CommandError::Refused)?;
        self.note_results(&job.topic, &outcome);
        let mut warnings = of_trial(&plan, &outcome);
        // A few records cannot be expected to have partners, or to fill a window.
        let is_cut = outcome.counters.records_in >= u64::from(QUICK.records);
        warnings.retain(|warning| match warning.kind {
            WarningKind::AllLookupsMissed | WarningKind::LookupsMissed => !sample.has_partial_table,
            WarningKind::NothingJoined => !is_cut,
            _ => true,
        });
        for warning in warnings.iter_mut().filter(|_| is_cut) {
            let count = outcome.counters.records_in;
            warning
                .text
                .push_str(&format!(" (in a trial on the newest {count} records)"));
        }
        Ok(warnings)
    }
}

impl Source {
    async fn look_up(client: &mut Client, topic: &str, declared: Option<&Declaration>) -> Source {
        let described = client.describe_topic_configs(topic).await;
        let code = described.as_ref().err().and_then(|error| error.code());
        let exists = code != Some(ErrorCode::UnknownTopicOrPartition);
        let configs = described.unwrap_or_default();
        let config = |name: &str| {
            let found = configs.iter().find(|config| config.name == name);
            found.and_then(|config| config.value.as_deref())
        };
        let policy = declared.and_then(|job| job.configs.get(CLEANUP_POLICY));
        let policy = policy.map(String::as_str).or(config(CLEANUP_POLICY));
        Source {
            made_by: match declared {
                Some(job) => SourceTopic::Derived(job.text.clone()),
                None if exists => SourceTopic::of(config(AGGREGATION)),
                None => SourceTopic::Missing,
            },
            exists,
            is_compacted: policy.is_some_and(|policy| policy.contains("compact")),
        }
    }
}

/// The warnings of a trial, the most serious first.
pub(super) fn of_trial(plan: &Plan, outcome: &Outcome) -> Vec<Warning> {
    let lost = on_lost_records(outcome).into_iter();
    lost.chain(outcome.warnings(plan)).collect()
}

/// A warning with the most frequent reason, if half of the records or more are in no result.
fn on_lost_records(outcome: &Outcome) -> Option<Warning> {
    let fates = outcome.fates();
    if fates.lost() == 0 || fates.lost() < fates.records.div_ceil(2) {
        return None;
    }
    let reasons = outcome.unreadable().into_iter();
    let cause = match reasons.max_by_key(|(_, records)| records.count) {
        Some((reason, _)) if fates.unreadable >= fates.late => {
            format!("{reason}; what to do: {}", remedy(reason))
        }
        _ => "raise time.max_out_of_orderness to wait for them".to_owned(),
    };
    Some(Warning {
        kind: WarningKind::Other,
        summary: fates.text(),
        text: format!("{}: {cause}", fates.text()),
    })
}

pub(super) fn warn(topic: &str, warnings: &[Warning]) {
    for warning in warnings {
        eprintln!("{topic}: warning: {}", printable(&warning.text));
    }
}

/// The declarations with rules last, so that the results that they judge have been tried.
pub(super) fn in_trial_order<'d>(
    declarations: impl IntoIterator<Item = &'d Declaration>,
) -> Vec<&'d Declaration> {
    let mut ordered = Vec::from_iter(declarations);
    ordered.sort_by_key(|job| !job.rules.is_empty());
    ordered
}

/// Prints the warnings about the declarations that `apply` has `taken`, out of all `declared` ones.
pub(super) async fn after_apply(
    connect: &ConnectArgs,
    client: &mut Client,
    declared: &[Declaration],
    taken: &[&Declaration],
) {
    let mut sources = Sources::look_up(client, declared).await;
    let end = Instant::now() + TRIALS_TIME_MAX;
    for job in in_trial_order(taken.iter().copied()) {
        warn(&job.topic, &sources.warnings(job));
        let now = Instant::now();
        if now >= end {
            continue;
        }
        let trial = sources.try_quickly(connect, job);
        // The user may not be allowed to read the source. The job itself warns in any case.
        if let Ok(Ok(warnings)) = timeout_at(end.min(now + TRIAL_TIME_MAX), trial).await {
            warn(&job.topic, &warnings);
        }
    }
}
