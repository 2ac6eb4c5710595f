//! Combines several results into one value of a column: for each step of a line, or for a whole
//! range.
//!
//! The job's plan has a [`Recipe`] wherever the query's value can be computed from the results.
//! Without one, the windows of a step are merged as [`Merge`] specifies, and a caveat warns the
//! user.

use streamgauge_physical_plan::plan::{Fold, Measures, Recipe, RecipePart};

use crate::steps::Steps;
use crate::table::{Group, Samples, Table};
use crate::topic::{Merge, ResultTopic};

/// How the values of one column are combined. NaN stands for NULL, and `None` for the absence of
/// results.
#[derive(Debug, Clone)]
pub(crate) struct Measure {
    /// The position among the topic's columns.
    pub at: usize,
    pub over_groups: Option<Recipe>,
    pub over_windows: Option<Recipe>,
    pub merge: Merge,
    /// The value of a window without records.
    pub empty: Option<f64>,
    /// The position of the column that weights a mean, if there is no recipe.
    weight: Option<usize>,
    is_table: bool,
    has_overlaps: bool,
    is_filtered: bool,
    is_estimated: bool,
    pub is_percentile: bool,
    /// The start time of the job's current version. Earlier results may lack the other columns that
    /// a recipe reads.
    changed_at_ms: i64,
}

/// Describes what one value combines: several groups, several windows, and from which time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Coverage {
    pub has_groups: bool,
    pub has_windows: bool,
    pub from_ms: i64,
}

impl Measure {
    pub fn new(topic: &ResultTopic, measures: &Measures<'_>, at: usize) -> Measure {
        Measure {
            at,
            over_groups: measures.over_groups(at),
            over_windows: measures.over_windows(at),
            merge: topic.columns.get(at).map_or(Merge::Last, |it| it.merge),
            empty: measures.without_records(at),
            weight: topic.records_column.filter(|_| measures.is_mean(at)),
            is_table: topic.is_table(),
            has_overlaps: topic.plan.window.has_overlaps() && topic.step_ms(0).is_some(),
            is_filtered: topic.plan.results.having.is_some(),
            is_estimated: measures.is_estimated(at),
            is_percentile: measures.is_percentile(at),
            changed_at_ms: topic.derived.versions.front().times().start,
        }
    }

    /// The size by which a group is ranked; see [`Steps::rank`].
    pub fn rank(&self, topic: &ResultTopic, steps: &Steps, group: &Group) -> Option<f64> {
        steps.rank(topic, self.at, self.is_percentile, group)
    }

