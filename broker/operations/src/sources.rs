//! Looks up the topics that declarations read, and plans the declarations as a broker would.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use streamgauge_catalog::binding::{
    bind, bound, check_lateness, declared_with_defaults, rebind, unmatched_pattern, with_defaults,
};
use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::{
    CHAIN_JOBS_MAX, SourceTopic, parse, plan_over, source_warnings, state_warnings,
};
use streamgauge_client::Client;
use streamgauge_common::message::{Message, Severity};
use streamgauge_config::{AGGREGATION, AGGREGATION_ROW_IDS, CleanupPolicy};
use streamgauge_diagnostics::{Warning, unknown_columns};
use streamgauge_logical_plan::declaration::{Clock, Declaration, StoredJob};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::error::ErrorCode;

use crate::error::OperationError;

const CLEANUP_POLICY: &str = "cleanup.policy";

/// What is known of the topics that some declarations read, directly or through other jobs.
#[derive(Debug, Default)]
pub struct Sources {
    topics: BTreeMap<String, Source>,
    /// The names of all topics, if a declaration has a topic pattern and there is a broker.
    listed: Option<Vec<String>>,
}

#[derive(Debug)]
struct Source {
    /// The job that writes the topic, if any, from the given declarations or else from the broker.
    made_by: SourceTopic,
    exists: bool,
    policy: CleanupPolicy,
    /// True if the topic's job is new, or revises single rows as a new job would.
    has_defaults: bool,
}

impl Sources {
    /// Looks up the declarations' sources. A topic whose configs the user may not read counts as
    /// plain.
    pub async fn look_up(client: &mut Client, declarations: &[Declaration]) -> Sources {
        (Sources::default().follow(client, declarations, |_| true)).await
    }

