//! Decides whether a chart fits its topic, and how each of its columns is combined.

use std::sync::Arc;

use streamgauge_aggregator::accumulator::AggregateFunction;
use streamgauge_aggregator::accumulator::combined::Combination;
use streamgauge_aggregator::declaration::{ChartReduce, ChartType};
use streamgauge_aggregator::plan::ResultSource;
use streamgauge_aggregator::window::WindowAssigner;

use crate::topic::{Merge, ResultTopic, drawn_columns};

/// The most columns of a panel.
const COLUMNS_MAX: usize = 10;
const COMPARE_MS_MAX: i64 = 366_000 * 86_400_000;
/// The group column by which ROLLUP, CUBE and GROUPING SETS number their sets.
const GROUPING_SET: &str = "$set";

/// What a chart asks of its topic. The fields are those of a dashboard's chart.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PanelOptions {
    pub kind: ChartType,
    pub columns: Vec<String>,
    pub by: Option<Vec<String>>,
    pub compare_ms: Option<i64>,
    pub reduce: ChartReduce,
}

/// A chart that fits its topic.
#[derive(Debug, Clone)]
pub struct Panel {
    pub(super) topic: Arc<ResultTopic>,
    pub(super) kind: ChartType,
    /// At least one.
    pub(super) columns: Vec<PanelColumn>,
    /// The positions of the kept group columns. `None` if no groups are combined.
    pub(super) by: Option<Vec<usize>>,
    pub(super) compare_ms: Option<i64>,
}

#[derive(Debug, Clone)]
pub(super) struct PanelColumn {
    pub name: String,
    /// The position among the topic's columns.
    pub at: usize,
    /// Over groups. `None` if there is no exact way.
    pub across: Option<Combine>,
    /// Over the windows of the time range. `None` takes the last window.
    pub along: Option<Combine>,
    pub is_zero_without_records: bool,
    /// True for an `increase` that misses the steps between windows.
    pub misses_steps: bool,
}

/// An exact way to make one value of several.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Combine {
    Sum,
    Min,
    Max,
}

impl Combine {
    /// NaN stands for no value.
    pub fn of(self, left: f64, right: f64) -> f64 {
        match self {
            _ if left.is_nan() => right,
            _ if right.is_nan() => left,
            Combine::Sum => left + right,
            Combine::Min => left.min(right),
            Combine::Max => left.max(right),
        }
    }
}

impl Panel {
    /// The error says why the chart does not fit, and what to do.
    pub fn new(topic: Arc<ResultTopic>, options: &PanelOptions) -> Result<Panel, String> {
        let name = topic.name();
        if !topic.has_series() {
            return Err(format!(
                "topic {name} has no chart: its outermost query is no aggregation"
            ));
        }
        let by = kept_columns(&topic, options)?;
        let columns = columns(&topic, options, by.is_some())?;
        if let Some(by) = &by {
            check_combination(&topic, options, by, &columns)?;
        }
        if let Some(compare_ms) = options.compare_ms {
            check_comparison(&topic, compare_ms)?;
        }
        Ok(Panel {
            topic,
            kind: options.kind,
            columns,
            by,
            compare_ms: options.compare_ms,
        })
    }

    /// The position of the column that ranks the groups.
    pub fn first_column(&self) -> usize {
        self.columns.first().map_or(0, |column| column.at)
    }

    /// The number of groups to show, unless the chart says otherwise.
    pub fn groups_default(&self) -> usize {
        match self.kind {
            ChartType::Table | ChartType::Bars => 10,
            _ => (5 / self.columns.len().max(1)).max(1),
        }
    }

    /// True if the values depend on since when the topic has all its results.
    pub(super) fn needs_history(&self) -> bool {
        let is_plain =
            self.kind == ChartType::Line && self.by.is_none() && self.compare_ms.is_none();
        let has_zeros = self.columns.iter().any(|it| it.is_zero_without_records);
        !self.topic.is_table() && (!is_plain || has_zeros)
    }
}

