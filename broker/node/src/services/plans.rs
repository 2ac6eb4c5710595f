//! Looks up job plans in the catalogue, for the HTTP routes that describe derived topics.

use std::sync::Arc;

use streamgauge_catalog::catalogue::{Definition, writer_of};
use streamgauge_catalog::check::{SourceTopic, compile_skipping_rules, series_plan};
use streamgauge_cluster::controller::job_steps::declaration_of;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;

use super::Broker;

/// A derived topic's declaration.
#[derive(Debug)]
pub struct Derived {
    pub description: Option<String>,
    pub plan: Plan,
}

impl Derived {
    /// True if the topic has alerts, not the results of an aggregation.
    pub fn has_alerts(&self) -> bool {
        self.plan.rules.is_some()
    }
}

/// The plans of a job that depend on its sources.
struct Known {
    /// `None` if the declaration has errors, which the job itself reports.
    derived: Option<Arc<Derived>>,
    /// The plan for charts. Set only if the job does not aggregate but its rows are time series.
    series: Option<Arc<Derived>>,
}

impl Known {
    fn new(topic: &str, definition: &Definition, find: &impl Fn(&str) -> SourceTopic) -> Known {
        let (job, plan) = (definition.job(), definition.plan());
        let described = |plan| {
            let description = job.and_then(|job| job.description.clone());
            Arc::new(Derived { description, plan })
        };
        let of_records = job.filter(|_| plan.is_some_and(|it| it.writes_records()));
        Known {
            derived: compile_skipping_rules(topic, &definition.stored, find)
                .ok()
                .map(described),
            series: of_records
                .and_then(|job| series_plan(job, find).ok())
                .map(described),
        }
    }
}

impl Broker {
    /// The declaration of a derived topic; `None` if the topic is not one, or if its declaration
    /// has errors.
    pub fn derived(&self, topic: &str) -> Option<Arc<Derived>> {
        self.known(topic)?.derived.clone()
    }

    /// Like [`Broker::derived`], with the plan by which charts read the topic: see [`series_plan`].
    pub fn charted(&self, topic: &str) -> Option<Arc<Derived>> {
        let known = self.known(topic)?;
        known.series.as_ref().or(known.derived.as_ref()).cloned()
    }

    /// The declaration of a derived topic as it was written, whether it can be compiled or not.
    pub fn declaration(&self, topic: &str) -> Option<Arc<Declaration>> {
        writer_of(&self.source_topic(topic))?.job().cloned()
    }

    /// Describes a topic as a source, for compiling the jobs that read it.
    pub fn source_topic(&self, topic: &str) -> SourceTopic {
        (self.node.controller).read(|image| declaration_of(image, topic))
    }

    fn known(&self, topic: &str) -> Option<Arc<Known>> {
        let find = |source: &str| self.source_topic(source);
        let definition = writer_of(&find(topic))?;
        Some(definition.view(
            &find,
            |_| true,
            |find| Known::new(topic, &definition, &find),
        ))
    }

    /// Returns the names of the topics with time series and of those with alerts, each sorted.
    pub fn derived_topics(&self) -> DerivedTopics {
        let mut found = DerivedTopics::default();
        let mut topics = self.node.topics.all();
        topics.retain(|topic| topic.config().aggregation.is_some());
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        for topic in topics {
            match self.charted(&topic.name) {
                Some(derived) if derived.has_alerts() => found.alerts.push(Arc::clone(&topic.name)),
                Some(derived) if derived.plan.writes_records() => {}
                _ => found.results.push(Arc::clone(&topic.name)),
            }
        }
        found
    }
}

/// See [`Broker::derived_topics`].
#[derive(Debug, Default)]
pub struct DerivedTopics {
    pub results: Vec<Arc<str>>,
    pub alerts: Vec<Arc<str>>,
}
