//! Dashboards: charts of derived topics that belong together.
//!
//! ```yaml
//! dashboard: shop-tonight
//! title: The shop tonight
//! variables: [shop]
//! charts:
//!   - { topic: revenue-live, type: figure, column: revenue, unit: EUR, compare: 1w }
//!   - { topic: revenue-live, column: revenue, size: wide }
//!   - { topic: request-health, column: error_rate, groups: payment, title: Failed payments }
//! ```

use indexmap::IndexMap;
use schemars::JsonSchema;
use serde::Serialize;

/// The most charts of a dashboard.
pub const CHARTS_MAX: usize = 50;
/// The most groups that a line chart or a figure shows.
pub const LARGEST_MAX: u8 = 10;
/// The most groups that a table or a bar chart shows.
pub const ROWS_MAX: u8 = 50;
/// The most names in `variables`, `columns` or `by`.
pub const NAMES_MAX: usize = 10;

/// A selection of charts of derived topics, with its own page in the web UI.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Dashboard {
    /// The name of the dashboard, which is the last part of its URL.
    #[schemars(rename = "dashboard")]
    pub name: String,
    /// The display title. Default: the name of the dashboard.
    pub title: Option<String>,
    /// A free-text description of the dashboard.
    pub description: Option<String>,
    /// Names of group columns. Each gets a picker, which filters all charts that have the column.
    #[schemars(default)]
    pub variables: Vec<String>,
    /// The charts, in display order.
    pub charts: Vec<DashboardChart>,
    /// The dashboard as written.
    #[schemars(skip)]
    pub text: String,
}

/// A chart of a dashboard.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema, Serialize)]
#[schemars(deny_unknown_fields)]
pub struct DashboardChart {
    /// The derived topic to plot.
    pub topic: String,
    /// The kind of chart: `line` (default) over time, or one value for each group and column as a
    /// `figure`, a `table` or `bars`.
    #[serde(rename = "type")]
    #[schemars(default)]
    pub kind: ChartType,
    /// The result column to plot. Default: the first numeric column, or all of them in a table.
    pub column: Option<String>,
    /// Several result columns, in place of `column`. The first one ranks the groups.
    #[schemars(default)]
    pub columns: Vec<String>,
    /// The group columns to keep. Groups that differ only in the others are combined, and `[]`
    /// gives the total. Default: all group columns, or `[]` for a figure.
    pub by: Option<Vec<String>>,
    /// The unit of all columns, or of each by name: `bytes`, `seconds`, `milliseconds`, `percent`
    /// (0 to 100), `ratio` (0 to 1, shown in percent), `number`, a currency code such as `EUR`, or
    /// another text to append. Default: what the column's expression implies, or `number`.
    pub unit: Option<ChartUnit>,
    /// Also shows the values of this much earlier, such as `1w`.
    pub compare: Option<String>,
    /// The duration of `compare`.
    #[schemars(skip)]
    pub compare_ms: Option<i64>,
    /// The value of a figure, table or bars: `auto` (default) covers the time range if the results
    /// determine that value, and is otherwise that of the last window. `last` is always that of the
    /// last window.
    #[schemars(default)]
    pub reduce: ChartReduce,
    /// The display title. Default: the name of the topic.
    pub title: Option<String>,
    /// Shows only groups whose name contains this string, such as amber. Default: all groups.
    pub groups: Option<String>,
    /// The number of groups to show, largest first; at most 10 for lines and figures. Default: 10
    /// for tables and bars, and otherwise 5, or fewer with several columns.
    #[schemars(range(min = 1, max = 50))]
    pub largest: Option<u8>,
    /// The size of the chart: `normal` (default), `wide` for the full width, or `large` for the
    /// full width and double height.
    #[schemars(default)]
    pub size: ChartSize,
    /// The line and column at which the chart is declared.
    #[serde(skip)]
    pub place: (usize, usize),
}

/// The fields of a dashboard that change only how the web UI presents it. See `dashboard_view`.
#[derive(Clone, Debug, Default, PartialEq, Eq, JsonSchema)]
pub struct DashboardView {
    /// The time range with which the dashboard opens: a duration up to now, such as `6h`, or two
    /// times.
    #[schemars(default, schema_with = "range_schema")]
    pub range: Option<DashboardRange>,
    /// One for each chart.
    #[schemars(skip)]
    pub charts: Vec<ChartView>,
}

/// A time range in epoch milliseconds. Values up to zero are relative to now, as in the HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DashboardRange {
    pub from: i64,
    pub to: i64,
}

fn range_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let time = |description| serde_json::json!({ "type": "string", "description": description });
    schemars::json_schema!({ "anyOf": [{ "type": "string" }, {
        "type": "object",
        "properties": {
            "from": time("The start, such as `2026-11-27T08:00:00+01:00`. UTC without an offset."),
            "to": time("The end."),
        },
        "required": ["from", "to"],
        "additionalProperties": false,
    }] })
}

/// The part of [`DashboardView`] for one chart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, JsonSchema, Serialize)]
pub struct ChartView {
    /// Whether the axis of a line chart includes zero. Default: true.
    pub zero: bool,
    /// Whether the lines are stacked on each other. Default: false.
    pub stack: bool,
}

/// How a chart shows its values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ChartType {
    #[default]
    Line,
    Figure,
    Table,
    Bars,
}

impl ChartType {
    /// Each type with its name in YAML.
    pub const NAMED: &[(&str, ChartType)] = &[
        ("line", ChartType::Line),
        ("figure", ChartType::Figure),
        ("table", ChartType::Table),
        ("bars", ChartType::Bars),
    ];
}

/// How the windows of a time range become one value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ChartReduce {
    #[default]
    Auto,
    Last,
}

impl ChartReduce {
    /// Each choice with its name in YAML.
    pub const NAMED: &[(&str, ChartReduce)] =
        &[("auto", ChartReduce::Auto), ("last", ChartReduce::Last)];
}

/// The units of a chart's columns.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema, Serialize)]
#[serde(untagged)]
pub enum ChartUnit {
    All(String),
    ByColumn(IndexMap<String, String>),
}

/// The size of a chart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ChartSize {
    #[default]
    Normal,
    /// Full width.
    Wide,
    /// Full width and double height.
    Large,
}
