//! Describes a derived topic's columns and windows to the readers of its results.

use serde::Serialize;
use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_catalog::check::{CompileFailure, SourceTopic, compile_over};
use streamgauge_catalog::parallelism::laid_out;
use streamgauge_jobs::cluster::{DerivedTopic, JobCluster};
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_logical_plan::expression::{StaticType, result_type};
use streamgauge_physical_plan::plan::{Fold, Plan, Recipe, ResultReader, ResultSource};

use super::ResultsError;

/// The maximum number of results per partition to scan for revisions after the end of a time range.
const REVISIONS_MAX: i64 = 100_000;

/// A derived topic, with its job's plan and the columns of its results.
#[derive(Debug)]
pub struct ResultTopic {
    pub derived: DerivedTopic,
    pub plan: Plan,
    /// The value columns, in the declared order.
    pub columns: Vec<Column>,
    /// The position of a column that has the number of records, by which means are weighted.
    pub records_column: Option<usize>,
    /// See [`Plan::key_columns`]. These are the group columns, if the results have any.
    pub key_columns: Vec<String>,
}

/// A value column of the results, as opposed to a group column.
#[derive(Debug)]
pub struct Column {
    pub name: String,
    pub merge: Merge,
    /// True for counts and sums, which are 0 for a window without records.
    pub adds_up: bool,
    /// False for lists.
    pub is_number: bool,
}

/// How the values of several windows become one, when a chart has more windows than pixels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Merge {
    Sum,
    Min,
    Max,
    /// An average, ratio or other expression recomputed over all the windows' records, if the
    /// results allow that. Otherwise the mean of the windows' values.
    Mean,
    First,
    Last,
}

impl ResultTopic {
    pub fn new(derived: DerivedTopic) -> Result<ResultTopic, ResultsError> {
        let compiled = compile_over(&derived.name, &derived.versions.front().declaration, |_| {
            SourceTopic::Missing
        });
        let plan = compiled.map_err(|failure| match failure {
            // Only alert rules need their source to compile, so this is an alert topic.
            CompileFailure::NoSource(_) => ResultsError::HasAlerts(derived.name.clone()),
            CompileFailure::Invalid(validation_errors) => ResultsError::Declaration {
                topic: derived.name.clone(),
                validation_errors,
            },
        })?;
        let front = derived.versions.front();
        let reading = plan.clone().with_upserts(front.upserts());
        let plan = laid_out(reading, &front.declaration).unwrap_or(plan);
        if plan.writes_records() && !plan.writes_rows() {
            return Err(ResultsError::HasRecords(derived.name));
        }
        Ok(ResultTopic::of_plan(derived, plan))
    }

    pub(super) fn of_plan(derived: DerivedTopic, plan: Plan) -> ResultTopic {
        let function = |source: &ResultSource| match source {
            ResultSource::Aggregate(at) => plan.aggregates.get(*at),
            ResultSource::Expression(_) => None,
        };
        // Sessions of one group do not overlap.
        let overlaps =
            plan.window.has_overlaps() && !matches!(plan.window, WindowAssigner::Session(_));
        let measures = plan.measures();
        let columns = plan.results.columns.iter().enumerate().map(|(at, column)| {
            let function = function(&column.source).map(|aggregate| aggregate.function);
            let adds_up = matches!(
                function,
                Some(AggregateFunction::Count | AggregateFunction::Sum)
            );
            Column {
                name: column.name.clone(),
                merge: match plan.writes_table() {
                    true => Merge::Last,
                    false => merge_of(measures.over_windows(at), function, overlaps),
                },
                adds_up,
                is_number: !function.is_some_and(AggregateFunction::is_never_number),
            }
        });
        let columns = columns.collect();
        let records_column = plan.results.columns.iter().position(|column| {
            function(&column.source).is_some_and(|aggregate| {
                aggregate.function == AggregateFunction::Count && aggregate.argument.is_none()
            })
        });
        ResultTopic {
            columns,
            records_column,
            key_columns: plan.key_columns(),
            derived,
            plan,
        }
    }

