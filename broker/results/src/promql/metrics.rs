//! Results as metrics: their names, their labels, and their values at given times.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::parse::METRIC_NAME;
use super::{Labels, PromqlError, Query, Selector, Series, Value};
use crate::chart::closed_until;
use crate::table::Group;
use crate::topic::ResultTopic;
use crate::watched::Contents;
use crate::{Results, ResultsError};

/// The most values that the selectors of an expression may give.
const VALUES_MAX: usize = 2_000_000;
/// How much longer a value holds than until the next window ends. The next result needs some time.
const GRACE_MS: i64 = 15_000;
/// Sessions end at any time. Their values hold as long as others do in Prometheus.
const SESSION_HOLDS_MS: i64 = 300_000;

/// A column of a topic.
#[derive(Debug, Clone)]
pub struct Metric {
    pub name: String,
    pub topic: Arc<ResultTopic>,
    pub column: usize,
    /// The labels, in the order of the group columns.
    pub labels: Vec<String>,
    /// Labels with which all its series begin.
    common: Labels,
}

/// The times at which values are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    pub start_ms: i64,
    pub step_ms: i64,
    pub count: usize,
}

impl Times {
    pub fn iter(self) -> impl Iterator<Item = i64> {
        (0..self.count as i64).map(move |at| self.start_ms + at * self.step_ms)
    }

    pub fn last_ms(self) -> i64 {
        self.iter().last().unwrap_or(self.start_ms)
    }

    fn earlier_by(self, offset_ms: i64) -> Times {
        Times {
            start_ms: self.start_ms.saturating_sub(offset_ms),
            ..self
        }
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
    // Names such as a-b and a.b become one.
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

/// A name as Prometheus allows it.
fn plain(name: &str) -> String {
    let letters = name.chars().map(|letter| match letter {
        letter if letter.is_ascii_alphanumeric() => letter,
        _ => '_',
    });
    let digit = name.starts_with(|first: char| first.is_ascii_digit());
    digit.then_some('_').into_iter().chain(letters).collect()
}

/// Columns as names of metrics or labels. Different columns get different names.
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
    /// True if a series of this metric may have the labels.
    pub fn may_match(&self, selector: &Selector) -> bool {
        selector.matchers.iter().all(|matcher| {
            let is_group_column = self.labels.contains(&matcher.label);
            let common = self.common.get(&matcher.label);
            is_group_column || matcher.takes(common.map_or("", String::as_str))
        })
    }

    /// The labels besides the name.
    pub fn label_names(&self) -> impl Iterator<Item = &str> {
        let common = self.common.keys().filter(|name| *name != METRIC_NAME);
        common.chain(&self.labels).map(String::as_str)
    }

    /// For people: what the values are.
    pub fn help(&self) -> String {
        let topic = &self.topic;
        let column = topic.columns.get(self.column);
        let column = column.map_or("", |column| &column.name);
        let each = match topic.is_table() {
            true => "over all records of",
            false => "for each window of",
        };
        format!(
            "{column} of topic {}, {each} {}",
            topic.name(),
            topic.plan.source.topic
        )
    }

    fn labels_of(&self, group: &Group) -> Labels {
        let mut labels = self.common.clone();
        let values = self.labels.iter().zip(&group.labels);
        let values = values.filter(|(_, value)| !value.is_empty());
        labels.extend(values.map(|(name, value)| (name.clone(), value.to_string())));
        labels
    }

    /// How long a value holds from the end of its window on. The row of a table holds until it
    /// changes, and is read whatever its age.
    fn holds_ms(&self, near_ms: i64) -> i64 {
        match self.topic.step_ms(near_ms) {
            Some(step_ms) => {
                let delay_ms = self.topic.plan.max_out_of_orderness_ms;
                step_ms.saturating_add(delay_ms).saturating_add(GRACE_MS)
            }
            None => SESSION_HOLDS_MS,
        }
    }

    /// True if the group has a value at some time between these two.
    fn has_values(&self, group: &Group, from_ms: i64, to_ms: i64) -> bool {
        if !self.topic.is_table() {
            let after_ms = from_ms.saturating_sub(self.holds_ms(from_ms));
            return group.rows(after_ms, to_ms).next().is_some();
        }
        let changes = group.rows(from_ms, to_ms).map(|(change, _)| change.end);
        let mut times = std::iter::once(from_ms).chain(changes);
        times.any(|time| group.value_at(time, self.column).is_some())
    }

    /// The series that a selector takes. Those without any value are left out. `None` if there are
    /// more than `series_max`.
    fn select(
        &self,
        contents: &Contents,
        selector: &Selector,
        times: Times,
        now_ms: i64,
        series_max: usize,
    ) -> Option<Vec<Series>> {
        let holds_ms = self.holds_ms(times.start_ms);
        let last_end = contents.table.extent().map(|(_, last)| last);
        let closed = closed_until(&self.topic, contents.progress, last_end, now_ms);
        let until = times.last_ms().min(closed.saturating_add(1));
        let mut found = Vec::new();
        for (_, group) in contents.table.groups() {
            let labels = self.labels_of(group);
            if !selector.takes(&labels) {
                continue;
            }
            let mut values = Vec::with_capacity(times.count);
            let rows = group.rows(times.start_ms.saturating_sub(holds_ms), until);
            let mut rows = rows.peekable();
            let mut last = None;
            for time in times.iter() {
                if self.topic.is_table() {
                    // Of an earlier time, only some rows are known.
                    let is_known = time >= contents.complete_after;
                    values.push(group.value_at(time, self.column).filter(|_| is_known));
                    continue;
                }
                while let Some((window, columns)) = rows.next_if(|(window, _)| window.end <= time) {
                    let value = columns.get(self.column).copied();
                    last = Some((window.end, value.unwrap_or(f64::NAN)));
                }
                let holds = last.filter(|(end, value)| time - end < holds_ms && !value.is_nan());
                values.push(holds.map(|(_, value)| value));
            }
            if values.iter().any(Option::is_some) {
                if found.len() == series_max {
                    return None;
                }
                found.push(Series { labels, values });
            }
        }
        Some(found)
    }
}

impl Results {
    /// Computes an expression at the given times.
    pub async fn evaluate(
        &self,
        query: &Query,
        times: Times,
        now_ms: i64,
    ) -> Result<Value, PromqlError> {
        let metrics = match query.selectors.is_empty() {
            true => Vec::new(),
            false => metrics(&self.topics()),
        };
        // Whoever holds a turn may keep a core busy for a moment.
        let _turn = self.listings.acquire().await;
        let mut selected = Vec::with_capacity(query.selectors.len());
        let mut left = VALUES_MAX;
        for selector in &query.selectors {
            let times = times.earlier_by(selector.offset_ms);
            let series = self
                .select(&metrics, selector, times, now_ms, &mut left)
                .await?;
            selected.push(series);
        }
        query.evaluate(&selected)
    }

