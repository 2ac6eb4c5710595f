//! The field `rules`: what an alert topic evaluates.

use indexmap::IndexMap;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::json;

use super::Text;

/// The most rules of one declaration.
pub const RULES_MAX: usize = 50;

/// An alert rule. It is evaluated for each group and each closed window.
#[derive(Clone, Debug, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Rule {
    /// The name of the alert.
    #[schemars(with = "String")]
    pub alert: Text,
    /// The alert condition, in SQL over the result columns, such as `revenue < 100`.
    #[schemars(with = "Option<String>")]
    pub expr: Option<Text>,
    /// An alternative to `expr`: the condition is true when a value leaves the band that its
    /// history gives.
    pub anomaly: Option<Anomaly>,
    /// How long the condition must be true, in event time, before the alert fires, such as 3m.
    /// Default: 0s, so that it fires on the first window.
    #[schemars(rename = "for", with = "Option<String>")]
    pub for_ms: i64,
    /// How long the alert keeps firing after the condition was last true, such as 5m. Default: 0s,
    /// or the session gap for session windows.
    #[schemars(rename = "keep_firing_for", with = "Option<String>")]
    pub keep_firing_for_ms: i64,
    /// An SQL condition that must be true before the alert resolves, such as `revenue > 150`.
    /// Default: the alert resolves when `expr` is no longer true.
    #[schemars(with = "Option<String>")]
    pub recover: Option<Text>,
    /// How a window without records is evaluated. `zero`: counts and sums are 0, and all other
    /// columns are NULL; `firing`: the condition is true; `ok`: it is false; `keep`: the alert
    /// keeps its state. This also applies if the condition is NULL. An alert then keeps firing,
    /// unless you set `ok`.
    /// Default: `zero`, or `ok` for session windows and for sources that filter their results.
    pub no_data: Option<NoData>,
    /// Labels to add to the alert, in addition to its group columns.
    #[schemars(schema_with = "texts", default)]
    pub labels: IndexMap<String, Text>,
    /// The receivers of this alert. Overrides the top-level `notify`.
    pub notify: Option<Vec<String>>,
    /// Descriptive texts for notifications, as Go templates with `{{ $labels.NAME }}`,
    /// `{{ $values.COLUMN }}` and `{{ $value }}`, which is the value tested by the first comparison
    /// in `expr`.
    #[schemars(schema_with = "texts", default)]
    pub annotations: IndexMap<String, Text>,
}

/// Anomaly detection against a baseline for the same time of the week, or of another season.
#[derive(Clone, Debug, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Anomaly {
    /// The value to monitor: a result column, or an SQL expression over result columns.
    #[schemars(with = "String")]
    pub of: Text,
    /// Which deviations from the baseline are anomalies: `below`, `above` or `both` (default).
    #[schemars(default)]
    pub direction: Direction,
    /// Compares with the same time in earlier periods of this length: 1w, or 1d if all days follow
    /// the same pattern. Default: none, so that the band is the range of the last 28 days.
    #[schemars(rename = "season", with = "Option<String>")]
    pub season_ms: Option<i64>,
    /// Scales the width of the band. Default: 3, which with `season` is three standard deviations.
    /// A higher value raises fewer false alerts but misses small changes.
    pub sensitivity: Option<f64>,
}

/// Which deviations from the baseline are anomalies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(rename_all = "lowercase")]
pub enum Direction {
    Below,
    Above,
    #[default]
    Both,
}

/// How a window without records is evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(rename_all = "lowercase")]
pub enum NoData {
    Zero,
    Firing,
    Ok,
    Keep,
}

fn texts(_: &mut SchemaGenerator) -> Schema {
    let text = json!({ "type": ["string", "number", "boolean"] });
    json_schema!({ "type": "object", "additionalProperties": text })
}
