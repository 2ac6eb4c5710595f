//! Job results as metrics: their names, their labels, and how long their samples stay valid.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Labels, METRIC_NAME, Selector};
use crate::table::Group;
use crate::topic::ResultTopic;

/// How long a value stays valid after the next window ends, to let that window's result arrive.
const GRACE_MS: i64 = 15_000;
/// How long a session's value stays valid. Sessions end at irregular times, so this is Prometheus'
/// lookback period.
const SESSION_HOLDS_MS: i64 = 300_000;

/// A column of a topic, exposed as a metric.
#[derive(Debug, Clone)]
pub struct Metric {
    pub name: String,
    pub topic: Arc<ResultTopic>,
    pub column: usize,
    /// The label names, in the order of the group columns.
    pub labels: Vec<String>,
    /// The labels that all series of the metric share: its name, and `topic` if that is ambiguous.
    common: Labels,
}

/// The evenly spaced times, or steps, at which a query is evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    pub start_ms: i64,
    pub step_ms: i64,
    pub count: usize,
}

impl Times {
    pub fn iter(self) -> impl Iterator<Item = i64> {
        (0..self.count).map(move |step| self.at_ms(step))
    }

    pub fn last_ms(self) -> i64 {
        self.at_ms(self.count.saturating_sub(1))
    }

    pub(super) fn at_ms(self, step: usize) -> i64 {
        let elapsed_ms = self.step_ms.saturating_mul(step as i64);
        self.start_ms.saturating_add(elapsed_ms)
    }
}

/// All metrics, in the order of their names.
pub fn metrics(topics: &[Arc<ResultTopic>]) -> Vec<Metric> {
    let mut metrics = Vec::new();
    for topic in topics.iter().filter(|topic| topic.has_series()) {
        let labels = distinct_names(topic.group_columns());
        let numbers = || {
            topic
                .columns
                .iter()
                .enumerate()
                .filter(|(_, known)| known.is_number)
        };
        let names = numbers().map(|(_, known)| format!("{}_{}", topic.name(), known.name));
        for ((column, _), name) in numbers().zip(distinct_names(names)) {
            metrics.push(Metric {
                name,
                topic: Arc::clone(topic),
                column,
                labels: labels.clone(),
                common: Labels::new(),
            });
        }
    }
    metrics.sort_by(|left, right| left.name.cmp(&right.name));
    // Topics such as `a-b` and `a.b` get the same metric names. Add a `topic` label to those.
    let mut uses: BTreeMap<String, usize> = BTreeMap::new();
    for metric in &metrics {
        *uses.entry(metric.name.clone()).or_default() += 1;
    }
    for metric in &mut metrics {
        metric
            .common
            .insert(METRIC_NAME.to_owned(), metric.name.clone());
        if uses.get(&metric.name).is_some_and(|uses| *uses > 1) {
            let topic = metric.topic.name().to_owned();
            metric.common.insert("topic".to_owned(), topic);
        }
    }
    metrics
}

/// Converts a name to a valid Prometheus name, with underscores for invalid characters.
fn plain(name: &str) -> String {
    let letters = name.chars().map(|letter| match letter {
        letter if letter.is_ascii_alphanumeric() => letter,
        _ => '_',
    });
    let digit = name.starts_with(|first: char| first.is_ascii_digit());
    digit.then_some('_').into_iter().chain(letters).collect()
}

/// Converts column names to metric or label names, appending underscores to keep them distinct.
fn distinct_names(columns: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for column in columns {
        let mut name = plain(column.as_ref());
        while names.contains(&name) {
            name.push('_');
        }
        names.push(name);
    }
    names
}

impl Metric {
    /// True if a series of this metric may match the selector.
    pub fn may_match(&self, selector: &Selector) -> bool {
        selector.matchers.iter().all(|matcher| {
            let is_group_column = self.labels.contains(&matcher.label);
            let common = self.common.get(&matcher.label);
            is_group_column || matcher.takes(common.map_or("", String::as_str))
        })
    }

    /// The names of the metric's labels, except `__name__`.
    pub fn label_names(&self) -> impl Iterator<Item = &str> {
        let common = self.common.keys().filter(|name| *name != METRIC_NAME);
        common.chain(&self.labels).map(String::as_str)
    }

    /// The metric's help text, which describes its values.
    pub fn help(&self) -> String {
        let topic = &self.topic;
        let column = topic.columns.get(self.column);
        let column = column.map_or("", |column| &column.name);
        let each = match topic.is_table() {
            true => "over all records of",
            false if topic.plan.has_irregular_rows() => "for each row from",
            false => "for each window of",
        };
        format!(
            "{column} of topic {}, {each} {}",
            topic.name(),
            topic.plan.source.topic
        )
    }

    pub(super) fn labels_of(&self, group: &Group) -> Labels {
        let mut labels = self.common.clone();
        let values = self.labels.iter().zip(&group.labels);
        let values = values.filter(|(_, value)| !value.is_empty());
        labels.extend(values.map(|(name, value)| (name.clone(), value.to_string())));
        labels
    }

    /// The value of the label `name` in [`Metric::labels_of`], or the empty string if it is
    /// missing.
    pub(super) fn label_of<'a>(&'a self, group: &'a Group, name: &str) -> &'a str {
        let mut values = self.labels.iter().zip(&group.labels);
        match values.find(|(label, value)| *label == name && !value.is_empty()) {
            Some((_, value)) => value,
            None => self.common.get(name).map_or("", String::as_str),
        }
    }

    pub(super) fn matches(&self, selector: &Selector, group: &Group) -> bool {
        let mut matchers = selector.matchers.iter();
        matchers.all(|matcher| matcher.takes(self.label_of(group, &matcher.label)))
    }

