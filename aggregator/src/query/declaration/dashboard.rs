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

/// Charts of derived topics that belong together, as a page of their own.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Dashboard {
    /// The dashboard's name, with which its address ends.
    #[schemars(rename = "dashboard")]
    pub name: String,
    /// A title for people. Default: the name.
    pub title: Option<String>,
    /// A description for people.
    pub description: Option<String>,
    /// The charts, in the order in which they are shown.
    pub charts: Vec<DashboardChart>,
    /// The dashboard as written.
    #[schemars(skip)]
    pub text: String,
}

/// A chart of a dashboard.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema, Serialize)]
#[schemars(deny_unknown_fields)]
pub struct DashboardChart {
    /// The derived topic.
    pub topic: String,
    /// The result column. Default: the first one that has numbers.
    pub column: Option<String>,
    /// A title for people. Default: the topic's name.
    pub title: Option<String>,
    /// A text that the names of the groups must contain, such as amber. Default: all groups.
    pub groups: Option<String>,
    /// How many of the largest groups are shown. Default: 5.
    #[schemars(range(min = 1, max = 10))]
    pub largest: Option<u8>,
    /// How much room the chart takes. Default: normal.
    #[schemars(default)]
    pub size: ChartSize,
}

/// See [`DashboardChart::size`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ChartSize {
    #[default]
    Normal,
    /// As wide as the page.
    Wide,
    /// As wide as the page, and twice as high.
    Large,
}