/// `None` if all group columns are kept.
fn kept_columns(topic: &ResultTopic, options: &PanelOptions) -> Result<Option<Vec<usize>>, String> {
    let names: &[String] = match &options.by {
        Some(by) => by,
        None if options.kind == ChartType::Figure => &[],
        None => return Ok(None),
    };
    let known: Vec<&str> = topic.group_columns().collect();
    let mut kept = Vec::new();
    for name in names {
        let at = known
            .iter()
            .position(|known| known == name)
            .ok_or_else(|| {
                let (topic, known) = (topic.name(), known.join(", "));
                format!("by names {name}, but the group columns of topic {topic} are [{known}]")
            })?;
        if !kept.contains(&at) {
            kept.push(at);
        }
    }
    Ok((kept.len() < known.len()).then_some(kept))
}

fn columns(
    topic: &ResultTopic,
    options: &PanelOptions,
    is_combined: bool,
) -> Result<Vec<PanelColumn>, String> {
    let numbers = topic.columns.iter().enumerate();
    let numbers = numbers.filter(|(_, column)| column.is_number);
    let known = numbers.map(|(at, column)| {
        let function = function_of(topic, &column.name);
        let across = function.and_then(across_groups);
        let is_increase = function == Some(AggregateFunction::Increase);
        let along = match column.merge {
            _ if options.reduce == ChartReduce::Last => None,
            Merge::Sum => Some(Combine::Sum),
            Merge::Min => Some(Combine::Min),
            Merge::Max => Some(Combine::Max),
            // Overlapping windows would have `Merge::Last`.
            Merge::Mean if is_increase && counts_every_step(topic) => Some(Combine::Sum),
            Merge::Mean if function == Some(AggregateFunction::Sum) => Some(Combine::Sum),
            Merge::Mean | Merge::First | Merge::Last => None,
        };
        PanelColumn {
            name: column.name.clone(),
            at,
            across,
            along,
            is_zero_without_records: topic.is_zero_without_records(at),
            misses_steps: is_increase && !topic.is_table() && !counts_every_step(topic),
        }
    });
    let mut known: Vec<PanelColumn> = known.collect();
    if options.columns.is_empty() {
        let drawn = drawn_columns(&topic.plan);
        known.retain(|column| drawn.contains(&&*column.name));
    }
    if options.columns.is_empty() && !known.is_empty() {
        if is_combined && known.iter().any(|column| column.across.is_some()) {
            known.retain(|column| column.across.is_some());
        }
        let is_table = options.kind == ChartType::Table;
        known.truncate(if is_table { COLUMNS_MAX } else { 1 });
        return Ok(known);
    }
    if known.is_empty() {
        return Err(format!("topic {} has no column with numbers", topic.name()));
    }
    if options.columns.len() > COLUMNS_MAX {
        return Err(format!("a chart has at most {COLUMNS_MAX} columns"));
    }
    let find = |name: &String| {
        let found = known.iter().find(|column| column.name == *name);
        found.cloned().ok_or_else(|| {
            let names: Vec<&str> = known.iter().map(|column| &*column.name).collect();
            let (topic, names) = (topic.name(), names.join(", "));
            format!("topic {topic} has no column {name} with numbers; it has {names}")
        })
    };
    options.columns.iter().map(find).collect()
}

/// The aggregate of a column. Of the columns that are computed from others, only the totals of
/// histograms have one.
fn function_of(topic: &ResultTopic, name: &str) -> Option<AggregateFunction> {
    let mut columns = topic.plan.results.columns.iter();
    match &columns.find(|column| column.name == name)?.source {
        ResultSource::Aggregate(at) => Some(topic.plan.aggregates.get(*at)?.function),
        ResultSource::Expression(expression) => histogram_total(topic, expression.text()),
    }
}

/// The count or the sum of a `histogram_increase` is an increase, and that of a `histogram_merge`
/// is a sum. `text` is the canonical text of an expression.
fn histogram_total(topic: &ResultTopic, text: &str) -> Option<AggregateFunction> {
    const HISTOGRAMS: [(&str, Combination, AggregateFunction); 2] = [
        (
            "histogram_increase(",
            Combination::HistogramIncrease,
            AggregateFunction::Increase,
        ),
        (
            "histogram_merge(",
            Combination::HistogramMerge,
            AggregateFunction::Sum,
        ),
    ];
    let mut calls = ["histogram_count(", "histogram_sum("].into_iter();
    let argument = calls.find_map(|call| after_call(text, call)?.strip_suffix(')'))?;
    let is_named = |name: &str| argument == name || argument == format!("\"{name}\"");
    let named = topic.plan.aggregates.iter().find(|it| is_named(&it.name));
    let found = HISTOGRAMS
        .iter()
        .find(|(call, combination, _)| match named {
            Some(named) => named.function == AggregateFunction::Combined(*combination),
            None => after_call(argument, call).is_some() && stays_in_parentheses(argument),
        });
    found.map(|(.., total)| *total)
}