    /// A warning label if a combined value may differ from running the query over the same records.
    pub fn caveat(&self, of: Coverage) -> Option<&'static str> {
        let has_windows = of.has_windows && !self.is_table;
        if has_windows && self.over_windows.is_none() {
            return Some(match self.merge {
                Merge::First => "first result of each step",
                Merge::Last => "last result of each step",
                _ if self.is_estimated => "mean of each step's estimates from buckets",
                _ if self.weight.is_some() => "mean of each step's results, weighted by records",
                _ => "mean of each step's results",
            });
        }
        let of_windows = self.over_windows.iter().filter(|_| has_windows);
        let mut recipes = of_windows.chain(self.over_groups.iter().filter(|_| of.has_groups));
        let mut parts = recipes.clone().flat_map(|it| &it.parts);
        let is_changed = of.from_ms < self.changed_at_ms && parts.any(|it| it.column != self.at);
        // Omit this caveat for combined groups, since such panels have the flag `has_having`.
        let is_filtered = self.is_filtered && has_windows && !of.has_groups;
        (recipes.find_map(|it| it.caveat))
            .or(is_changed.then_some("includes results of an earlier version of the job"))
            .or(is_filtered.then_some("without the results that the job filters out"))
            .or(self
                .is_estimated
                .then_some("estimated from buckets, at most their last bound"))
    }

    /// Like `caveat`, for the steps of a line. Overlapping windows add a caveat, since a step,
    /// unlike a summary's period, does not extend back to the start of its windows.
    pub fn caveat_of_line(&self, of: Coverage) -> Option<&'static str> {
        let reaches_back = of.has_windows && self.has_overlaps;
        (self.caveat(of)).or(reaches_back.then_some("of all windows that end in each step"))
    }

    /// The combined value of the groups `members` in each step.
    pub fn line(&self, table: &Table, members: &[&Group], steps: &Steps) -> Vec<Option<f64>> {
        if self.is_table {
            let row = |end: &i64| members.first()?.value_at(*end, self.at);
            return steps.ends.iter().map(row).collect();
        }
        let Some(recipe) = self.over_windows.as_ref().filter(|_| steps.are_merged) else {
            return self.merged(table, members, steps);
        };
        let parts = Vec::from_iter(recipe.parts.iter().map(|part| {
            let samples = samples_of(part, table, members, steps.bounds());
            steps.map(&samples.ends, |_, rows| {
                fold(part.fold, &samples.values[rows])
            })
        }));
        let mut line = Vec::from_iter((0..steps.ends.len()).map(|step| {
            let parts: Option<Vec<f64>> = parts.iter().map(|part| part[step]).collect();
            Some(recipe.value(&parts?))
        }));
        let old = steps.starts.partition_point(|it| *it < self.changed_at_ms);
        if line.iter().take(old).flatten().any(|it| it.is_nan()) {
            for (value, merged) in line[..old]
                .iter_mut()
                .zip(self.merged(table, members, steps))
            {
                *value = value.filter(|it| !it.is_nan()).or(merged);
            }
        }
        line
    }

    /// Merges the values of each step's windows.
    fn merged(&self, table: &Table, members: &[&Group], steps: &Steps) -> Vec<Option<f64>> {
        let Samples { ends, values } = self.by_window(table, members, steps.bounds());
        let weights = (self.weight.filter(|_| steps.are_merged)).map(|at| {
            table
                .by_window(members, at, Fold::Sum, None, steps.bounds())
                .values
        });
        let weight = |row: usize| weights.as_ref()?.get(row).copied().filter(|it| *it > 0.0);
        steps.map(&ends, |step, rows| {
            let mut known = rows.clone().filter(|row| !values[*row].is_nan());
            let value = |row: Option<usize>| row.map_or(f64::NAN, |row| values[row]);
            match self.merge {
                Merge::Sum => fold(Fold::Sum, &values[rows]),
                Merge::Min => fold(Fold::Min, &values[rows]),
                Merge::Max => fold(Fold::Max, &values[rows]),
                Merge::First => value(known.next()),
                Merge::Last => value(known.next_back()),
                Merge::Mean => {
                    let missing = steps.closed_windows(step).saturating_sub(rows.len()) as f64;
                    let all = known.map(|row| (values[row], weight(row).unwrap_or(1.0)));
                    let all = all.chain(self.empty.map(|empty| (empty, missing)));
                    let (sum, weights) = all.fold((0.0, 0.0), |(sum, weights), (value, weight)| {
                        (sum + value * weight, weights + weight)
                    });
                    sum / weights
                }
            }
        })
    }

    fn by_window(&self, table: &Table, members: &[&Group], range: (i64, i64)) -> Samples {
        let recipe = match (members, &self.over_groups) {
            ([only], _) => return only.samples(range.0, range.1, self.at),
            (_, Some(recipe)) => recipe,
            (_, None) => return Samples::default(),
        };
        let parts = recipe.parts.iter();
        let mut parts = Vec::from_iter(parts.map(|it| samples_of(it, table, members, range)));
        // All parts have the same windows.
        let ends = parts.first_mut().map(|it| std::mem::take(&mut it.ends));
        let (ends, mut inputs) = (ends.unwrap_or_default(), Vec::new());
        let values = Vec::from_iter((0..ends.len()).map(|row| {
            inputs.clear();
            inputs.extend(parts.iter().filter_map(|it| it.values.get(row).copied()));
            recipe.value(&inputs)
        }));
        Samples { ends, values }
    }

    /// The combined value of the windows that end after `range.0` and at or before `range.1`.
    pub fn total(&self, table: &Table, members: &[&Group], range: (i64, i64)) -> Option<f64> {
        let recipe = self.over_windows.as_ref()?;
        let parts = recipe.parts.iter().map(|part| {
            if part.weight.is_some() {
                let values = samples_of(part, table, members, range).values;
                return (!values.is_empty()).then(|| fold(part.fold, &values));
            }
            let totals = members
                .iter()
                .map(|it| it.totals(range.0, range.1, part.column));
            let values = totals
                .filter(|it| it.rows > 0)
                .map(|totals| match part.fold {
                    Fold::Sum => totals.sum,
                    Fold::Min => totals.min,
                    Fold::Max => totals.max,
                });
            values.reduce(|left, right| part.fold.of(left, right))
        });
        Some(recipe.value(&parts.collect::<Option<Vec<f64>>>()?))
    }

    /// Combines one result of each group into a single value. `cell` reads a column of that result.
    pub fn of_rows(
        &self,
        members: &[&Group],
        cell: impl Fn(&Group, usize) -> Option<f64>,
    ) -> Option<f64> {
        if let [only] = members {
            return cell(only, self.at);
        }
        let recipe = self.over_groups.as_ref()?;
        let parts = recipe.parts.iter().map(|part| {
            let values = members.iter().filter_map(|group| {
                let weight = part.weight.map_or(Some(1.0), |at| cell(group, at));
                Some(cell(group, part.column)? * weight?)
            });
            values.reduce(|left, right| part.fold.of(left, right))
        });
        Some(recipe.value(&parts.collect::<Option<Vec<f64>>>()?))
    }
}

fn samples_of(part: &RecipePart, table: &Table, members: &[&Group], range: (i64, i64)) -> Samples {
    table.by_window(members, part.column, part.fold, part.weight, range)
}

fn fold(fold: Fold, values: &[f64]) -> f64 {
    (values.iter()).fold(f64::NAN, |left, right| fold.of(left, *right))
}
