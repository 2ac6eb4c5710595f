//! The Avro type of a result column.
//!
//! A column gets a narrow type only if all its possible values fit that type. These rules are a
//! stored format: charts and alerts read old results with the schema derived from the declaration.

use serde_json::{Value as Json, json};
use streamgauge_aggregates::accumulator::combined::Combination;
use streamgauge_aggregates::accumulator::{AggregateFunction, MultisetFunction, Statistic};
use streamgauge_common::decimal::DECIMAL_DIGITS_MAX;

/// The Avro type of a result column. All but `Bound` and `Revision` are nullable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// The start or the end of a window.
    Bound,
    /// The column `revision`, which JSON leaves out while it is 0.
    Revision,
    Boolean,
    Long,
    Double,
    Decimal {
        scale: u32,
    },
    String,
    /// A long where that is exact, otherwise the nearest double.
    Number,
    /// Any value. An object or an array becomes its JSON text.
    Any,
    /// An array of any values.
    List,
    /// The values and counts of `top_k`.
    Ranking,
}

/// The branches of a union, in their order.
#[derive(Clone, Copy)]
pub(super) enum Branch {
    Null,
    /// Index 1. In a union of null and one other type, it selects that type, whatever it is.
    Long,
    Double,
    String,
    Boolean,
}

impl ColumnType {
    pub fn of_aggregate(function: AggregateFunction) -> ColumnType {
        use AggregateFunction::*;
        match function {
            Count | CountDistinct | ApproxCountDistinct => ColumnType::Long,
            Sum | SumDistinct | Increase => ColumnType::Number,
            Avg | AvgDistinct | TimeWeightedAvg | Rate | VarPop | VarSamp | StddevPop
            | StddevSamp | Percentile(_) | ApproxPercentile(_) => ColumnType::Double,
            Min | Max | FirstValue | LastValue | MinBy | MaxBy | Locf | Collect => ColumnType::Any,
            ArrayAgg { .. } | ListBy { .. } | Combined(Combination::Array) => ColumnType::List,
            Combined(Combination::Bivariate(Statistic::Count)) => ColumnType::Long,
            Combined(Combination::Bivariate(_)) => ColumnType::Double,
            Combined(Combination::Multiset(function)) => match function {
                MultisetFunction::Text { .. } => ColumnType::String,
                MultisetFunction::Array { .. } => ColumnType::List,
                _ if function.picks() => ColumnType::Any,
                _ => ColumnType::Long,
            },
            Combined(_) if function.is_histogram() => ColumnType::Any,
            Combined(_) => ColumnType::String,
            TopK { .. } | ApproxTopK { .. } => ColumnType::Ranking,
        }
    }

    /// Returns the Avro schema field for a column of this type.
    pub fn field(self, name: &str) -> Json {
        let any = json!(["null", "long", "double", "string", "boolean"]);
        let union = match self {
            ColumnType::Bound => {
                let timestamp = json!({ "type": "long", "logicalType": "timestamp-millis" });
                return json!({ "name": name, "type": timestamp });
            }
            ColumnType::Revision => return json!({ "name": name, "type": "long", "default": 0 }),
            ColumnType::Boolean => json!(["null", "boolean"]),
            ColumnType::Long => json!(["null", "long"]),
            ColumnType::Double => json!(["null", "double"]),
            ColumnType::String => json!(["null", "string"]),
            ColumnType::Number => json!(["null", "long", "double"]),
            ColumnType::Decimal { scale } => json!(["null", {
                "type": "bytes",
                "logicalType": "decimal",
                "precision": DECIMAL_DIGITS_MAX,
                "scale": scale,
            }]),
            ColumnType::Any => any,
            ColumnType::List => json!(["null", { "type": "array", "items": any }]),
            ColumnType::Ranking => json!(["null", { "type": "array", "items": {
                "type": "record",
                "name": format!("{name}_entry"),
                "fields": [{ "name": "value", "type": any }, { "name": "count", "type": "long" }],
            } }]),
        };
        json!({ "name": name, "type": union, "default": null })
    }
}
