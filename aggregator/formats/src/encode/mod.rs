//! Turns results from JSON into Avro, in Confluent's wire format, and back.
//!
//! This is the last step before a result is appended, so merge does not depend on it. The schema is
//! derived from the columns alone. Keys remain JSON.

pub mod column_type;
mod declared;
mod target;

use num_bigint::BigInt;
use serde_json::{Value as Json, json};
use streamgauge_common::codec::put_signed;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::Value;

use crate::decode::{
    Field, PathStep, Projection, RecordInput, Row, avro, children, split_schema_id,
};
use crate::schema::avro::Schema;
use column_type::Branch;
pub use column_type::ColumnType;
pub use target::{Target, zone_named};

/// The Avro schema and encoder for the results of one job.
#[derive(Debug)]
pub struct AvroResults {
    pub columns: Vec<(String, ColumnType)>,
    /// For each column, the type that its target declares.
    declared: Vec<Option<DeclaredType>>,
    /// Has a slot for each column, in their order.
    projection: Projection,
    schema_text: String,
    schema: Schema,
}

impl AvroResults {
    /// Builds the schema for these columns. `Err` has the reason if Avro cannot represent them.
    pub fn new(columns: Vec<(String, ColumnType)>) -> Result<AvroResults, String> {
        AvroResults::for_target(columns, &[])
    }

    /// Like [`AvroResults::new`], but the columns listed in `target` get their declared types.
    pub fn for_target(
        columns: Vec<(String, ColumnType)>,
        target: &[(String, DeclaredType)],
    ) -> Result<AvroResults, String> {
        let mut projection = Projection::default();
        for (name, _) in &columns {
            if !name.is_ascii() || name.starts_with(|first: char| first.is_ascii_digit()) {
                return Err(format!(
                    "Avro cannot have the column '{name}': its names have only A-Z, a-z, 0-9 and \
                     _, and begin with no digit"
                ));
            }
            projection.slot(&[PathStep::Field(name.clone())]);
        }
        let fields = columns.iter().map(|(name, kind)| {
            let declared = target.iter().find(|it| it.0 == *name).map(|it| &it.1);
            match declared.and_then(|it| declared::schema_of(it, &format!("{name}_row"))) {
                Some(union) => (
                    json!({ "name": name, "type": union, "default": null }),
                    declared.cloned(),
                ),
                None => (kind.field(name), None),
            }
        });
        let (fields, declared): (Vec<Json>, _) = fields.unzip();
        let schema_text = json!({
            "type": "record",
            "name": "Result",
            "namespace": "streamgauge",
            "fields": fields,
        })
        .to_string();
        let schema = Schema::parse(&schema_text, &[]).map_err(|error| error.to_string())?;
        Ok(AvroResults {
            columns,
            declared,
            projection,
            schema_text,
            schema,
        })
    }

    /// The schema to register.
    pub fn schema_text(&self) -> &str {
        &self.schema_text
    }

    /// Encodes a result, which is a JSON object of the columns. `row` is scratch space that must
    /// not be used for anything else. `Err` means that a column was given a wrong type.
    pub fn encode<'a>(
        &self,
        schema_id: i32,
        json: &'a [u8],
        row: &mut Row<'a>,
    ) -> Result<Vec<u8>, String> {
        let record = RecordInput {
            value: Some(json),
            ..RecordInput::default()
        };
        self.projection
            .decode(record, row)
            .map_err(|error| error.to_string())?;
        let mut out = Output(Vec::with_capacity(json.len()));
        out.0.push(0);
        out.0.extend(schema_id.to_be_bytes());
        // A decoded row does not hold the content of lists, so take those from the JSON text.
        let mut members = None;
        for (slot, (name, kind)) in self.columns.iter().enumerate() {
            let mut member = || {
                let members = members.get_or_insert_with(|| children(str::from_utf8(json).ok()?));
                let mut members = members.iter().flatten();
                members.find(|(member, _)| member == name).map(|it| it.1)
            };
            let written = match (&self.declared[slot], row.field(slot)) {
                (Some(declared), _) => out.declared(declared, member().unwrap_or("null")),
                (_, Field::Value(value)) => out.scalar(*kind, value),
                (_, Field::NumberOutOfRange(text)) => text
                    .parse()
                    .ok()
                    .and_then(|number| out.scalar(*kind, &Value::Double(number))),
                _ => member().and_then(|text| out.nested(*kind, text)),
            };
            written.ok_or_else(|| format!("column '{name}' is not of the type {kind:?}"))?;
        }
        Ok(out.0)
    }

    /// Decodes an encoded result to JSON. `None` if `value` is not a valid result.
    pub fn to_json(&self, value: &[u8]) -> Option<String> {
        let (_, payload) = split_schema_id(value).ok()?;
        let json = avro::to_json(&self.schema, payload, usize::MAX)?;
        Some(
            match self
                .columns
                .iter()
                .any(|(_, kind)| *kind == ColumnType::Revision)
            {
                true => json.replacen(",\"revision\":0", "", 1),
                false => json,
            },
        )
    }
}

