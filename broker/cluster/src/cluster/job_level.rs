//! Refuses jobs that some broker of the cluster could not run, since a job may move to any of them.

use streamgauge_config::{
    AGGREGATION, AGGREGATION_ADOPTED, AGGREGATION_DETACH, AGGREGATION_PAUSED,
    AGGREGATION_PAUSED_REASON, AGGREGATION_RESUME_BLOCKED, ConfigMap, RETENTION_CLOCK,
};
use streamgauge_engine::catalogue;
use streamgauge_engine::check::compile_over;

use super::create_topics::declaration_of;
use crate::controller::features::{Feature, Supports};
use crate::controller::image::Image;
use crate::controller::levels::{FIRST, KNOWN, METADATA_VERSION};

/// Checks the configs that a topic is to have.
pub fn check_job_level(image: &Image, configs: &ConfigMap) -> Result<(), String> {
    if image.level() >= KNOWN.max {
        return Ok(());
    }
    if configs.contains_key(RETENTION_CLOCK) && !image.supports(Feature::RetentionClock) {
        return Err(format!(
            "{METADATA_VERSION} is too low for {RETENTION_CLOCK}; raise it to {} with \
             kafka-features",
            Feature::RetentionClock.level()
        ));
    }
    let declared = configs
        .get(AGGREGATION)
        .and_then(|text| catalogue::declaration(text));
    let of_jobs = declared.iter().map(|job| {
        let find = |source: &str| declaration_of(image, source);
        let plan = compile_over(&job.topic, &job.text, find);
        let of_plan = plan.map_or(FIRST, |plan| plan.required_level());
        job.required_level().max(of_plan)
    });
    let of_configs = [
        (AGGREGATION_PAUSED, Feature::NewerJobs.level()),
        (AGGREGATION_PAUSED_REASON, Feature::JobLimits.level()),
        (AGGREGATION_ADOPTED, Feature::JobGuards.level()),
        (AGGREGATION_DETACH, Feature::JobGuards.level()),
        (AGGREGATION_RESUME_BLOCKED, Feature::JobGuards.level()),
    ];
    let of_configs = of_configs.iter().filter(|it| configs.contains_key(it.0));
    match of_jobs.chain(of_configs.map(|it| it.1)).max() {
        Some(required) if required > image.level() => Err(format!(
            "{METADATA_VERSION} is too low for this job; raise it to {required} with kafka-features"
        )),
        _ => Ok(()),
    }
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
    fn a_retention_clock_needs_level_32() {
        let configs = [(RETENTION_CLOCK.to_owned(), "write".to_owned())].into();
        let refusal = check_job_level(&Image::default(), &configs).unwrap_err();
        assert!(refusal.contains("raise it to 32"), "{refusal}");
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