    /// How long a value stays valid after its window ends. A table's row is instead valid until it
    /// changes, and is read regardless of its age.
    pub(super) fn holds_ms(&self, near_ms: i64) -> i64 {
        match self.topic.step_ms(near_ms) {
            Some(step_ms) => {
                let delay_ms = self.topic.plan.max_out_of_orderness_ms;
                step_ms.saturating_add(delay_ms).saturating_add(GRACE_MS)
            }
            None => SESSION_HOLDS_MS,
        }
    }

    /// True if the group has a value at some time between `from_ms` and `to_ms`.
    pub(super) fn has_values(&self, group: &Group, from_ms: i64, to_ms: i64) -> bool {
        if !self.topic.is_table() {
            let after_ms = from_ms.saturating_sub(self.holds_ms(from_ms));
            return group.has_rows(after_ms, to_ms);
        }
        let changes = group.rows(from_ms, to_ms).map(|(change, _)| change.end);
        let mut times = std::iter::once(from_ms).chain(changes);
        times.any(|time| group.value_at(time, self.column).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::promql::budget::Budget;
    use crate::promql::plan::{Bounds, plan};
    use crate::promql::select::Selected;
    use crate::promql::{Query, Series};
    use crate::table::{Span, Table};
    use crate::topic::tests::topic;
    use crate::watched::{Contents, Progress};

    const HOUR: i64 = 3_600_000;

    fn hourly(ends: &[i64], watermark: i64) -> Contents {
        let mut table = Table::new(2);
        for end in ends {
            let window = Span {
                start: (end - 1) * HOUR,
                end: end * HOUR,
            };
            let labels = || Box::from(["am\"ber".into(), "".into()]);
            table.put("g", labels, window, [*end as f64, f64::NAN]);
        }
        Contents {
            table,
            complete_after: 0,
            is_cut: false,
            lacks_groups: false,
            progress: Some(Progress {
                watermark,
                reported: watermark,
                is_quiet: false,
            }),
        }
    }

    fn metric(rest: &str) -> Metric {
        let columns = "group_by: [shop, größe: size]\naggregate: { n: count(*), m: max(x) }\n";
        let topic = Arc::new(topic(&format!(
            "window: {{ tumbling: 1h }}\n{rest}{columns}"
        )));
        metrics(&[topic]).remove(1)
    }

    fn select(metric: &Metric, contents: &Contents, query: &str, times: Times) -> Vec<Series> {
        let tree = Query::parse(query).unwrap().tree;
        let (selector, read) = (
            &tree.selections[0].selector,
            plan(&tree, times, Bounds::of(times)).unwrap()[0],
        );
        let (budget, mut selected) = (Budget::default(), Selected::default());
        let added = metric.select(contents, selector, &read, 9 * HOUR, &budget, &mut selected);
        added.unwrap();
        selected.instant
    }

    #[test]
    fn hourly_values_hold_for_an_hour() {
        let metric = metric("");
        assert_eq!(
            (&*metric.name, metric.labels.join(",")),
            ("t_n", "shop,gr__e".to_owned())
        );
        let times = Times {
            start_ms: HOUR,
            step_ms: HOUR / 2,
            count: 9,
        };
        let contents = hourly(&[2, 3], 0);
        let series = select(&metric, &contents, "t_n{shop=~'am.*',gr__e=''}", times);
        let values = [
            None,
            None,
            Some(2.0),
            Some(2.0),
            Some(3.0),
            Some(3.0),
            Some(3.0),
            None,
            None,
        ];
        // The last value still holds a moment after its hour.
        assert_eq!(series[0].values, values);
        let labels = [("__name__", "t_n"), ("shop", "am\"ber")];
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(series[0].labels, labels.into());
        assert_eq!(select(&metric, &contents, "t_n{shop!~'am.*'}", times), []);
    }

    #[test]
    fn an_early_result_is_no_value_yet() {
        let metric = metric("emit: on_change\n");
        let times = Times {
            start_ms: 3 * HOUR,
            step_ms: HOUR,
            count: 1,
        };
        for (watermark, value) in [(3 * HOUR - 2, 2.0), (3 * HOUR - 1, 3.0)] {
            let contents = hourly(&[2, 3], watermark);
            let series = select(&metric, &contents, "t_n", times);
            assert_eq!(series[0].values, [Some(value)], "{watermark}");
        }
    }

    #[test]
    fn two_columns_never_become_one_series() {
        let fields = "window: { tumbling: 1h }\naggregate: { 件数: count(*), 売上: sum(x) }\n";
        let metrics = metrics(&[Arc::new(topic(fields))]);
        let names: Vec<_> = metrics.iter().map(|it| (&*it.name, it.column)).collect();
        assert_eq!(names, [("t___", 0), ("t____", 1)]);
    }

    #[test]
    fn metrics_of_one_name_are_told_apart_by_their_topics() {
        let one = Arc::new(topic(
            "window: { tumbling: 1h }\naggregate: { a_b: count(*) }\n",
        ));
        let mut two = topic("window: { tumbling: 1h }\naggregate: { b: count(*) }\n");
        two.derived.name = "t-a".to_owned();
        let metrics = metrics(&[one, Arc::new(two)]);
        let of = |metric: &Metric| (metric.name.clone(), metric.common["topic"].clone());
        let found: Vec<_> = metrics.iter().map(of).collect();
        let name = || "t_a_b".to_owned();
        assert_eq!(
            found,
            [(name(), "t".to_owned()), (name(), "t-a".to_owned())]
        );
        let selector = Selector::parse("t_a_b{topic='t'}").unwrap();
        let matching = metrics.iter().filter(|metric| metric.may_match(&selector));
        assert_eq!(matching.count(), 1);
    }
}
