//! Refuses jobs that some broker of the cluster could not run, since a job may move to any of them.

use streamgauge_aggregator::check::compile_over;
use streamgauge_aggregator::declaration::{self, Declaration, ResultFormat};
use streamgauge_config::{AGGREGATION, AGGREGATION_PAUSED, AGGREGATION_PAUSED_REASON, ConfigMap};

use super::create_topics::declaration_of;
use crate::controller::image::Image;
use crate::controller::levels::{Format, METADATA_VERSION};

/// Checks the configs that a topic is to have.
pub fn check_job_level(image: &Image, configs: &ConfigMap) -> Result<(), String> {
    if image.may_write(Format::Upserts) {
        return Ok(());
    }
    let declared = configs
        .get(AGGREGATION)
        .and_then(|text| Declaration::parse_all(text, AGGREGATION).ok());
    let mut jobs = declared.iter().flatten();
    let needed = if jobs.clone().any(|job| needs_level_31(image, job)) {
        Format::Upserts
    } else if configs.contains_key(AGGREGATION_PAUSED_REASON) {
        Format::JobLimits
    } else if configs.contains_key(AGGREGATION_PAUSED) || jobs.any(needs_level_30) {
        Format::NewerJobs
    } else {
        return Ok(());
    };
    match image.may_write(needed) {
        true => Ok(()),
        false => Err(format!(
            "{METADATA_VERSION} is too low for this job; raise it to {} with kafka-features",
            needed.level()
        )),
    }
}

fn needs_level_31(image: &Image, job: &Declaration) -> bool {
    let plan = compile_over(&job.topic, &job.text, |source| {
        declaration_of(image, source)
    });
    job.needs_level_31() || plan.is_ok_and(|plan| plan.needs_level_31())
}

fn needs_level_30(job: &Declaration) -> bool {
    job.select.is_some()
        || !job.join.is_empty()
        || job.limits != declaration::Limits::default()
        || job.format != ResultFormat::Json
        || job.from.format != declaration::Format::Json
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::record::MetadataRecord;

    #[test]
    fn a_cluster_at_level_30_refuses_what_its_brokers_cannot_run() {
        let check = |level, from: &str, aggregate: &str| {
            let mut image = Image::default();
            image.apply(MetadataRecord::Level { level });
            let text = format!(
                "topic: t\nfrom: {{ topic: s{from} }}\ntime: record\nwindow: {{ tumbling: 1m }}\n\
                 aggregate:\n  n: {aggregate}"
            );
            check_job_level(&image, &[(AGGREGATION.to_owned(), text)].into())
        };
        assert_eq!(check(30, ", format: avro", "count(*)"), Ok(()));
        for (from, aggregate) in [
            (", unnest: l", "count(*)"),
            (", format: { csv: [a.b] }", "sum(a.b)"),
            (", bad_values: null", "count(*)"),
            ("", "count_if(a > 1)"),
            (
                "",
                "count(*) filter (where t > TIMESTAMP '2026-01-01 00:00:00')",
            ),
        ] {
            assert!(
                check(30, from, aggregate)
                    .unwrap_err()
                    .contains("raise it to 31")
            );
            assert_eq!(check(31, from, aggregate), Ok(()));
        }
    }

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
