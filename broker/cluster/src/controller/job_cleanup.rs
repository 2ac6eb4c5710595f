//! The cleanup policy and the retention that a job's query implies for its topic.

use streamgauge_catalog::catalogue;
use streamgauge_config::topic::is_true;
use streamgauge_config::{AGGREGATION_ADOPTED, AGGREGATION_ROW_IDS, ConfigMap, RETENTION_CLOCK};

use super::topic_configs::TopicConfigs;

const CLEANUP_POLICY: &str = "cleanup.policy";
const COMPACT_AND_DELETE: &str = "compact,delete";
/// The retention clock that goes by the newest record, so that no row is deleted while event time
/// is stalled, or right after a backfill.
const NEWEST: &str = "newest";

/// Segments per retention period. Retention deletes whole segments, so rows outlive it by up to one
/// segment's time.
const SEGMENTS_PER_RETENTION: i64 = 4;
const SEGMENT_MS_MAX: i64 = 7 * 24 * 3_600_000;

/// Adds the configs that a topic's query implies, unless they are set explicitly. First removes
/// those that the previous query, in `before`, implied.
pub fn default_cleanup_policy(before: Option<&TopicConfigs>, configs: &mut TopicConfigs) {
    let job = configs.job().and_then(catalogue::declaration);
    let is_declared = |name: &str| job.as_ref().is_some_and(|it| it.configs.contains_key(name));
    if let Some(before) = before.filter(|_| !is_true(configs, AGGREGATION_ADOPTED)) {
        for (name, value) in implied(before) {
            let has_it = |configs: &ConfigMap| configs.get(name) == Some(&value);
            if has_it(before) && has_it(configs) && !is_declared(name) {
                configs.remove(name);
            }
        }
    }
    for (name, value) in implied(configs) {
        configs.entry(name.to_owned()).or_insert(value);
    }
    // Publish whether the job has row ids as a config, since clients see only the job's text.
    match configs
        .job()
        .and_then(catalogue::plan)
        .is_some_and(|it| it.has_row_ids())
    {
        true => configs.insert(AGGREGATION_ROW_IDS.to_owned(), "true".to_owned()),
        false => configs.remove(AGGREGATION_ROW_IDS),
    };
}

