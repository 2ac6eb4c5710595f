//! Checks that the default of each field is a value of its type, as leniently as Java's Avro.

use std::collections::HashMap;

use serde_json::Value as Json;

use super::{Field, Schema, Type, TypeId};
use crate::schema::SchemaError;

impl Schema {
    /// Fails if a field's default is not of its type. Call this only for new schemas, so that
    /// existing data with such a schema stays readable. Referenced schemas are not checked.
    pub fn check_defaults(&self) -> Result<(), SchemaError> {
        let mut check = Check {
            schema: self,
            known: HashMap::new(),
        };
        for (own, _) in self.types.iter().skip(self.own_from) {
            let Type::Record { name, fields } = own else {
                continue;
            };
            let is_wrong = |field: &&Field| {
                let default = field.default.as_ref();
                default.is_some_and(|default| !check.fits(default, field.type_id))
            };
            if let Some(field) = fields.iter().find(is_wrong) {
                return Err(SchemaError(format!(
                    "the default of the field {}.{} is no value of its type {}; change the \
                     default, or make the type a union that holds it",
                    name.full,
                    field.name,
                    self.get(field.type_id).keyword()
                )));
            }
        }
        Ok(())
    }
}

/// Checks defaults against types. Its recursion is bounded by serde_json's depth limit.
struct Check<'s> {
    schema: &'s Schema,
    /// Cached results by value and type. Without them, unions of records would take exponential
    /// time.
    known: HashMap<(*const Json, TypeId), bool>,
}

impl Check<'_> {
    fn fits(&mut self, value: &Json, id: TypeId) -> bool {
        match (self.schema.get(id), value) {
            (Type::Union(branches), _) => {
                let key = (std::ptr::from_ref(value), id);
                if let Some(known) = self.known.get(&key) {
                    return *known;
                }
                let fits = branches.iter().any(|branch| self.fits(value, *branch));
                self.known.insert(key, fits);
                fits
            }
            (Type::Null, Json::Null) | (Type::Boolean, Json::Bool(_)) => true,
            (Type::Int, _) => value.as_i64().is_some_and(|int| i32::try_from(int).is_ok()),
            (Type::Long, _) => value.is_i64(),
            (Type::Float | Type::Double, Json::Number(_)) => true,
            // JSON has no number for NaN or infinity.
            (Type::Float | Type::Double, Json::String(text)) => text.parse::<f64>().is_ok(),
            (Type::Bytes | Type::String | Type::Fixed { .. } | Type::Enum { .. }, _) => {
                value.is_string()
            }
            (Type::Array(item), Json::Array(items)) => {
                items.iter().all(|each| self.fits(each, *item))
            }
            (Type::Map(item), Json::Object(entries)) => {
                entries.values().all(|each| self.fits(each, *item))
            }
            (Type::Record { fields, .. }, Json::Object(members)) => {
                fields.iter().all(|field| match members.get(&field.name) {
                    Some(member) => self.fits(member, field.type_id),
                    None => field.default.is_some(),
                })
            }
            _ => false,
        }
    }
}
