//! The field `rules`: what an alert topic judges.

use indexmap::IndexMap;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::json;

use super::Text;

/// The most rules of one declaration.
pub const RULES_MAX: usize = 50;

/// An alert rule. It is judged for each group and each window that is over.
#[derive(Clone, Debug, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Rule {
    /// The alert's name.
    #[schemars(with = "String")]
    pub alert: Text,
    /// SQL condition over the columns of the results, such as revenue < 100.
    #[schemars(with = "Option<String>")]
    pub expr: Option<Text>,
    /// In place of `expr`: the alert is about values that are not usual for their time.
    pub anomaly: Option<Anomaly>,
    /// How long the condition must hold, in event time, until the alert fires, e.g. 3m. Default:
    /// 0s, the first window is enough.
    #[schemars(rename = "for", with = "Option<String>")]
    pub for_ms: i64,
    /// How long the alert goes on after the condition last held, e.g. 5m. Default: 0s, and for
    /// sessions the pause that ends them.
    #[schemars(rename = "keep_firing_for", with = "Option<String>")]
    pub keep_firing_for_ms: i64,
    /// SQL condition that must hold before the alert resolves, such as revenue > 150. Default: it
    /// is enough that `expr` does not hold.
    #[schemars(with = "Option<String>")]
    pub recover: Option<Text>,
    /// What a window without records means for its group. `zero`: counts and sums are 0, all else
    /// is NULL; `firing`: the condition holds; `ok`: it does not; `keep`: the alert stays as it is.
    /// The same counts where the condition is NULL, except that `zero` then means `ok`. Default:
    /// zero, and `ok` if the windows are sessions.
    pub no_data: Option<NoData>,
    /// Labels that the alert gets beside the columns of its group.
    #[schemars(schema_with = "texts", default)]
    pub labels: IndexMap<String, Text>,
    /// Receivers of this alert, in place of those of the topic.
    pub notify: Option<Vec<String>>,
    /// Texts for people. They may have {{ $labels.NAME }}, {{ $value }} (what the first comparison
    /// in `expr` is about) and {{ $values.COLUMN }} in them.
    #[schemars(schema_with = "texts", default)]
    pub annotations: IndexMap<String, Text>,
}

/// Values that are not usual for their time of the week, or of another season.
#[derive(Clone, Debug, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Anomaly {
    /// The values: a column of the results, or an SQL expression over them.
    #[schemars(with = "String")]
    pub of: Text,
    /// Whether values are wrong that lie below what is usual, above it, or both (default).
    #[schemars(default)]
    pub direction: Direction,
    /// After this time, everything repeats: 1w (default), or 1d if all days are alike.
    #[schemars(rename = "season", with = "Option<String>")]
    pub season_ms: i64,
    /// How many times as far as usual a value must be off. Default: 3; with 4, there are fewer
    /// false alerts, and small changes are missed.
    pub sensitivity: Option<f64>,
}

/// See [`Anomaly::direction`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(rename_all = "lowercase")]
pub enum Direction {
    Below,
    Above,
    #[default]
    Both,
}

/// See [`Rule::no_data`].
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
