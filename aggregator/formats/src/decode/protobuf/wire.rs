//! Protobuf's wire format, and the types that expressions read as scalars.

use std::borrow::Cow;

use prost_reflect::prost::Message;
use prost_reflect::prost::encoding::WireType;
use prost_reflect::{
    DynamicMessage, EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor,
};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;
use streamgauge_protocol::varint::unzigzag;

use crate::decode::binary::{
    Input, decimal, finer_digits, instant, owned_text, text, time_of_day, widened,
};
use crate::decode::{Field, JSON_DEPTH_MAX};

/// A field's value before its type is known.
#[derive(Clone, Copy)]
pub enum Raw<'a> {
    Varint(u64),
    Fixed32(u32),
    Fixed64(u64),
    /// The content of a length-delimited field or of a group.
    Bytes(&'a [u8]),
}

impl<'a> Raw<'a> {
    /// Reads the next field, and returns its number and its value.
    #[inline(always)]
    pub fn field(input: &mut Input<'a>) -> Option<(u64, Raw<'a>)> {
        let tag = input.varint().filter(|tag| tag >> 3 != 0)?;
        let raw = match tag & 7 {
            START_GROUP => {
                let inside;
                (inside, *input) = group(*input)?;
                Raw::Bytes(inside)
            }
            wire_type => Raw::read(wire_type, input)?,
        };
        Some((tag >> 3, raw))
    }

    #[inline(always)]
    pub fn read(wire_type: u64, input: &mut Input<'a>) -> Option<Raw<'a>> {
        Some(match wire_type {
            VARINT => Raw::Varint(input.varint()?),
            FIXED64 => Raw::Fixed64(u64::from_le_bytes(input.array()?)),
            SIZED => {
                let length = input.varint()?.try_into().ok()?;
                Raw::Bytes(input.take(length)?)
            }
            FIXED32 => Raw::Fixed32(u32::from_le_bytes(input.array()?)),
            _ => return None,
        })
    }

    /// The zero value of a wire type, which writers omit.
    pub fn zero(wire_type: u64) -> Raw<'static> {
        match wire_type {
            VARINT => Raw::Varint(0),
            FIXED64 => Raw::Fixed64(0),
            FIXED32 => Raw::Fixed32(0),
            _ => Raw::Bytes(&[]),
        }
    }

    pub fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Raw::Bytes(bytes) => Some(bytes),
            _ => None,
        }
    }

    fn integer(self) -> Option<i64> {
        match self {
            Raw::Varint(number) => Some(number as i64),
            _ => None,
        }
    }

    /// Reads the fields 1 to `N` of a message. A missing field is the zero of its `wire_types`
    /// entry.
    #[inline]
    pub fn members<const N: usize>(self, wire_types: [u64; N]) -> Option<[Raw<'a>; N]> {
        let mut members = wire_types.map(Raw::zero);
        let mut input = Input(self.bytes()?);
        while !input.0.is_empty() {
            let (number, raw) = Raw::field(&mut input)?;
            if let Some(member) = members.get_mut(usize::try_from(number - 1).ok()?) {
                *member = raw;
            }
        }
        Some(members)
    }

    /// Calls `take` with each element in one occurrence of a repeated field, which may be packed.
    pub fn elements(
        self,
        wire_type: u64,
        mut take: impl FnMut(Raw<'a>) -> Option<()>,
    ) -> Option<()> {
        let Some(packed) = self.bytes().filter(|_| wire_type != SIZED) else {
            return take(self);
        };
        let mut input = Input(packed);
        while !input.0.is_empty() {
            take(Raw::read(wire_type, &mut input)?)?;
        }
        Some(())
    }
}

const VARINT: u64 = WireType::Varint as u64;
const FIXED64: u64 = WireType::SixtyFourBit as u64;
const SIZED: u64 = WireType::LengthDelimited as u64;
const START_GROUP: u64 = WireType::StartGroup as u64;
const END_GROUP: u64 = WireType::EndGroup as u64;
const FIXED32: u64 = WireType::ThirtyTwoBit as u64;

pub(super) fn wire_type(kind: &Kind) -> u64 {
    kind.wire_type() as u64
}

