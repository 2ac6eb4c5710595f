//! Encodes the columns that a target declares as Avro, with the types of Flink's `avro-confluent`.
//! `target.rs` has already converted their values.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value as Json, json};
use streamgauge_common::declared::DeclaredType;

use super::target::scalar_of;
use super::{Branch, ColumnType, Output};
use crate::decode::children;

const DAY_MS: i64 = 86_400_000;

/// The nullable Avro type for `declared`. `name` names it if it is a record. `None` if any part has
/// no known type.
pub(super) fn schema_of(declared: &DeclaredType, name: &str) -> Option<Json> {
    let logical = |base: &str, name: &str| json!({ "type": base, "logicalType": name });
    let own = match declared {
        DeclaredType::Boolean => json!("boolean"),
        DeclaredType::Integer { bits: ..=32 } => json!("int"),
        DeclaredType::Integer { .. } => json!("long"),
        DeclaredType::Double => json!("double"),
        DeclaredType::String => json!("string"),
        DeclaredType::Binary => json!("bytes"),
        DeclaredType::Decimal { precision, scale } => json!({
            "type": "bytes",
            "logicalType": "decimal",
            "precision": precision,
            "scale": scale,
        }),
        DeclaredType::Date => logical("int", "date"),
        DeclaredType::TimeOfDay => logical("int", "time-millis"),
        DeclaredType::Timestamp { digits: ..=3, .. } => logical("long", "timestamp-millis"),
        DeclaredType::Timestamp { .. } => logical("long", "timestamp-micros"),
        DeclaredType::Array(it) => json!({ "type": "array", "items": schema_of(it, name)? }),
        DeclaredType::Map(it) => json!({ "type": "map", "values": schema_of(it, name)? }),
        DeclaredType::Row(fields) => {
            let fields = fields.iter().map(|(field, declared)| {
                let union = schema_of(declared, &format!("{name}_{field}"))?;
                Some(json!({ "name": field, "type": union, "default": null }))
            });
            json!({ "type": "record", "name": name, "fields": fields.collect::<Option<Vec<_>>>()? })
        }
        DeclaredType::Unknown | DeclaredType::Null | DeclaredType::Instant { .. } => return None,
    };
    Some(json!(["null", own]))
}

impl Output {
    /// Writes a JSON value as its declared type. `None` if the value is not of that type.
    pub(super) fn declared(&mut self, declared: &DeclaredType, json: &str) -> Option<()> {
        if json == "null" {
            self.branch(Branch::Null);
            return Some(());
        }
        let value = scalar_of(json);
        let kind = match declared {
            DeclaredType::Boolean => ColumnType::Boolean,
            DeclaredType::Integer { .. } => ColumnType::Long,
            DeclaredType::Double => ColumnType::Double,
            DeclaredType::String => ColumnType::String,
            &DeclaredType::Decimal { scale, .. } => ColumnType::Decimal { scale },
            DeclaredType::Binary => {
                let text = value.to_text();
                let bytes = BASE64_STANDARD.decode(&*text);
                self.present()
                    .bytes(bytes.as_deref().unwrap_or(text.as_bytes()));
                return Some(());
            }
            _ if declared.is_nested() => return self.present().members(declared, json),
            _ => {
                let (time, nanos) = match declared {
                    DeclaredType::TimeOfDay => {
                        scalar_of(&format!("1970-01-01 {}", value.to_text())).exact_instant()
                    }
                    _ => value.exact_instant(),
                }?;
                self.present().long(match declared {
                    DeclaredType::Date => time.div_euclid(DAY_MS),
                    DeclaredType::Timestamp { digits: 4.., .. } => {
                        time * 1000 + i64::from(nanos / 1000)
                    }
                    _ => time,
                });
                return Some(());
            }
        };
        self.scalar(kind, &value)
    }

    fn members(&mut self, declared: &DeclaredType, json: &str) -> Option<()> {
        let members = children(json)?;
        if let DeclaredType::Row(fields) = declared {
            return fields.iter().try_for_each(|(name, declared)| {
                let member = members.iter().rfind(|it| it.0 == name);
                self.declared(declared, member.map_or("null", |it| it.1))
            });
        }
        if !members.is_empty() {
            self.long(members.len() as i64);
        }
        for (name, member) in members {
            if matches!(declared, DeclaredType::Map(_)) {
                self.bytes(scalar_of(&format!("\"{name}\"")).to_text().as_bytes());
            }
            self.declared(declared.element(), member)?;
        }
        self.long(0);
        Some(())
    }
}
