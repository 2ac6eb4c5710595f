//! The rules for changing the declaration of a running job.
//!
//! - `description`, `configs`, `late`, `dead_letter`, `limits`: a change takes effect at once.
//! - `emit`: a change takes effect for results written from then on.
//! - `rules`, `notify`, and `forget_after` beside them: a change takes effect for windows evaluated
//!   from then on. The job's log says from where.
//! - `time.max_out_of_orderness`, `time.idle_timeout`, `time.max_ahead`: a change takes effect for
//!   records read from then on; the watermark never goes back.
//! - `topic`: refused, because it names another derived topic.
//! - `partitions`, downwards: refused, because Kafka's topics do not shrink.
//! - `from.start`: counts only for a job that has not begun.
//! - The TTLs of a job without a cutover, and the columns of a running total: see
//!   [`crate::in_place`]. [`check_change`] counts them among the rest.
//! - Everything else needs a new version ([`crate::version`]), because the state would mean
//!   something else, or would lie in other partitions.

use streamgauge_physical_plan::plan::Plan;

/// How a change of a declaration can be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The job behaves exactly as before.
    None,
    /// The change may be applied while the job runs.
    Compatible,
    /// A new version must take over. Lists the parts that differ.
    NeedsFreshState(Vec<String>),
    /// The change can never be applied to this topic, for the given reason.
    Refused(String),
}

/// Compares a running job's plan with the one that is to replace it.
pub fn check_change(old: &Plan, new: &Plan) -> Change {
    if old.topic != new.topic {
        return Change::Refused(format!(
            "topic: '{}' cannot become '{}'; help: declare a new topic",
            old.topic, new.topic
        ));
    }
    let mut fresh = Vec::new();
    // If a declaration gives no number of partitions, the topic keeps the one it has.
    if let (Some(before), Some(after)) = (old.partitions, new.partitions) {
        if after < before {
            return Change::Refused(format!(
                "partitions: {before} cannot become {after}, since a topic's partition count \
                 cannot decrease"
            ));
        }
        if after > before {
            fresh.push("partitions".to_string());
        }
    }
    if old.state_text() != new.state_text() {
        let lines = |plan: &Plan, part: &str| {
            let own = plan
                .state_text()
                .lines()
                .filter(|line| line.split(' ').next() == Some(part));
            own.map(str::to_string).collect::<Vec<_>>()
        };
        for part in [
            "from.topic",
            "from.format",
            "from.unnest",
            "from.key_format",
            "from.bad_values",
            "format",
            "from.as",
            "join",
            "pattern",
            "pattern.by",
            "select",
            "time",
            "where",
            "group_by",
            "window",
            "allowed_lateness",
            "empty",
            "key",
            "aggregate",
            "having",
            "rules",
            "query",
            "sql",
            "forget_after",
        ] {
            if lines(old, part) != lines(new, part) {
                fresh.push(part.to_string());
            }
        }
        if fresh.is_empty() {
            let is_moved = lines(old, "planner") != lines(new, "planner");
            fresh.push(
                if is_moved {
                    "the planner"
                } else {
                    "the declaration"
                }
                .to_string(),
            );
        }
    }
    if !fresh.is_empty() {
        return Change::NeedsFreshState(fresh);
    }
    let same = old.rules.is_none()
        && old.max_out_of_orderness_ms == new.max_out_of_orderness_ms
        && old.holds_history() == new.holds_history()
        && old.keeps_closed_windows() == new.keeps_closed_windows()
        && old.idle_timeout_ms == new.idle_timeout_ms
        && old.max_ahead_ms == new.max_ahead_ms
        && old.emission == new.emission
        && old.limits == new.limits
        && old.late_topic == new.late_topic
        && old.dead_letter_topic == new.dead_letter_topic;
    if same {
        Change::None
    } else {
        Change::Compatible
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::parse_declarations;

    const OLD: &str = "topic: t\npartitions: 2\nfrom: { topic: s }\ntime: record\ngroup_by: [a]\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\n";

    fn verdict(from: &str, to: &str) -> Change {
        let plan =
            |text: &str| Plan::compile(&parse_declarations(text, "t.yaml").unwrap()[0]).unwrap();
        check_change(&plan(OLD), &plan(&OLD.replace(from, to)))
    }

    #[test]
    fn another_column_type_needs_fresh_state() {
        for query in [
            "SELECT x FROM s",
            "SELECT MAX(x) AS m FROM s",
            "SELECT DISTINCT x FROM s",
        ] {
            let [old, new] = ["DECIMAL(10, 2)", "DECIMAL(10, 1)"].map(|kind| {
                let text = format!("topic: t\nsql: CREATE TABLE s (x {kind}); {query}");
                Plan::compile(&parse_declarations(&text, "t.yaml").unwrap()[0]).unwrap()
            });
            assert!(
                matches!(check_change(&old, &new), Change::NeedsFreshState(_)),
                "{query}"
            );
        }
    }

    #[test]
    fn the_rule_table_holds() {
        let fresh = |part: &str| Change::NeedsFreshState(vec![part.to_string()]);
        assert_eq!(verdict("count(*)", "COUNT( * )"), Change::None);
        assert_eq!(
            verdict("time: record", "time: { max_out_of_orderness: 5s }"),
            Change::Compatible
        );
        assert_eq!(
            verdict("time: record", "late: { topic: l }\ntime: record"),
            Change::Compatible
        );
        assert_eq!(verdict("topic: s", "topic: x"), fresh("from.topic"));
        assert_eq!(verdict("[a]", "[a, b]"), fresh("group_by"));
        assert_eq!(verdict("1m", "2m"), fresh("window"));
        assert_eq!(verdict("count(*)", "count(a)"), fresh("aggregate"));
        assert_eq!(
            verdict("time: record", "time: record\nallowed_lateness: 2m"),
            fresh("allowed_lateness")
        );
        assert_eq!(
            verdict("time: record", "time: { max_ahead: 2h }"),
            Change::Compatible
        );
        assert_eq!(
            verdict("time: record", "time: record\nemit: on_change"),
            Change::Compatible
        );
        assert_eq!(
            verdict("time: record", "time: record\nempty: zero"),
            fresh("empty")
        );
        assert_eq!(
            verdict("time: record", "time: record\nkey: group"),
            fresh("key")
        );
        assert_eq!(
            verdict("time: record", "time: { field: x, unit: ms }"),
            fresh("time")
        );
        assert_eq!(verdict("time: record", "time: append"), fresh("time"));
        assert_eq!(
            verdict("partitions: 2", "partitions: 3"),
            fresh("partitions")
        );
        assert_eq!(
            verdict("time: record", "time: record\nwhere: a = 1"),
            fresh("where")
        );
        assert_eq!(
            verdict("time: record", "time: record\nhaving: n > 1"),
            fresh("having")
        );
        assert_eq!(
            verdict("n: count(*)", "n: count(*), twice: n * 2"),
            fresh("aggregate")
        );
        assert!(matches!(
            verdict("partitions: 2", "partitions: 1"),
            Change::Refused(_)
        ));
        assert!(matches!(
            verdict("topic: t", "topic: u"),
            Change::Refused(_)
        ));
    }
}