/// Reads a group after its start tag. Returns its content, and the input after its end tag.
#[cold]
fn group(mut input: Input<'_>) -> Option<(&[u8], Input<'_>)> {
    let (start, mut depth) = (input.0, 1);
    while depth <= JSON_DEPTH_MAX {
        let inside = start.get(..start.len() - input.0.len())?;
        match input.varint()? & 7 {
            START_GROUP => depth += 1,
            END_GROUP if depth == 1 => return Some((inside, input)),
            END_GROUP => depth -= 1,
            wire_type => _ = Raw::read(wire_type, &mut input)?,
        }
    }
    None
}

#[derive(Debug)]
pub enum Scalar {
    Plain(Kind),
    /// The enum type in the reader's schema and in the writer's, in that order.
    Enum([EnumDescriptor; 2]),
    /// A wrapper type such as `Int64Value`.
    Wrapper(Kind),
    Timestamp,
    /// A timestamp that is read only as the event time, so it is decoded to milliseconds.
    EventTime,
    Duration,
    Date,
    TimeOfDay,
    ConfluentDecimal,
    GoogleDecimal,
}

impl Scalar {
    /// The scalar type for `kind`. Returns `Err` with the message type if that is not a scalar.
    pub fn of(kind: Kind, reader: Option<&FileDescriptor>) -> Result<Scalar, MessageDescriptor> {
        if let (Kind::Enum(written), Some(reader)) = (&kind, reader)
            && let Some(newest) = reader.parent_pool().get_enum_by_name(written.full_name())
        {
            return Ok(Scalar::Enum([newest, written.clone()]));
        }
        let Kind::Message(message) = kind else {
            return Ok(Scalar::Plain(kind));
        };
        let is_wrapper = message.parent_file().name() == "google/protobuf/wrappers.proto";
        Ok(match (message.full_name(), message.get_field(1)) {
            ("google.protobuf.Timestamp", _) => Scalar::Timestamp,
            ("google.protobuf.Duration", _) => Scalar::Duration,
            ("google.type.Date", _) => Scalar::Date,
            ("google.type.TimeOfDay", _) => Scalar::TimeOfDay,
            ("google.type.Decimal", _) => Scalar::GoogleDecimal,
            ("confluent.type.Decimal", _) => Scalar::ConfluentDecimal,
            (_, Some(field)) if is_wrapper => Scalar::Wrapper(field.kind()),
            _ => return Err(message),
        })
    }

    /// Decodes a value of this type. `None` if it has another wire type, or is malformed.
    #[inline]
    pub fn read<'a>(&self, raw: Raw<'a>) -> Option<Field<'a>> {
        Some(match self {
            Scalar::Plain(kind) => plain(kind, raw)?,
            Scalar::Enum([newest, written]) => {
                let number = raw.integer()? as i32;
                symbol(newest.get_value(number).map_or(written, |_| newest), number)
            }
            Scalar::Wrapper(kind) => plain(kind, raw.members([wire_type(kind)])?[0])?,
            Scalar::Timestamp | Scalar::EventTime => {
                let [seconds, nanos] = raw.members([VARINT; 2])?.map(Raw::integer);
                let time_ms =
                    (seconds?.checked_mul(1000)?).checked_add(nanos?.div_euclid(1_000_000))?;
                match self {
                    Scalar::EventTime => Field::Instant(time_ms),
                    _ => instant(time_ms, &finer_digits(nanos?, 1_000_000), true),
                }
            }
            Scalar::Duration => {
                let [seconds, nanos] = raw.members([VARINT; 2])?.map(Raw::integer);
                let nanos = i128::from(seconds?) * 1_000_000_000 + i128::from(nanos?);
                Field::Value(Value::Decimal(Decimal::new(nanos, 9)?))
            }
            Scalar::Date => {
                let [year, month, day] = raw.members([VARINT; 3])?.map(Raw::integer);
                owned_text(format!("{:04}-{:02}-{:02}", year?, month?, day?))
            }
            Scalar::TimeOfDay => {
                let int32 = |raw: Raw<'_>| Some(i64::from(raw.integer()? as i32));
                let [hour, minute, second, nanos] = raw.members([VARINT; 4])?.map(int32);
                let seconds = (hour? * 60 + minute?) * 60 + second?;
                time_of_day(
                    seconds.checked_mul(1_000_000_000)?.checked_add(nanos?)?,
                    1_000_000,
                )
            }
            Scalar::ConfluentDecimal => {
                let [unscaled, _precision, scale] = raw.members([SIZED, VARINT, VARINT])?;
                decimal(unscaled.bytes()?, scale.integer()?)
            }
            Scalar::GoogleDecimal => {
                match std::str::from_utf8(raw.members([SIZED])?[0].bytes()?).ok()? {
                    "" => Field::Value(Value::Int(0)),
                    written => Field::number(written)?,
                }
            }
        })
    }
}

