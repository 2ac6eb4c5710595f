//! Validates a chart against its topic, and decides how each of its columns is combined.

use std::sync::Arc;

use streamgauge_logical_plan::declaration::{ChartReduce, ChartType};

use crate::measure::Measure;
use crate::topic::{ResultTopic, drawn_columns};

/// The maximum number of columns in a panel.
const COLUMNS_MAX: usize = 10;
const COMPARE_MS_MAX: i64 = 366_000 * 86_400_000;
/// The group column by which ROLLUP, CUBE and GROUPING SETS number their sets.
const GROUPING_SET: &str = "$set";

/// The options of a chart, with the same meanings as in a dashboard's definition.
#[derive(Debug, Clone, Default)]
pub struct PanelOptions {
    pub kind: ChartType,
    pub columns: Vec<String>,
    pub by: Option<Vec<String>>,
    pub compare_ms: Option<i64>,
    pub reduce: ChartReduce,
}

/// A chart that has been validated against its topic.
#[derive(Debug, Clone)]
pub struct Panel {
    pub(super) topic: Arc<ResultTopic>,
    pub(super) kind: ChartType,
    /// Never empty.
    pub(super) columns: Vec<PanelColumn>,
    /// The positions of the kept group columns. `None` if no groups are combined.
    pub(super) by: Option<Vec<usize>>,
    pub(super) compare_ms: Option<i64>,
}

#[derive(Debug, Clone)]
pub(super) struct PanelColumn {
    pub name: String,
    pub measure: Measure,
    /// True if a summary shows the last window's value, not one over the whole time range.
    pub takes_last: bool,
    /// True for an `increase` that omits the counter's growth between windows.
    pub misses_steps: bool,
}

impl Panel {
    /// Validates a chart against its topic. An error explains the problem and how to fix it.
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
        self.columns.first().map_or(0, |column| column.measure.at)
    }

    /// The number of groups to show if the chart sets none.
    pub fn groups_default(&self) -> usize {
        match self.kind {
            ChartType::Table | ChartType::Bars => 10,
            _ => (5 / self.columns.len().max(1)).max(1),
        }
    }

    /// True if the values depend on the time from which the topic's results are complete.
    pub(super) fn needs_history(&self) -> bool {
        let is_plain =
            self.kind == ChartType::Line && self.by.is_none() && self.compare_ms.is_none();
        let has_zeros = self.columns.iter().any(|it| it.measure.empty.is_some());
        !self.topic.is_table() && (!is_plain || has_zeros)
    }
}

/// The positions of the group columns that the chart keeps; `None` if it keeps all.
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
    let measures = topic.plan.measures();
    let numbers = topic.columns.iter().enumerate().filter(|it| it.1.is_number);
    let mut known = Vec::from_iter(numbers.map(|(at, column)| (at, &*column.name)));
    let column = |&(at, name): &(usize, &str)| {
        let measure = Measure::new(topic, &measures, at);
        PanelColumn {
            name: name.to_owned(),
            takes_last: options.reduce == ChartReduce::Last || measure.over_windows.is_none(),
            measure,
            misses_steps: measures.misses_steps(at),
        }
    };
    if options.columns.is_empty() {
        let drawn = drawn_columns(&topic.plan);
        known.retain(|(_, name)| drawn.contains(name));
    }
    if known.is_empty() {
        return Err(format!("topic {} has no column with numbers", topic.name()));
    }
    if options.columns.is_empty() {
        let combines = |it: &(usize, &str)| measures.over_groups(it.0).is_some();
        if is_combined && known.iter().any(combines) {
            known.retain(combines);
            if known.iter().any(|it| measures.is_plain(it.0)) {
                known.retain(|it| measures.is_plain(it.0));
            }
        }
        let is_table = options.kind == ChartType::Table;
        known.truncate(if is_table { COLUMNS_MAX } else { 1 });
        return Ok(known.iter().map(column).collect());
    }
    if options.columns.len() > COLUMNS_MAX {
        return Err(format!("a chart has at most {COLUMNS_MAX} columns"));
    }
    let find = |name: &String| {
        let found = known.iter().find(|it| it.1 == name);
        found.map(column).ok_or_else(|| {
            let names: Vec<&str> = known.iter().map(|it| it.1).collect();
            let (topic, names) = (topic.name(), names.join(", "));
            format!("topic {topic} has no column {name} with numbers; it has {names}")
        })
    };
    options.columns.iter().map(find).collect()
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
    if let Some(column) = columns.iter().find(|it| it.measure.over_groups.is_none()) {
        let kept = Vec::from_iter(by.iter().filter_map(|at| all.get(*at).copied()));
        let job = match kept.as_slice() {
            [] => "without group_by".to_owned(),
            kept => format!("with group_by: [{}]", kept.join(", ")),
        };
        let reason = match topic.plan.measures().is_mean(column.measure.at) {
            true => "the results lack its divisor; add that column, as count(x) for avg(x), or",
            false => "only minimums, maximums, totals, and expressions over columns of totals can;",
        };
        return Err(format!(
            "column {} of topic {name} cannot be combined over groups: {reason} {each}, or \
             compute it in a job {job}",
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
    let takes_last = columns.iter().any(|column| column.takes_last);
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
    // Allow a tenth of tolerance, since calendar windows differ in length by up to that.
    let step_ms = topic.step_ms(0).unwrap_or(1);
    if compare_ms < step_ms - step_ms / 10 {
        return Err(format!(
            "compare is shorter than the {step_ms} ms between the windows of topic {name}; use a \
             multiple of that"
        ));
    }
    Ok(())
}
