//! The default retention of new derived topics.

use streamgauge_catalog::catalogue::Definition;
use streamgauge_catalog::check::{SourceTopic, series_plan};
use streamgauge_config::{AGGREGATION, BrokerLayers, ConfigMap};
use streamgauge_physical_plan::plan::Plan;

use crate::controller::implied_retention::{RETENTION_BYTES, RETENTION_MS, is_stated};

/// The default `retention.bytes`, per partition.
const HISTORY_BYTES: i64 = 10 << 30;

/// Gives a new topic of windowed results or alerts size-based retention only, unless its configs or
/// the broker's settings specify a retention time. Its source records may expire long before.
pub fn default_retention(
    configs: &mut ConfigMap,
    layers: &BrokerLayers<'_>,
    find: &impl Fn(&str) -> SourceTopic,
) {
    if is_stated(RETENTION_MS, configs, layers) {
        return;
    }
    let job = configs.get(AGGREGATION).map(Definition::of);
    if job.is_some_and(|job| writes_history(&job, find)) {
        configs.insert(RETENTION_MS.to_owned(), "-1".to_owned());
        if !is_stated(RETENTION_BYTES, configs, layers) {
            configs.insert(RETENTION_BYTES.to_owned(), HISTORY_BYTES.to_string());
        }
    }
}

/// Whether the job writes windowed results or alerts. False for tables, which do not expire, and
/// for per-record output, which may be as large as the source.
fn writes_history(definition: &Definition, find: &impl Fn(&str) -> SourceTopic) -> bool {
    let Some(job) = definition.job() else {
        return false;
    };
    let is_per_window = || series_plan(job, find).is_ok_and(|it| !it.has_simultaneous_rows());
    let is_windowed = |plan: &Plan| {
        !plan.maintains_table()
            && (job.window.is_some()
                || !plan.writes_records()
                || plan.writes_rows()
                || is_per_window())
    };
    definition.plan().is_none_or(|plan| is_windowed(plan))
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::parse;
    use streamgauge_config::StaticSettings;

    use super::*;

    const WINDOWS: &str = "time: record\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }";

    fn retention(fields: &str, own: &[(&str, &str)], broker: &[(&str, &str)]) -> Option<String> {
        let map = |pairs: &[(&str, &str)]| -> ConfigMap {
            let pairs = pairs.iter();
            pairs.map(|it| (it.0.into(), it.1.into())).collect()
        };
        let text = match fields.starts_with("sql") {
            true => format!("topic: t\n{fields}"),
            false => format!("topic: t\nfrom: {{ topic: s }}\n{fields}"),
        };
        assert!(parse(&text).is_ok(), "{:?}", parse(&text).err());
        let (mut configs, fixed) = (map(own), StaticSettings::default());
        configs.insert(AGGREGATION.to_owned(), text);
        let layers = BrokerLayers {
            dynamic_default: &map(broker),
            ..BrokerLayers::of_static(&fixed)
        };
        default_retention(&mut configs, &layers, &|_| SourceTopic::Plain);
        configs.remove(RETENTION_MS)
    }

    #[test]
    fn windows_and_alerts_do_not_expire() {
        let counts = "SELECT k, window_start, window_end, count(*) AS n FROM TABLE(TUMBLE(TABLE s, \
                      DESCRIPTOR(t), INTERVAL '1' MINUTE)) GROUP BY k, window_start, window_end";
        let top = format!(
            "sql: SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, \
             window_end ORDER BY n DESC) AS place FROM ({counts})) WHERE place <= 3"
        );
        let over = format!(
            "sql: SELECT k, LAG(n) OVER (PARTITION BY k ORDER BY window_end) AS m FROM ({counts})"
        );
        let rules = "rules: [{ alert: Few, expr: n < 5 }]";
        for fields in [WINDOWS, rules, &format!("sql: {counts}"), &top, &over] {
            let found = retention(fields, &[], &[]);
            assert_eq!(found.as_deref(), Some("-1"), "{fields}");
        }
        for fields in ["select: [a]", "sql: SELECT k, count(*) FROM s GROUP BY k"] {
            assert_eq!(retention(fields, &[], &[]), None, "{fields}");
        }
    }

    #[test]
    fn a_retention_of_the_topic_or_of_the_broker_comes_first() {
        let own = retention(WINDOWS, &[(RETENTION_MS, "5")], &[]);
        assert_eq!(own.as_deref(), Some("5"));
        for name in ["log.retention.ms", "log.retention.hours"] {
            assert_eq!(retention(WINDOWS, &[], &[(name, "168")]), None);
        }
    }
}