/// Returns the cleanup configs that the topic's query implies. A topic of upserts is compacted.
/// Retention is off for a table, whose unchanged rows it would delete, but may delete the rows of
/// past windows and those whose TTL has expired.
fn implied(configs: &TopicConfigs) -> Vec<(&'static str, String)> {
    // Imply nothing for an adopted topic: compaction and a shorter retention would delete the
    // records of other producers.
    if is_true(configs, AGGREGATION_ADOPTED) {
        return Vec::new();
    }
    let job = configs.job().and_then(catalogue::declaration);
    let job = job.filter(|job| !job.configs.contains_key(CLEANUP_POLICY));
    let plan = job.as_ref().and_then(|job| catalogue::plan(job.stored()));
    let Some((job, plan)) = job.zip(plan.filter(|it| it.writes_rows())) else {
        return Vec::new();
    };
    let allows = |name: &str, value: &str| configs.get(name).is_none_or(|own| own == value);
    // Enable deletion only if the user's own retention settings keep all valid rows. They have no
    // effect on a compacted topic, and must not start to delete rows.
    let keeps_valid_rows = |needed_ms: &i64| {
        let own_ms = configs.get("retention.ms").and_then(|it| it.parse().ok());
        own_ms.is_none_or(|ms: i64| ms < 0 || ms >= *needed_ms)
            && allows("retention.bytes", "-1")
            && allows(RETENTION_CLOCK, NEWEST)
    };
    let retention_ms = plan.result_retention_ms().filter(keeps_valid_rows);
    let mut implied = match retention_ms {
        Some(_) if !allows(CLEANUP_POLICY, COMPACT_AND_DELETE) => return Vec::new(),
        None if plan.maintains_table() => vec![(CLEANUP_POLICY, "compact".to_owned())],
        _ => vec![(CLEANUP_POLICY, COMPACT_AND_DELETE.to_owned())],
    };
    if let Some(retention_ms) = retention_ms {
        let segment_ms = (retention_ms / SEGMENTS_PER_RETENTION).min(SEGMENT_MS_MAX);
        implied.extend([
            // Override the broker's `log.retention.bytes`, which would delete valid rows.
            ("retention.bytes", "-1".to_owned()),
            ("retention.ms", retention_ms.to_string()),
            ("segment.ms", segment_ms.to_string()),
            (RETENTION_CLOCK, NEWEST.to_owned()),
        ]);
    }
    implied.retain(|(name, _)| !job.configs.contains_key(*name));
    implied
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::binding::with_retention;
    use streamgauge_catalog::check::parse;
    use streamgauge_config::AGGREGATION;

    use super::*;

    const LATEST: &str = "select: [id, v]\ntop: { n: 1, by: _timestamp, per: [id] }\n";
    const JOIN: &str =
        "join: [{ topic: o, on: s.id = o.id, within: unbounded, type: left }]\nselect: [s.id]\n";

    /// The configs after the declaration has been applied to a topic that had `before`.
    fn applied(before: &TopicConfigs, fields: &str) -> TopicConfigs {
        let text = format!("topic: t\nfrom: {{ topic: s }}\n{fields}");
        let mut configs = before.clone();
        configs.extend(parse(&text).unwrap().configs);
        configs.set_job(with_retention(text.into()));
        default_cleanup_policy(Some(before), &mut configs);
        configs
    }

    fn shown(configs: &TopicConfigs) -> String {
        let own = configs.iter().filter(|(name, _)| *name != AGGREGATION);
        Vec::from_iter(own.map(|(_, value)| value.as_str())).join(" ")
    }

    #[test]
    fn retention_follows_the_ttl_where_no_tombstone_deletes_a_row() {
        for query in [LATEST, JOIN] {
            let mut configs = TopicConfigs::default();
            for (ttl, expected) in [
                ("", "compact"),
                ("forget_after: 2m", "compact,delete -1 newest 300000 75000"),
                (
                    "forget_after: 1h",
                    "compact,delete -1 newest 7260000 1815000",
                ),
                ("", "compact"),
            ] {
                configs = applied(&configs, &format!("{query}{ttl}"));
                assert_eq!(shown(&configs), expected, "{query}{ttl}");
            }
        }
        for query in [
            "group_by: [id]\naggregate: { n: count(*) }\n",
            &LATEST.replace("n: 1", "n: 2"),
        ] {
            let configs = applied(
                &TopicConfigs::default(),
                &format!("{query}forget_after: 2m"),
            );
            assert_eq!(shown(&configs), "compact", "{query}");
        }
    }

    #[test]
    fn what_a_user_has_set_stays() {
        let with_ttl = |before: &TopicConfigs, rest: &str| {
            applied(before, &format!("{LATEST}forget_after: {rest}"))
        };
        let implied = with_ttl(&TopicConfigs::default(), "2m");
        for (name, value, expected) in [
            (CLEANUP_POLICY, "compact", "compact"),
            (CLEANUP_POLICY, "delete", "delete"),
            ("retention.ms", "5", "compact 5"),
            ("retention.bytes", "5", "compact 5"),
            (
                "retention.ms",
                "9000000",
                "compact,delete -1 newest 9000000 1815000",
            ),
            (RETENTION_CLOCK, "record", "compact record"),
        ] {
            let declared = format!("1h\nconfigs: {{ {name}: {value} }}");
            assert_eq!(shown(&with_ttl(&implied, &declared)), expected, "{name}");
            let mut altered = implied.clone();
            altered.insert(name.to_owned(), value.to_owned());
            default_cleanup_policy(Some(&implied), &mut altered);
            assert_eq!(shown(&with_ttl(&altered, "1h")), expected, "{name}");
        }
    }

    #[test]
    fn the_topic_of_an_earlier_release_keeps_its_rows() {
        let text = format!("topic: t\nfrom: {{ topic: s }}\n{LATEST}forget_after: 2m");
        let mut configs = TopicConfigs::default();
        configs.set_job(text.into());
        default_cleanup_policy(None, &mut configs);
        assert_eq!(shown(&configs), "compact");
    }
}
