//! Dashboards: charts of derived topics that belong together.
//!
//! ```yaml
//! dashboard: shop-tonight
//! title: The shop tonight
//! charts:
//!   - { topic: revenue-live, column: revenue, size: wide }
//!   - { topic: request-health, column: error_rate, groups: payment, title: Failed payments }
//! ```

use schemars::JsonSchema;
use serde::Serialize;

/// The most charts of a dashboard.
pub const CHARTS_MAX: usize = 50;
/// The most groups that a chart shows.
pub const LARGEST_MAX: u8 = 10;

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
    /// The result column to plot. Default: the first numeric column.
    pub column: Option<String>,
    /// The display title. Default: the name of the topic.
    pub title: Option<String>,
    /// Shows only groups whose name contains this string, such as amber. Default: all groups.
    pub groups: Option<String>,
    /// The number of groups to show, largest first. Default: 5.
    #[schemars(range(min = 1, max = 10))]
    pub largest: Option<u8>,
    /// The size of the chart: `normal` (default), `wide` for the full width, or `large` for the
    /// full width and double height.
    #[schemars(default)]
    pub size: ChartSize,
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
