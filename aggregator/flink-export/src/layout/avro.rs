//! The fields of an Avro schema as columns of Flink's format `avro-confluent`.
//!
//! The schema that Flink derives from a table cannot read an enum or a fixed. So each table gets a
//! reader schema with the used fields of the writer schema, each nullable, and with no logical type
//! except decimal.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use streamgauge_formats::schema::avro::{Logical, Schema, TimeUnit, Type as Avro, TypeId};

use super::{Declared, Layout, NOTHING, Stored};
use crate::SchemaFile;
use crate::expression::Type;

const UNSUPPORTED: &str = "its Avro type is not exported";

pub fn parse(file: &SchemaFile) -> Result<Layout<'static>, String> {
    let name = &file.name;
    let schema = Schema::parse(&file.text, &[]).map_err(|error| format!("{name}: {error}"))?;
    match schema.get(schema.root()) {
        Avro::Record { .. } => Ok(Layout::Avro(schema)),
        _ => Err(format!("{name}: Flink reads only Avro records")),
    }
}

pub(super) fn field(schema: &Schema, path: &[String]) -> Result<Option<Stored>, String> {
    let mut steps = path.iter();
    let Some(id) = steps.try_fold(schema.root(), |id, name| member(schema, id, name)) else {
        return Ok(None);
    };
    let stored = match schema.get(id) {
        Avro::Array(of) => scalar(schema, *of).and_then(|it| it.collected(Type::List)),
        Avro::Map(of) => scalar(schema, *of).and_then(|it| it.collected(Type::Map)),
        _ => scalar(schema, id),
    };
    stored.map(Some).ok_or_else(|| UNSUPPORTED.to_owned())
}

fn member(schema: &Schema, record: TypeId, name: &str) -> Option<TypeId> {
    let Avro::Record { fields, .. } = schema.get(record) else {
        return None;
    };
    let field = fields.iter().find(|field| field.name == name)?;
    Some(without_null(schema, field.type_id))
}

/// For a union of null and one other type, returns that type. Otherwise returns `id`.
fn without_null(schema: &Schema, id: TypeId) -> TypeId {
    let Avro::Union(branches) = schema.get(id) else {
        return id;
    };
    let mut others = branches.iter().filter(|it| *schema.get(**it) != Avro::Null);
    match (others.next(), others.next()) {
        (Some(only), None) => *only,
        _ => id,
    }
}

fn scalar(schema: &Schema, id: TypeId) -> Option<Stored> {
    let id = without_null(schema, id);
    Some(match (schema.get(id), schema.logical(id)) {
        (_, Some(Logical::Decimal { precision, scale })) if precision <= 38 => Stored::new(
            &format!("DECIMAL({precision}, {scale})"),
            "{}",
            Type::Decimal,
        ),
        (_, Some(Logical::Timestamp(unit) | Logical::LocalTimestamp(unit))) => {
            let milliseconds = match unit {
                TimeUnit::Millis => "{}",
                TimeUnit::Micros => "{} / 1000",
                TimeUnit::Nanos => "{} / 1000000",
            };
            Stored::timestamp("BIGINT", milliseconds)
        }
        (_, Some(Logical::Date)) => {
            let date = "CAST(TIMESTAMPADD(DAY, {}, DATE '1970-01-01') AS STRING)";
            Stored::new("INT", date, Type::Text)
        }
        (Avro::String | Avro::Enum { .. }, _) => Stored::widened("STRING", Type::Text),
        (Avro::Boolean, None) => Stored::widened("BOOLEAN", Type::Boolean),
        (Avro::Int, None) => Stored::widened("INT", Type::Whole),
        (Avro::Long, None) => Stored::widened("BIGINT", Type::Whole),
        (Avro::Float, None) => Stored::widened("FLOAT", Type::Double),
        (Avro::Double, None) => Stored::widened("DOUBLE", Type::Double),
        (Avro::Bytes, None) => Stored::widened("BYTES", Type::Bytes),
        (Avro::Fixed { size, .. }, None) => {
            Stored::widened(&format!("VARBINARY({size})"), Type::Bytes)
        }
        _ => return None,
    })
}

/// Builds the reader schema for `fields`, whose paths [`field`] must have accepted.
pub(super) fn reader_schema(schema: &Schema, fields: &Declared) -> String {
    let mut reader = Reader {
        schema,
        records: 0,
        defined: BTreeSet::new(),
    };
    let paths = Vec::from_iter(fields.keys().map(Vec::as_slice));
    reader.record(schema.root(), &paths).to_string()
}

struct Reader<'s> {
    schema: &'s Schema,
    /// A counter for record names. Each use of a record gets its own name, as its fields differ.
    records: usize,
    /// The enum and fixed types defined so far. Later uses refer to them by name.
    defined: BTreeSet<TypeId>,
}

impl Reader<'_> {
    fn record(&mut self, id: TypeId, paths: &[&[String]]) -> Json {
        let field = |name: &str, of| json!({ "name": name, "type": ["null", of], "default": null });
        self.records += 1;
        let name = format!("Row{}", self.records);
        let fields = paths.chunk_by(|one, other| one.first() == other.first());
        let mut fields = Vec::from_iter(fields.filter_map(|same| {
            let name = same.first()?.first()?;
            let member = member(self.schema, id, name)?;
            let inner = Vec::from_iter(same.iter().filter_map(|path| path.get(1..)));
            Some(field(name, self.value(member, &inner)))
        }));
        if fields.is_empty() {
            fields.push(field(NOTHING, json!("string")));
        }
        json!({ "type": "record", "name": name, "fields": fields })
    }

    fn value(&mut self, id: TypeId, paths: &[&[String]]) -> Json {
        let schema = self.schema;
        let id = without_null(schema, id);
        let mut value = match schema.get(id) {
            Avro::Record { .. } => self.record(id, paths),
            Avro::Array(of) => json!({ "type": "array", "items": ["null", self.value(*of, &[])] }),
            Avro::Map(of) => json!({ "type": "map", "values": ["null", self.value(*of, &[])] }),
            Avro::Enum { name, .. } | Avro::Fixed { name, .. } if !self.defined.insert(id) => {
                return json!(name.full);
            }
            Avro::Enum { name, symbols, .. } => {
                json!({ "type": "enum", "name": name.full, "symbols": symbols })
            }
            Avro::Fixed { name, size } => {
                json!({ "type": "fixed", "name": name.full, "size": size })
            }
            other => json!({ "type": other.keyword() }),
        };
        if let Some(Logical::Decimal { precision, scale }) = schema.logical(id) {
            value["logicalType"] = json!("decimal");
            (value["precision"], value["scale"]) = (json!(precision), json!(scale));
        }
        value
    }
}