#[inline]
fn plain<'a>(kind: &Kind, raw: Raw<'a>) -> Option<Field<'a>> {
    Some(Field::Value(match (kind, raw) {
        (Kind::String, Raw::Bytes(bytes)) => return text(bytes),
        (Kind::Enum(values), Raw::Varint(bits)) => return Some(symbol(values, bits as i32)),
        (Kind::Bytes, Raw::Bytes(bytes)) => Value::Bytes(Cow::Borrowed(bytes)),
        (Kind::Bool, Raw::Varint(bits)) => Value::Bool(bits != 0),
        (Kind::Double, Raw::Fixed64(bits)) => Value::Double(f64::from_bits(bits)),
        (Kind::Float, Raw::Fixed32(bits)) => Value::Double(widened(f32::from_bits(bits))),
        (Kind::Int32, Raw::Varint(bits)) => Value::Int((bits as i32).into()),
        (Kind::Uint32, Raw::Varint(bits)) => Value::Int((bits as u32).into()),
        (Kind::Sint32 | Kind::Sint64, Raw::Varint(bits)) => Value::Int(unzigzag(bits)),
        (Kind::Fixed32, Raw::Fixed32(bits)) => Value::Int(bits.into()),
        (Kind::Sfixed32, Raw::Fixed32(bits)) => Value::Int((bits as i32).into()),
        (Kind::Int64, Raw::Varint(bits)) | (Kind::Sfixed64, Raw::Fixed64(bits)) => {
            Value::Int(bits as i64)
        }
        (Kind::Uint64, Raw::Varint(bits)) | (Kind::Fixed64, Raw::Fixed64(bits)) => {
            Value::from_decimal(Decimal::new(bits.into(), 0)?)
        }
        _ => return None,
    }))
}

/// The default that a field of proto2 declares.
pub(super) fn declared_default(field: &FieldDescriptor, kind: &Kind) -> Option<Field<'static>> {
    field.field_descriptor_proto().default_value.as_ref()?;
    let mut message = DynamicMessage::new(field.parent_message().clone());
    message.try_set_field(field, field.default_value()).ok()?;
    let encoded = message.encode_to_vec();
    let (_, raw) = Raw::field(&mut Input(&encoded))?;
    plain(kind, raw).map(Field::into_owned)
}

/// The name of an enum value, or else its number as text, so that it can be compared with names.
fn symbol(values: &EnumDescriptor, number: i32) -> Field<'static> {
    let known = values.get_value(number);
    owned_text(known.map_or_else(|| number.to_string(), |value| value.name().to_owned()))
}

/// The key and value types of a map field.
#[derive(Debug)]
pub(super) struct Entries {
    key: Kind,
    pub value: Kind,
}

impl Entries {
    /// `None` unless the field is a map.
    pub fn of(field: &FieldDescriptor) -> Option<Entries> {
        let kind = field.kind();
        let entry = kind.as_message().filter(|_| field.is_map())?;
        Some(Entries {
            key: entry.get_field(1)?.kind(),
            value: entry.get_field(2)?.kind(),
        })
    }

    /// Decodes a map entry into its key and value. The key becomes text, as in Protobuf's JSON.
    pub fn read<'a>(&self, entry: Raw<'a>) -> Option<(Cow<'a, str>, Raw<'a>)> {
        let [key, value] = entry.members([wire_type(&self.key), wire_type(&self.value)])?;
        match plain(&self.key, key)? {
            Field::Value(Value::String(key)) => Some((key, value)),
            Field::Value(key) => Some((key.to_json().into(), value)),
            _ => None,
        }
    }
}
