//! A derived topic's declaration, compiled for reading its results. Errors are cached too, because
//! listings request every topic each time.

use std::sync::Arc;

use streamgauge_catalog::catalogue::Definition;
use streamgauge_catalog::check::{SourceTopic, series_plan};
use streamgauge_jobs::cluster::{DerivedTopic, JobCluster};
use streamgauge_physical_plan::plan::Plan;

use super::topic::ResultTopic;
use super::{NoSeries, ResultsError};

pub(super) struct Compiled {
    pub topic: Result<Arc<ResultTopic>, ResultsError>,
    pub series: Result<Arc<ResultTopic>, NoSeries>,
    pub derived: DerivedTopic,
    /// The plan of a job whose results cannot be listed.
    plan: Option<Arc<Plan>>,
}

impl Compiled {
    pub fn of(derived: &DerivedTopic, cluster: &dyn JobCluster) -> Arc<Compiled> {
        let definition = Definition::of(&derived.versions.front().declaration);
        definition.view(
            &|source| look_up(cluster, source),
            |known: &Compiled| known.derived == *derived,
            |find| Compiled::new(derived.clone(), &definition, &find),
        )
    }

    fn new(
        derived: DerivedTopic,
        definition: &Definition,
        find: &impl Fn(&str) -> SourceTopic,
    ) -> Compiled {
        let topic = ResultTopic::new(derived.clone()).map(Arc::new);
        let series = match &topic {
            Ok(topic) if topic.has_series() => Ok(Arc::clone(topic)),
            Ok(_) | Err(ResultsError::HasRecords(_)) => {
                (definition.declaration().map_err(|it| it.to_string()))
                    .and_then(|job| series_plan(job, find))
                    .map(|plan| Arc::new(ResultTopic::of_plan(derived.clone(), plan)))
                    .map_err(NoSeries::NoKeyOrTime)
            }
            Err(error) => Err(error.clone().into()),
        };
        Compiled {
            topic: topic.or_else(|error| series.clone().or(Err(error))),
            series,
            derived,
            plan: definition.plan().cloned(),
        }
    }

    /// The job's plan; `None` for a job with alert rules.
    pub fn plan(&self) -> Option<&Plan> {
        match &self.topic {
            Ok(topic) => Some(&topic.plan),
            Err(_) => self.plan.as_deref(),
        }
    }
}

pub(super) fn look_up(cluster: &dyn JobCluster, name: &str) -> SourceTopic {
    let derived = cluster.derived_topic(name);
    SourceTopic::of(derived.as_ref().map(|it| &it.versions.front().declaration))
}