    /// The labels of all series that one of the selectors takes and that have a value in this time.
    /// Topics that cannot be read are left out, and the reasons returned.
    pub async fn series(
        &self,
        selectors: &[Selector],
        from_ms: i64,
        to_ms: i64,
        now_ms: i64,
    ) -> (BTreeSet<Labels>, Vec<ResultsError>) {
        let _turn = self.listings.acquire().await;
        let mut found = BTreeSet::new();
        let mut failures = Vec::new();
        for metric in metrics(&self.topics()) {
            if !selectors.iter().any(|selector| metric.may_match(selector)) {
                continue;
            }
            let after_ms = from_ms.saturating_sub(metric.holds_ms(from_ms));
            let take = |contents: &Contents| {
                for (_, group) in contents.table.groups() {
                    let labels = metric.labels_of(group);
                    let is_wanted = selectors.iter().any(|selector| selector.takes(&labels));
                    if is_wanted && metric.has_values(group, from_ms, to_ms) {
                        found.insert(labels);
                    }
                }
            };
            let read = self.read(&metric.topic, after_ms, to_ms, now_ms, take);
            if let Err(failure) = read.await
                && !failures.contains(&failure)
            {
                failures.push(failure);
            }
        }
        (found, failures)
    }

    async fn select(
        &self,
        metrics: &[Metric],
        selector: &Selector,
        times: Times,
        now_ms: i64,
        values_left: &mut usize,
    ) -> Result<Vec<Series>, PromqlError> {
        let mut found = Vec::new();
        for metric in metrics.iter().filter(|metric| metric.may_match(selector)) {
            let after_ms = times
                .start_ms
                .saturating_sub(metric.holds_ms(times.start_ms));
            let series_max = *values_left / times.count.max(1);
            let take = |contents: &Contents| match contents.lacks_groups && metric.topic.is_table()
            {
                true => Err(ResultsError::TooLarge(metric.topic.name().to_owned())),
                false => Ok(metric.select(contents, selector, times, now_ms, series_max)),
            };
            let until_ms = times.last_ms();
            let read = self.read(&metric.topic, after_ms, until_ms, now_ms, take);
            let series = read.await??.ok_or_else(|| {
                PromqlError::Failed(format!(
                    "the expression needs more than {VALUES_MAX} values: choose fewer groups, a \
                     shorter time or longer steps"
                ))
            })?;
            *values_left -= series.len() * times.count;
            found.extend(series);
        }
        Ok(found)
    }
}

impl Selector {
    pub(super) fn takes(&self, labels: &Labels) -> bool {
        let value = |label: &str| labels.get(label).map_or("", String::as_str);
        let mut matchers = self.matchers.iter();
        matchers.all(|matcher| matcher.takes(value(&matcher.label)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Span, Table};
    use crate::topic::tests::topic;
    use crate::watched::Progress;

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
        let selector = Selector::parse("t_n{shop=~'am.*',gr__e=''}").unwrap();
        let contents = hourly(&[2, 3], 0);
        let series = metric
            .select(&contents, &selector, times, 9 * HOUR, 1)
            .unwrap();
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
        assert_eq!(
            metric.select(&contents, &selector, times, 9 * HOUR, 0),
            None
        );
        let other = Selector::parse("t_n{shop!~'am.*'}").unwrap();
        assert_eq!(
            metric.select(&contents, &other, times, 9 * HOUR, 0),
            Some(Vec::new())
        );
    }

    #[test]
    fn an_early_result_is_no_value_yet() {
        let metric = metric("emit: on_change\n");
        let times = Times {
            start_ms: 3 * HOUR,
            step_ms: HOUR,
            count: 1,
        };
        let selector = Selector::parse("t_n").unwrap();
        for (watermark, value) in [(3 * HOUR - 2, 2.0), (3 * HOUR - 1, 3.0)] {
            let contents = hourly(&[2, 3], watermark);
            let series = metric
                .select(&contents, &selector, times, 9 * HOUR, 1)
                .unwrap();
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