    pub fn name(&self) -> &str {
        &self.derived.name
    }

    /// True if the topic has no windows, and the last result of each key is a current row.
    pub fn is_table(&self) -> bool {
        self.plan.writes_rows()
    }

    /// False for upserts that are single records, which can only be listed.
    pub fn has_series(&self) -> bool {
        self.plan.writes_table() || !self.plan.writes_records()
    }

    pub fn group_columns(&self) -> impl Iterator<Item = &str> {
        self.plan.group_by.iter().map(|column| &*column.name)
    }

    /// The interval between consecutive window ends near `near_ms`. `None` for sessions and tables,
    /// which have no regular times.
    pub fn step_ms(&self, near_ms: i64) -> Option<i64> {
        self.windows()?.step_ms(near_ms)
    }

    /// The length of a window that ends near `near_ms`; `None` for sessions and tables. For
    /// cumulative windows, it is the full length to which they grow.
    pub fn window_ms(&self, near_ms: i64) -> Option<i64> {
        let windows = self.windows()?;
        let next = windows.next_ending_after(near_ms)?;
        let grown = windows.pane_at(next.start()).map(|pane| pane.last);
        let window = grown
            .filter(|grown| grown.start() == next.start())
            .unwrap_or(next);
        Some(window.end() - window.start())
    }

    /// The first time after `time_ms` at which a window may end.
    pub(super) fn next_end(&self, time_ms: i64) -> i64 {
        let window = self.plan.window.next_ending_after(time_ms);
        window.map_or(time_ms.saturating_add(1), |window| window.end())
    }

    fn windows(&self) -> Option<&WindowAssigner> {
        (!self.is_table()).then_some(&self.plan.window)
    }

    /// True if the job emits results for windows that are still open.
    pub fn has_early_results(&self) -> bool {
        self.plan.emission != Emission::OnClose
    }

    pub(super) fn reader(&self) -> ResultReader {
        let (reader, versions) = (ResultReader::new(&self.plan), &self.derived.versions);
        match versions.has_recomputed && versions.has_changed_keys {
            true => reader.without_finer_groups(&self.plan),
            false => reader,
        }
    }

    pub(super) fn logs(&self, cluster: &dyn JobCluster) -> Vec<PartitionReader> {
        let partitions = 0..self.derived.partitions;
        let topic_id = self.derived.topic_id;
        partitions
            .map(|partition| cluster.reader(topic_id, partition))
            .collect()
    }

    pub(super) fn has_distant_revisions(&self) -> bool {
        !self.is_table() && self.is_unordered()
    }

    /// True if a result may appear in the log after any number of results of later windows: as a
    /// revision, after a reset, or from a slower task.
    fn is_unordered(&self) -> bool {
        let versions = &self.derived.versions;
        let is_shared = versions.had_several_writers() || self.plan.shares_derived_partitions();
        let is_revised = self.plan.revises_closed_windows() || versions.has_recomputed;
        is_revised || is_shared || self.plan.has_unordered_rows()
    }

    /// The offset up to which the log must be read to get all results of windows that end at or
    /// before `until`. This includes their revisions, which may follow the results of later
    /// windows.
    pub(super) async fn end_with_revisions(
        &self,
        log: &PartitionReader,
        until: i64,
    ) -> Result<i64, LogError> {
        if self.is_unordered() {
            return log.offset_at(i64::MAX).await;
        }
        let first_later = log.offset_at(until).await?;
        let disorder_ms = self.plan.result_disorder_ms(0);
        let last_revision = log.offset_at(until.saturating_add(disorder_ms)).await?;
        Ok(last_revision.min(first_later.saturating_add(REVISIONS_MAX)))
    }

    pub(super) fn unreadable(&self, partition: i32, error: LogError) -> ResultsError {
        ResultsError::Unreadable {
            topic: self.name().to_owned(),
            partition,
            error,
        }
    }
}