/// The names of functions may be in any case.
fn after_call<'t>(text: &'t str, call: &str) -> Option<&'t str> {
    let (start, rest) = text.split_at_checked(call.len())?;
    start.eq_ignore_ascii_case(call).then_some(rest)
}

/// False for what lies between the outermost parentheses of `f(a) / f(b)`.
fn stays_in_parentheses(text: &str) -> bool {
    let (mut depth, mut quote) = (0_i32, None);
    text.chars().all(|letter| {
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (None, '\'' | '"') => quote = Some(letter),
            (None, '(') => depth += 1,
            (None, ')') => depth -= 1,
            _ => {}
        }
        depth >= 0
    })
}

/// True if each step of a counter belongs to a window, so that increases add up over time.
fn counts_every_step(topic: &ResultTopic) -> bool {
    let windows = &topic.plan.window;
    let next = windows.next_ending_after(0);
    let has_gaps = next.is_some_and(|next| windows.pane_at(next.start() - 1).is_none());
    let is_carried = !has_gaps && !matches!(windows, WindowAssigner::Steps(_));
    // Only a job that carries readings into the next window looks back for them.
    is_carried && topic.plan.look_back_ms() > 0
}

fn across_groups(function: AggregateFunction) -> Option<Combine> {
    use AggregateFunction::{Count, Increase, Max, Min, Rate, Sum};
    match function {
        Count | Sum | Increase | Rate => Some(Combine::Sum),
        Min => Some(Combine::Min),
        Max => Some(Combine::Max),
        _ => None,
    }
}

fn check_combination(
    topic: &ResultTopic,
    options: &PanelOptions,
    by: &[usize],
    columns: &[PanelColumn],
) -> Result<(), String> {
    let (name, all) = (topic.name(), Vec::from_iter(topic.group_columns()));
    if all.contains(&GROUPING_SET) {
        return Err(format!(
            "the groups of topic {name} cannot be combined: its grouping sets count each record \
             several times; chart it as a line, table or bars without by"
        ));
    }
    let each = format!("write by: [{}] to show each group", all.join(", "));
    if let Some(column) = columns.iter().find(|column| column.across.is_none()) {
        let kept = Vec::from_iter(by.iter().filter_map(|at| all.get(*at).copied()));
        let job = match kept.as_slice() {
            [] => "without group_by".to_owned(),
            kept => format!("with group_by: [{}]", kept.join(", ")),
        };
        return Err(format!(
            "column {} of topic {name} cannot be combined over groups: only counts, sums, \
             minimums and maximums can; {each}, or compute it in a job {job}",
            column.name
        ));
    }
    if topic.is_table() && options.kind == ChartType::Line {
        return Err(format!(
            "topic {name} is a table, whose past totals are unknown once it is compacted; use a \
             figure, table or bars for the current total, or {each}"
        ));
    }
    let has_sessions = !topic.is_table() && topic.step_ms(0).is_none();
    let takes_last = columns.iter().any(|column| column.along.is_none());
    if has_sessions && takes_last && options.kind != ChartType::Line {
        return Err(format!(
            "the groups of topic {name} have no last window in common, since sessions end at any \
             time; remove reduce: last, or {each}"
        ));
    }
    Ok(())
}

fn check_comparison(topic: &ResultTopic, compare_ms: i64) -> Result<(), String> {
    let name = topic.name();
    if topic.is_table() {
        return Err(format!(
            "topic {name} is a table, whose past rows are unknown once it is compacted; remove \
             compare, or chart a job with windows"
        ));
    }
    if compare_ms > COMPARE_MS_MAX {
        return Err("compare is longer than a thousand years".to_owned());
    }
    // Calendar windows differ in length, by up to a tenth.
    let step_ms = topic.step_ms(0).unwrap_or(1);
    if compare_ms < step_ms - step_ms / 10 {
        return Err(format!(
            "compare is shorter than the {step_ms} ms between the windows of topic {name}; use a \
             multiple of that"
        ));
    }
    Ok(())
}
