//! Refuses jobs that some broker of the cluster could not run, since a job may move to any of them.

use streamgauge_aggregator::declaration::{self, Declaration, ResultFormat};

use crate::config::{AGGREGATION, AGGREGATION_PAUSED, ConfigMap};
use crate::controller::image::Image;
use crate::controller::levels::{Format, METADATA_VERSION};

/// Checks the configs that a topic is to have.
pub fn check_job_level(image: &Image, configs: &ConfigMap) -> Result<(), String> {
    if image.may_write(Format::NewerJobs) {
        return Ok(());
    }
    let is_newer = |job: &Declaration| {
        job.select.is_some()
            || !job.join.is_empty()
            || job.limits != declaration::Limits::default()
            || job.format != ResultFormat::Json
            || job.from.format != declaration::Format::Json
    };
    let declared = configs
        .get(AGGREGATION)
        .and_then(|text| Declaration::parse_all(text, AGGREGATION).ok());
    match configs.contains_key(AGGREGATION_PAUSED) || declared.iter().flatten().any(is_newer) {
        true => Err(format!(
            "{METADATA_VERSION} is too low for this job; raise it with kafka-features"
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_at_the_first_level_takes_only_aggregations_of_json() {
        let is_taken = |fields: &str| {
            let text = format!("topic: t\nfrom: {{ topic: s }}\ntime: record\n{fields}");
            check_job_level(&Image::default(), &[(AGGREGATION.to_owned(), text)].into()).is_ok()
        };
        assert!(is_taken(
            "window: { tumbling: 1m }\naggregate: { n: count(*) }"
        ));
        assert!(!is_taken("select: [a]"));
        assert!(!is_taken(
            "window: { tumbling: 1m }\naggregate: { n: count(*) }\nlimits: { groups_per_partition: 1 }"
        ));
    }
}
