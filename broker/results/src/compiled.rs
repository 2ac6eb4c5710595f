//! What the declaration of a derived topic means to its readers. An error in it is remembered too,
//! because listings ask every time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use streamgauge_engine::check::{SourceTopic, compile, parse, series_plan};
use streamgauge_engine::plan::Plan;
use streamgauge_jobs::cluster::{DerivedTopic, JobCluster};

use super::topic::ResultTopic;
use super::{NoSeries, ResultsError};

pub(super) struct Compiled {
    pub topic: Result<Arc<ResultTopic>, ResultsError>,
    pub series: Result<Arc<ResultTopic>, NoSeries>,
    pub derived: DerivedTopic,
    /// The plan of a job whose results cannot be listed.
    plan: OnceLock<Option<Plan>>,
    /// The topics on whose declarations the key and the time of the rows depend.
    sources: BTreeMap<String, SourceTopic>,
}

impl Compiled {
    pub fn new(derived: DerivedTopic, cluster: &dyn JobCluster) -> Compiled {
        let topic = ResultTopic::new(derived.clone()).map(Arc::new);
        let sources = RefCell::new(BTreeMap::new());
        let find = |source: &str| {
            let mut sources = sources.borrow_mut();
            let found = sources.entry(source.to_owned());
            found.or_insert_with(|| look_up(cluster, source)).clone()
        };
        let series = match &topic {
            Ok(topic) if topic.has_series() => Ok(Arc::clone(topic)),
            Ok(_) | Err(ResultsError::HasRecords(_)) => {
                let job = parse(&derived.versions.front().declaration);
                (job.map_err(|failure| failure.to_string()))
                    .and_then(|job| series_plan(&job, &find))
                    .map(|plan| Arc::new(ResultTopic::of_plan(derived.clone(), plan)))
                    .map_err(NoSeries::NoKeyOrTime)
            }
            Err(error) => Err(error.clone().into()),
        };
        Compiled {
            topic: topic.or_else(|error| series.clone().or(Err(error))),
            series,
            derived,
            plan: OnceLock::new(),
            sources: sources.into_inner(),
        }
    }

    /// `None` for rules.
    pub fn plan(&self) -> Option<&Plan> {
        let compiled = || {
            compile(
                &self.derived.name,
                &self.derived.versions.front().declaration,
            )
            .ok()
        };
        match &self.topic {
            Ok(topic) => Some(&topic.plan),
            Err(_) => self.plan.get_or_init(compiled).as_ref(),
        }
    }

    pub fn is_current(&self, derived: &DerivedTopic, cluster: &dyn JobCluster) -> bool {
        let mut sources = self.sources.iter();
        self.derived == *derived && sources.all(|(name, known)| look_up(cluster, name) == *known)
    }
}

pub(super) fn look_up(cluster: &dyn JobCluster, name: &str) -> SourceTopic {
    let derived = cluster.derived_topic(name);
    SourceTopic::of(derived.as_ref().map(|it| &*it.versions.front().declaration))
}
