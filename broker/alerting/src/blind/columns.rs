//! Finds jobs that read a column which the job before them does not write.
//!
//! Jobs read results without a schema, so such a job keeps running and computes from NULL. Only the
//! two declarations tell.

use std::collections::BTreeMap;

use streamgauge_aggregator::check::compile;
use streamgauge_aggregator::decode::PathStep;
use streamgauge_aggregator::plan::Plan;

/// The plans of jobs, each compiled only when its declaration has changed.
#[derive(Default)]
pub(crate) struct Plans(BTreeMap<String, (String, Option<Plan>)>);

impl Plans {
    /// Takes topics with their declarations. Returns the reasons of the jobs that lack a column.
    pub fn misfits(&mut self, declarations: BTreeMap<String, String>) -> BTreeMap<String, String> {
        (self.0).retain(|topic, (text, _)| declarations.get(topic) == Some(text));
        for (topic, text) in declarations {
            self.0.entry(topic).or_insert_with_key(|topic| {
                let plan = compile(topic, &text).ok();
                (text, plan)
            });
        }
        let topics = self.0.keys();
        let misfits = topics.filter_map(|topic| Some((topic.clone(), self.misfit(topic)?)));
        misfits.collect()
    }

    fn plan(&self, topic: &str) -> Option<&Plan> {
        self.0.get(topic)?.1.as_ref()
    }

    fn misfit(&self, topic: &str) -> Option<String> {
        let plan = self.plan(topic)?;
        let mut inputs = plan.inputs().into_iter().zip(plan.decoders());
        inputs.find_map(|((source, time), decoder)| {
            // A table is searched for a time field that it need not have, and the fields of
            // forwarded records and of list elements are not declared.
            let writer = self.plan(&source.topic)?;
            if time.is_none() || writer.writes_records() || !source.unnest.is_empty() {
                return None;
            }
            let mut steps = (0..).map_while(|slot| decoder.projection().path(slot).first());
            let column = steps.find_map(|step| match step {
                PathStep::Field(name) if !has_column(writer, name) => Some(name),
                _ => None,
            })?;
            Some(format!(
                "job {topic} reads the column {column}, which the results of job {} do not have",
                source.topic
            ))
        })
    }
}

fn has_column(plan: &Plan, name: &str) -> bool {
    // The columns of the window, and a record's metadata such as `_key`.
    let is_implicit = name.starts_with("window_") || name.starts_with('_');
    is_implicit
        || plan.group_by.iter().any(|column| column.name == name)
        || plan
            .results
            .columns
            .iter()
            .any(|column| column.name == name)
}