struct Output(Vec<u8>);

impl Output {
    fn scalar(&mut self, kind: ColumnType, value: &Value<'_>) -> Option<()> {
        let whole = || value.as_decimal()?.to_i64();
        // Accept strings too, since JSON has NaN and the infinities as strings.
        let double = || match value {
            Value::String(text) => text.parse().ok(),
            number => number.to_f64(),
        };
        match (kind, value) {
            (ColumnType::Bound, Value::String(text)) => {
                self.long(text.parse().ok().or_else(|| read_timestamp(text))?)
            }
            (ColumnType::Bound, _) => return None,
            (ColumnType::Revision, _) => self.long(whole().unwrap_or(0)),
            (_, Value::Null) => _ = self.branch(Branch::Null),
            (ColumnType::Boolean, Value::Bool(truth)) => self.present().0.push(u8::from(*truth)),
            (ColumnType::Long, _) => self.present().long(whole()?),
            (ColumnType::Double, _) => self.present().double(double()?),
            (ColumnType::String, Value::String(text)) => self.present().bytes(text.as_bytes()),
            (ColumnType::Decimal { scale }, _) => {
                let decimal = value.as_decimal()?.normalized();
                let factor = 10i128.checked_pow(scale.checked_sub(decimal.scale())?)?;
                let unscaled = BigInt::from(decimal.mantissa()) * factor;
                self.present().bytes(&unscaled.to_signed_bytes_be());
            }
            (ColumnType::Any, Value::Bool(truth)) => {
                self.branch(Branch::Boolean).0.push(u8::from(*truth))
            }
            (ColumnType::Any, Value::String(text)) => {
                self.branch(Branch::String).bytes(text.as_bytes())
            }
            (ColumnType::Any | ColumnType::Number, _) => match whole() {
                Some(whole) => self.branch(Branch::Long).long(whole),
                None => self.branch(Branch::Double).double(double()?),
            },
            _ => return None,
        }
        Some(())
    }

    /// Writes a column of any type, given its JSON text.
    fn nested(&mut self, kind: ColumnType, json: &str) -> Option<()> {
        if !matches!(kind, ColumnType::List | ColumnType::Ranking) {
            let value = match json.as_bytes().first()? {
                b'n' => Value::Null,
                b't' | b'f' => Value::Bool(json == "true"),
                b'"' => Value::String(serde_json::from_str::<String>(json).ok()?.into()),
                b'{' | b'[' => Value::String(json.into()),
                _ => json
                    .parse()
                    .map(Value::Int)
                    .or(json.parse().map(Value::Double))
                    .ok()?,
            };
            return self.scalar(kind, &value);
        }
        let items = children(json).filter(|_| json.starts_with('['))?;
        self.present().long(items.len() as i64);
        for (_, item) in &items {
            if kind == ColumnType::List {
                self.nested(ColumnType::Any, item)?;
                continue;
            }
            let [(_, value), (_, count)] = children(item)?[..] else {
                return None;
            };
            self.nested(ColumnType::Any, value)?;
            self.long(count.parse().ok()?);
        }
        if !items.is_empty() {
            self.long(0);
        }
        Some(())
    }

    /// Writes the union index of the non-null type, in a union of null and one other type.
    fn present(&mut self) -> &mut Output {
        self.branch(Branch::Long)
    }

    fn branch(&mut self, branch: Branch) -> &mut Output {
        self.long(branch as i64);
        self
    }

    fn long(&mut self, number: i64) {
        put_signed(&mut self.0, number);
    }

    fn double(&mut self, number: f64) {
        self.0.extend(number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.0.extend_from_slice(bytes);
    }
}