    /// Creates sources for plain tables, which no job writes and no broker needs to describe.
    pub(crate) fn plain<'n>(names: impl Iterator<Item = &'n str>) -> Sources {
        let source = || Source {
            made_by: SourceTopic::Plain,
            exists: true,
            policy: CleanupPolicy::parse("delete"),
            has_defaults: false,
        };
        Sources {
            topics: names.map(|name| (name.to_owned(), source())).collect(),
            listed: None,
        }
    }

    /// Adds the sources of an ad hoc query. Skips those of a job that writes a table, since they do
    /// not affect how the query reads it.
    pub(crate) async fn with_query(self, client: &mut Client, query: &Declaration) -> Sources {
        let is_needed = |job: &StoredJob| catalogue::plan(job).is_none_or(|it| !it.writes_table());
        (self.follow(client, slice::from_ref(query), is_needed)).await
    }

    /// Looks up the declarations' sources, and recursively those of upstream jobs for which
    /// `is_needed` is true.
    async fn follow(
        self,
        client: &mut Client,
        declarations: &[Declaration],
        is_needed: impl Fn(&StoredJob) -> bool,
    ) -> Sources {
        let mut sources = self;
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
                    if let (SourceTopic::Derived(writer), None) = (&source.made_by, declared)
                        && is_needed(writer)
                    {
                        jobs.extend(parse(writer));
                    }
                    sources.topics.insert(topic.clone(), source);
                }
            }
        }
        sources.with_bindings()
    }

    /// Builds the sources from the declarations alone, without a broker.
    pub fn declared_in(declarations: &[Declaration]) -> Sources {
        Sources::default().with_declared(declarations)
    }

    /// The sources in a cluster that has only these plain topics and these jobs.
    pub fn simulated(plain: &[&str], declarations: &[Declaration]) -> Sources {
        let mut sources = Sources::plain(plain.iter().copied());
        let names = sources
            .topics
            .keys()
            .chain(declarations.iter().map(|job| &job.topic));
        sources.listed = Some(Vec::from_iter(BTreeSet::from_iter(names.cloned())));
        sources.with_declared(declarations)
    }

    fn with_declared(mut self, declarations: &[Declaration]) -> Sources {
        let topics = declarations.iter().map(|job| {
            let source = Source {
                made_by: SourceTopic::Derived(job.stored()),
                exists: false,
                policy: CleanupPolicy::parse("delete"),
                has_defaults: true,
            };
            (job.topic.clone(), source)
        });
        self.topics.extend(topics);
        self.with_bindings()
    }

    /// Binds the jobs that write the sources until nothing changes, since bindings propagate: a
    /// filter over a table, for example, writes a table too.
    fn with_bindings(mut self) -> Sources {
        for _ in 0..CHAIN_JOBS_MAX {
            let changed = self.topics.iter().filter_map(|(topic, source)| {
                let SourceTopic::Derived(job) = &source.made_by else {
                    return None;
                };
                let mut bound = self.bound_job(job).ok()?;
                if source.has_defaults {
                    bound = with_defaults(bound, &|topic| self.find(topic));
                }
                (bound != *job).then(|| (topic.clone(), SourceTopic::Derived(bound)))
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

    fn bound_job(&self, job: &StoredJob) -> Result<StoredJob, String> {
        let find = |topic: &str| self.find(topic);
        match &self.listed {
            Some(topics) => bind(job, topics.iter().map(String::as_str), &find),
            None => rebind(job, &find),
        }
    }

    /// The declaration as a broker would bind it now.
    pub fn bound(&self, job: &Declaration) -> Result<Declaration, OperationError> {
        let refused = |reason| OperationError::Refused(format!("{}: {reason}", job.topic));
        bound(job, self.listed.as_deref(), &|topic| self.find(topic)).map_err(refused)
    }

    /// [`Sources::bound`], with the defaults of a new version.
    pub fn as_new(&self, job: &Declaration) -> Result<Declaration, OperationError> {
        Ok(declared_with_defaults(self.bound(job)?, &|it| {
            self.find(it)
        }))
    }

    /// Fails if a broker would refuse the declaration as a new job, because it would drop late
    /// records or count revisions as new records.
    pub fn check_lateness(&self, job: &Declaration) -> Result<(), OperationError> {
        let stored = self.as_new(job)?.stored();
        check_lateness(&stored, &|it| self.find(it))
            .map_err(|reason| OperationError::Refused(format!("{}: {reason}", job.topic)))
    }

    pub fn find(&self, topic: &str) -> SourceTopic {
        let source = self.topics.get(topic);
        source.map_or(SourceTopic::Missing, |source| {
            source.made_by.clone().compacted_if(source.policy.compact)
        })
    }

    pub fn is_compacted(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|it| it.policy.compact)
    }

    /// A topic's cleanup policy. `None` if the topic does not exist.
    pub(crate) fn policy(&self, topic: &str) -> Option<CleanupPolicy> {
        let source = self.topics.get(topic).filter(|it| it.exists)?;
        Some(source.policy)
    }

    pub fn exist_for(&self, job: &Declaration) -> bool {
        let job = self.bound(job).unwrap_or_else(|_| job.clone());
        let mut sources = job.sources().map(|source| self.topics.get(&source.topic));
        sources.all(|source| source.is_some_and(|source| source.exists))
    }

    /// The plan for a dry run of an aggregation or a flow.
    pub fn plan(&self, job: &Declaration) -> Result<Plan, OperationError> {
        let mut job = self.as_new(job)?;
        if let Some(reason) = unmatched_pattern(&job.stored()) {
            return Err(OperationError::Refused(format!("{}: {reason}", job.topic)));
        }
        // Replace processing time with append time: a live job reads a record at about its
        // timestamp.
        job.time.clock = job.time.clock.and(Some(Clock::Append));
        self.plan_as_declared(&job)
    }

    /// The plan that a broker would run for an aggregation or a flow that is [bound](Self::bound).
    pub fn plan_as_declared(&self, job: &Declaration) -> Result<Plan, OperationError> {
        plan_over(job, |topic| self.find(topic)).map_err(OperationError::Invalid)
    }

    /// Returns the warnings that follow from the declaration alone, without reading records.
    pub fn warnings(&self, job: &Declaration) -> Vec<Warning> {
        let bound = self.bound(job).unwrap_or_else(|_| job.clone());
        let (mut of_state, mut placed) = (state_warnings(&bound), state_warnings(job));
        // Use the unbound job's warnings where they match, since binding loses file and position.
        for warning in &mut of_state {
            if let Some(at) = placed.iter().position(|it| it.reason == warning.reason) {
                *warning = placed.remove(at);
            }
        }
        let own = job
            .warnings
            .iter()
            .chain(&of_state)
            .map(|it| Message::located(Severity::Warning, it, "").line());
        let all = own.chain(source_warnings(
            &bound,
            |topic| self.find(topic),
            |topic| self.is_compacted(topic),
        ));
        let unknown = unknown_columns(&bound, &|topic| self.find(topic)).into_iter();
        all.map(Warning::of_declaration)
            .chain(unknown.map(|it| it.1))
            .collect()
    }
}

impl Source {
    async fn look_up(client: &mut Client, topic: &str, declared: Option<&Declaration>) -> Source {
        let names = [AGGREGATION, AGGREGATION_ROW_IDS, CLEANUP_POLICY];
        let described = client.describe_named_configs(topic, Some(&names)).await;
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
                Some(job) => SourceTopic::Derived(job.stored()),
                None if exists => SourceTopic::of(config(AGGREGATION)),
                None => SourceTopic::Missing,
            },
            exists,
            policy: CleanupPolicy::parse(policy.unwrap_or("delete")),
            has_defaults: declared.is_some() || config(AGGREGATION_ROW_IDS) == Some("true"),
        }
    }
}
