//! Schema resolution: resolves a writer schema's fields against the other versions of its subject.
//!
//! A name that the writer lacks is resolved by the newest version that has it: to a writer's field
//! if an alias matches, and otherwise to its default.

use std::sync::Arc;

use serde_json::Value as Json;

use super::{Field, Name, Schema, Type, TypeId};

/// Limits on the encoded size of a default, and on the nesting of defaults that use other defaults.
const DEFAULT_BYTES_MAX: usize = 64 << 10;
const DEFAULT_VALUES_MAX: usize = 4096;
const DEPTH_MAX: usize = 64;

/// A field of a reader schema under a name that the writer's record lacks.
#[derive(Clone, Debug)]
pub(crate) struct ReaderField {
    pub name: String,
    pub origin: Origin,
    /// True if the latest version has the field.
    pub is_latest: bool,
}

#[derive(Clone, Debug)]
pub enum Origin {
    /// The writer's field at this position.
    Renamed(usize),
    /// The encoded default, with its type in the reader schema.
    Default(Arc<Schema>, TypeId, Vec<u8>),
}

impl Schema {
    /// Resolves this writer schema against the `versions` of its subject, the latest first.
    pub(crate) fn with_readers(mut self, versions: &[Arc<Schema>]) -> Schema {
        for (at, (written, _)) in self.types.iter().enumerate() {
            let Type::Record { name, fields } = written else {
                continue;
            };
            let mut resolved = Vec::<ReaderField>::new();
            for (age, reader) in versions.iter().enumerate() {
                let declared = reader.fields_of(name, TypeId(at) == self.root);
                for field in declared {
                    let is_known = fields.iter().any(|it| it.name == field.name)
                        || resolved.iter().any(|it| it.name == field.name);
                    if !is_known && let Some(origin) = origin(field, fields, reader) {
                        resolved.push(ReaderField {
                            name: field.name.clone(),
                            origin,
                            is_latest: age == 0,
                        });
                    }
                }
            }
            if !resolved.is_empty() {
                self.reader_fields.insert(TypeId(at), resolved);
            }
        }
        self
    }

    pub(crate) fn reader_fields(&self, record: TypeId) -> &[ReaderField] {
        self.reader_fields.get(&record).map_or(&[], Vec::as_slice)
    }

    /// The fields of this schema's record that matches the writer's record `written`. A match by
    /// full name or alias is preferred to one in another namespace.
    fn fields_of(&self, written: &Name, is_root: bool) -> &[Field] {
        let records = self.types.iter().enumerate().filter_map(|(at, it)| {
            let Type::Record { name, fields } = &it.0 else {
                return None;
            };
            let rank = [
                name.full == written.full || name.aliases.contains(&written.full),
                name.simple() == written.simple() && is_root == (TypeId(at) == self.root),
            ];
            rank.contains(&true).then_some((rank, &fields[..]))
        });
        records.max_by_key(|it| it.0).map_or(&[], |it| it.1)
    }

    /// Appends a default to `out` as Avro. `None` if it is not of the type, or is too large.
    fn encode(&self, value: &Json, id: TypeId, depth: usize, out: &mut Encoded) -> Option<()> {
        out.values += 1;
        let is_small = out.bytes.len() <= DEFAULT_BYTES_MAX && out.values <= DEFAULT_VALUES_MAX;
        (is_small && depth <= DEPTH_MAX).then_some(())?;
        let double = || value.as_f64().or_else(|| value.as_str()?.parse().ok());
        // In the default of `bytes` or `fixed`, each character stands for one byte.
        let bytes = || Option::from_iter(value.as_str()?.chars().map(|it| u8::try_from(it).ok()));
        match self.get(id) {
            Type::Null => value.as_null()?,
            Type::Boolean => out.bytes.push(value.as_bool()?.into()),
            Type::Int | Type::Long => out.long(value.as_i64()?),
            Type::Float => out.bytes.extend((double()? as f32).to_le_bytes()),
            Type::Double => out.bytes.extend(double()?.to_le_bytes()),
            Type::String => out.sized(value.as_str()?.as_bytes()),
            Type::Bytes => bytes().map(|it: Vec<u8>| out.sized(&it))?,
            Type::Fixed { size, .. } => out.bytes.extend(bytes().filter(|it| it.len() == *size)?),
            Type::Enum { symbols, .. } => {
                out.long(symbols.iter().position(|it| value == it)? as i64)
            }
            Type::Union(branches) => {
                let start = out.bytes.len();
                (0..).zip(branches).find_map(|(number, branch)| {
                    out.bytes.truncate(start);
                    out.long(number);
                    self.encode(value, *branch, depth + 1, out)
                })?;
            }
            Type::Array(item) => {
                for element in value.as_array()? {
                    out.long(1);
                    self.encode(element, *item, depth + 1, out)?;
                }
                out.long(0);
            }
            Type::Map(item) => {
                for (key, entry) in value.as_object()? {
                    out.long(1);
                    out.sized(key.as_bytes());
                    self.encode(entry, *item, depth + 1, out)?;
                }
                out.long(0);
            }
            Type::Record { fields, .. } => {
                let members = value.as_object()?;
                for field in fields {
                    let member = members.get(&field.name).or(field.default.as_ref())?;
                    self.encode(member, field.type_id, depth + 1, out)?;
                }
            }
        }
        Some(())
    }
}

fn origin(field: &Field, written: &[Field], reader: &Arc<Schema>) -> Option<Origin> {
    let is_same = |it: &Field| field.aliases.contains(&it.name) || it.aliases.contains(&field.name);
    if let Some(at) = written.iter().position(is_same) {
        return Some(Origin::Renamed(at));
    }
    let mut encoded = Encoded::default();
    reader.encode(field.default.as_ref()?, field.type_id, 0, &mut encoded)?;
    let reader = Arc::clone(reader);
    Some(Origin::Default(reader, field.type_id, encoded.bytes))
}

#[derive(Default)]
struct Encoded {
    bytes: Vec<u8>,
    values: usize,
}

impl Encoded {
    fn long(&mut self, number: i64) {
        let zigzag = (number << 1 ^ number >> 63).cast_unsigned();
        prost_reflect::prost::encoding::encode_varint(zigzag, &mut self.bytes);
    }

    fn sized(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.bytes.extend_from_slice(bytes);
    }
}
