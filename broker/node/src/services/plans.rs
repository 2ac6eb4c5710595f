//! The declarations of derived topics, compiled. Whoever describes them needs them each second, and
//! compiling takes longer than everything else about such a description.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use streamgauge_engine::check::{SourceTopic, compile_skipping_rules, series_plan};
use streamgauge_engine::declaration::Declaration;
use streamgauge_engine::plan::Plan;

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

/// The declarations that somebody has asked for, by topic.
#[derive(Debug, Default)]
pub struct Plans(Mutex<HashMap<String, Compiled>>);

#[derive(Debug)]
struct Compiled {
    text: String,
    /// The topics on whose declarations the plans depend, as they were found.
    sources: BTreeMap<String, SourceTopic>,
    known: Known,
}

#[derive(Debug, Clone)]
struct Known {
    /// `None` if it cannot be read.
    declaration: Option<Arc<Declaration>>,
    /// `None` if the declaration has mistakes. Its job says which.
    derived: Option<Arc<Derived>>,
    /// Set for a job that is no aggregation, if its rows are time series.
    series: Option<Arc<Derived>>,
}

impl Plans {
    fn get(&self, topic: &str, text: &str, find: impl Fn(&str) -> SourceTopic) -> Known {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(compiled) = plans.get(topic)
            && compiled.text == text
            && (compiled.sources.iter()).all(|(source, found)| find(source) == *found)
        {
            return compiled.known.clone();
        }
        let sources = RefCell::new(BTreeMap::new());
        let find = |source: &str| {
            let mut sources = sources.borrow_mut();
            let found = sources.entry(source.to_owned());
            found.or_insert_with(|| find(source)).clone()
        };
        let plan = compile_skipping_rules(topic, text, find).ok();
        let declared = Declaration::parse_all(text, topic).unwrap_or_default();
        let declaration = declared.into_iter().next();
        let described = |plan| {
            let declaration = declaration.as_ref();
            Arc::new(Derived {
                description: declaration.and_then(|declared| declared.description.clone()),
                plan,
            })
        };
        let series = (declaration.as_ref())
            .filter(|_| plan.as_ref().is_some_and(Plan::writes_records))
            .and_then(|job| series_plan(job, &find).ok());
        let known = Known {
            derived: plan.map(described),
            series: series.map(described),
            declaration: declaration.map(Arc::new),
        };
        let compiled = Compiled {
            text: text.to_owned(),
            sources: sources.into_inner(),
            known: known.clone(),
        };
        plans.insert(topic.to_owned(), compiled);
        known
    }

    /// Forgets topics that are gone.
    fn keep(&self, exists: impl Fn(&str) -> bool) {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        plans.retain(|topic, _| exists(topic));
    }
}

impl Broker {
    /// The declaration of a derived topic; `None` if the topic is not one, or if its declaration
    /// has mistakes.
    pub fn derived(&self, topic: &str) -> Option<Arc<Derived>> {
        self.known(topic)?.derived
    }

    /// Like [`Broker::derived`], with the plan by which charts read the topic: see [`series_plan`].
    pub fn charted(&self, topic: &str) -> Option<Arc<Derived>> {
        let known = self.known(topic)?;
        known.series.or(known.derived)
    }

    /// The declaration of a derived topic as it was written, whether it can be compiled or not.
    pub fn declaration(&self, topic: &str) -> Option<Arc<Declaration>> {
        self.known(topic)?.declaration
    }

    fn known(&self, topic: &str) -> Option<Known> {
        let topics = &self.node.topics;
        let config = topics.by_name(topic)?.config();
        let find = |source: &str| match topics.by_name(source) {
            None => SourceTopic::Missing,
            Some(source) => SourceTopic::of(source.config().aggregation.as_deref()),
        };
        let text = config.aggregation.as_deref()?;
        Some(self.plans.get(topic, text, find))
    }

    /// The names of all topics with time series or alerts, each in order.
    pub fn derived_topics(&self) -> DerivedTopics {
        let mut found = DerivedTopics::default();
        let mut topics = self.node.topics.all();
        topics.retain(|topic| topic.config().aggregation.is_some());
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        self.plans.keep(|known| {
            let found = topics.binary_search_by(|topic| (*topic.name).cmp(known));
            found.is_ok()
        });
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