/// The columns that are numbers, or may be.
pub fn drawn_columns(plan: &Plan) -> Vec<&str> {
    let may_be_number = |source: &ResultSource| match source {
        ResultSource::Expression(expression) => is_drawn(expression.static_type()),
        ResultSource::Aggregate(at) => plan.aggregates.get(*at).is_some_and(|aggregate| {
            result_type(aggregate.function, aggregate.argument.as_ref()).is_some_and(is_drawn)
        }),
    };
    let columns = plan.results.columns.iter();
    let drawn = columns.filter(|column| may_be_number(&column.source));
    drawn.map(|column| &*column.name).collect()
}

fn is_drawn(static_type: StaticType) -> bool {
    matches!(static_type, StaticType::Number | StaticType::Unknown)
}

fn merge_of(recipe: Option<Recipe>, function: Option<AggregateFunction>, overlaps: bool) -> Merge {
    if let Some(recipe) = recipe {
        return match recipe.fold {
            Some(Fold::Sum) => Merge::Sum,
            Some(Fold::Min) => Merge::Min,
            Some(Fold::Max) => Merge::Max,
            None => Merge::Mean,
        };
    }
    match function {
        // Overlapping windows share records, so combining them would count some twice.
        _ if overlaps => Merge::Last,
        Some(AggregateFunction::FirstValue) => Merge::First,
        Some(
            AggregateFunction::LastValue | AggregateFunction::MinBy | AggregateFunction::MaxBy,
        ) => Merge::Last,
        _ => Merge::Mean,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use streamgauge_catalog::version::Versions;
    use uuid::Uuid;

    use super::*;

    /// Creates a topic whose declaration has `rest` after the `time` field.
    pub(crate) fn topic(rest: &str) -> ResultTopic {
        let declaration = format!("topic: t\nfrom: {{ topic: s }}\ntime: record\n{rest}");
        ResultTopic::new(DerivedTopic {
            name: "t".to_owned(),
            topic_id: Uuid::from_u128(1),
            partitions: 1,
            replication_factor: 1,
            versions: Versions::first(declaration.clone(), 1).into(),
            declaration: declaration.into(),
            producer_id: None,
        })
        .unwrap()
    }

    #[test]
    fn windows_are_merged_by_what_their_aggregates_mean() {
        const COLUMNS: &str = "aggregate: { failed: count(x), n: count(*), s: sum(x), low: min(x), \
             high: max(x), mean: avg(x), share: s / n, latest: last_value(x) }\n";
        let merges = |window: &str| -> Vec<Merge> {
            let topic = topic(&format!("window: {window}\n{COLUMNS}"));
            assert_eq!(topic.records_column, Some(1));
            topic.columns.iter().map(|column| column.merge).collect()
        };
        use Merge::{Last, Max, Mean, Min, Sum};
        let disjoint = [Sum, Sum, Sum, Min, Max, Mean, Mean, Last];
        assert_eq!(merges("{ tumbling: 1m }"), disjoint);
        assert_eq!(merges("{ session: 1m }"), disjoint);
        let overlapping = [Last, Last, Last, Min, Max, Last, Last, Last];
        assert_eq!(merges("{ hopping: 3m, every: 1m }"), overlapping);
        assert_eq!(merges("{ cumulative: 1h, every: 1m }"), overlapping);
    }

    #[test]
    fn steps_are_the_distance_between_ends() {
        let step = |window: &str| {
            let topic = topic(&format!("window: {window}\naggregate: {{ n: count(*) }}\n"));
            topic.step_ms(1_763_805_600_123)
        };
        assert_eq!(step("{ tumbling: 1m }"), Some(60_000));
        assert_eq!(step("{ hopping: 3m, every: 1m }"), Some(60_000));
        assert_eq!(step("{ cumulative: 1h, every: 20m }"), Some(1_200_000));
        assert_eq!(step("{ tumbling: 1d }"), Some(86_400_000));
        assert_eq!(step("{ session: 1m }"), None);
    }
}
