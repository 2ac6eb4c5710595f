//! Finds the fields that a job reads from another job's results, but that those results lack.

use streamgauge_catalog::catalogue::{SourceTopic, plan_of, writer_of};
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_formats::decode::PathStep;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_physical_plan::observed::Observed;

use crate::fields::{listed, missing_in, paths};
use crate::{Warning, WarningKind};

/// Returns each field that the upstream job does not write, with a warning. No records are needed.
pub fn unknown_columns(
    job: &Declaration,
    find: &impl Fn(&str) -> SourceTopic,
) -> Vec<(String, Warning)> {
    let Some(plan) = plan_of(job).ok().filter(|_| job.rules.is_empty()) else {
        return Vec::new();
    };
    let (mut observed, mut unknown) = (Observed::default(), Vec::<(String, Warning)>::new());
    for (input, ((source, _), decoder)) in
        plan.inputs().into_iter().zip(plan.decoders()).enumerate()
    {
        let columns = columns_of(find(&source.topic)).filter(|_| source.unnest.is_empty());
        let is_known = |path: &[PathStep]| match (path.first(), &columns) {
            (Some(PathStep::Field(name)), Some(columns)) => {
                columns.contains(name) || WINDOW_COLUMNS.contains(&name.as_str())
            }
            _ => true,
        };
        observed.decoded.push(1);
        observed
            .seen
            .push(paths(decoder).map(|(_, path)| is_known(path)).collect());
        let columns = columns.unwrap_or_default();
        for field in missing_in(&plan, &observed, input) {
            let summary = format!("job '{}' has no column `{}`", source.topic, field.text);
            let advice = did_you_mean(&field.text, columns.iter().map(String::as_str))
                .unwrap_or_else(|| format!("it has {}", listed(columns.clone())));
            let warning = Warning::new(WarningKind::MissingField, summary, &advice);
            if unknown.iter().all(|(_, it)| it.text != warning.text) {
                unknown.push((field.text, warning));
            }
        }
    }
    unknown
}

/// The columns of the job that writes `topic`. `None` if there is none, or not all its columns are
/// known.
fn columns_of(topic: SourceTopic) -> Option<Vec<String>> {
    let plan = writer_of(&topic)?.plan()?.clone();
    if let Some(logical) = plan.tree.as_ref().and_then(|it| it.logical.as_ref()) {
        let schema = logical.root.scope().into_iter().next()?.schema;
        return schema.is_closed.then_some(schema.columns);
    }
    let groups = plan.group_by.iter().map(|it| it.name.clone());
    let results = plan.results.columns.iter().map(|it| it.name.clone());
    (!plan.writes_records()).then(|| groups.chain(results).collect())
}
