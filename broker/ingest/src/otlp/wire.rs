//! Protobuf's wire format, read in place. The bytes come from clients and are not trusted.

use streamgauge_protocol::varint;
pub(crate) use streamgauge_protocol::varint::{push as put_varint, unzigzag};

use crate::error::{Error, Fault};

/// The bytes are not protobuf, or a field has another wire type than expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

impl From<Malformed> for Error {
    fn from(_: Malformed) -> Error {
        let reason = "is not valid OTLP protobuf; check the route and the Content-Type";
        Error::Invalid(reason.to_owned())
    }
}

impl From<Malformed> for Fault {
    fn from(_: Malformed) -> Fault {
        Fault::Malformed
    }
}

type Result<T> = std::result::Result<T, Malformed>;

pub(crate) const VARINT: u8 = 0;
pub(crate) const FIXED_64: u8 = 1;
pub(crate) const LENGTH: u8 = 2;
const FIXED_32: u8 = 5;

/// An iterator over a message's fields, which yields each field's number and value.
pub struct Fields<'b>(pub &'b [u8]);

#[derive(Clone, Copy)]
pub enum Value<'b> {
    /// The raw bits of a varint or fixed-size field.
    Number(u64),
    Bytes(&'b [u8]),
}

impl<'b> Fields<'b> {
    #[inline(always)]
    pub(crate) fn varint(&mut self) -> Result<u64> {
        varint::take(&mut self.0).ok_or(Malformed)
    }

    fn fixed<const BYTES: usize>(&mut self) -> Result<[u8; BYTES]> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*bytes)
    }

    #[inline(always)]
    fn value(&mut self, wire_type: u8) -> Result<Value<'b>> {
        Ok(match wire_type {
            VARINT => Value::Number(self.varint()?),
            FIXED_64 => Value::Number(u64::from_le_bytes(self.fixed()?)),
            FIXED_32 => Value::Number(u32::from_le_bytes(self.fixed()?).into()),
            LENGTH => {
                let length = usize::try_from(self.varint()?).map_err(|_| Malformed)?;
                let (bytes, rest) = self.0.split_at_checked(length).ok_or(Malformed)?;
                self.0 = rest;
                Value::Bytes(bytes)
            }
            _ => return Err(Malformed),
        })
    }

    #[inline(always)]
    fn field(&mut self) -> Result<(u32, Value<'b>)> {
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).ok().filter(|number| *number > 0);
        Ok((number.ok_or(Malformed)?, self.value(tag as u8 & 7)?))
    }
}

impl<'b> Iterator for Fields<'b> {
    type Item = Result<(u32, Value<'b>)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            // End the iteration, since the next field cannot be located after an error.
            self.0 = &[];
        }
        Some(field)
    }
}

/// A message whose fields are well-formed. A field that is absent has protobuf's default.
pub(crate) struct Message<'b, const FIELDS: usize = 18> {
    bytes: &'b [u8],
    /// The last value of each field, indexed by number. Numbers from `FIELDS` on are ignored.
    last: [Option<Value<'b>>; FIELDS],
}

impl<'b> Message<'b> {
    pub fn parse(bytes: &'b [u8]) -> Result<Message<'b>> {
        Message::parse_below(bytes)
    }
}

impl<'b, const FIELDS: usize> Message<'b, FIELDS> {
    /// Parses a message, keeping only the fields numbered below `FIELDS`. A small table is faster
    /// for attributes, which are the most common messages.
    #[inline(always)]
    pub fn parse_below(bytes: &'b [u8]) -> Result<Self> {
        let (mut last, mut fields) = ([None; FIELDS], Fields(bytes));
        while !fields.0.is_empty() {
            let (number, value) = fields.field()?;
            if let Some(last) = last.get_mut(number as usize) {
                *last = Some(value);
            }
        }
        Ok(Message { bytes, last })
    }

    pub fn get(&self, field: u32) -> Option<Value<'b>> {
        *self.last.get(field as usize)?
    }

    pub fn optional(&self, field: u32) -> Result<Option<u64>> {
        match self.get(field) {
            None => Ok(None),
            Some(Value::Number(number)) => Ok(Some(number)),
            Some(Value::Bytes(_)) => Err(Malformed),
        }
    }

    pub fn number(&self, field: u32) -> Result<u64> {
        Ok(self.optional(field)?.unwrap_or(0))
    }

    /// Reads a field of type `sint32`.
    pub fn signed(&self, field: u32) -> Result<i64> {
        self.number(field).map(unzigzag)
    }

    pub fn bytes(&self, field: u32) -> Result<&'b [u8]> {
        match self.get(field) {
            None => Ok(&[]),
            Some(Value::Bytes(bytes)) => Ok(bytes),
            Some(Value::Number(_)) => Err(Malformed),
        }
    }

    pub fn message(&self, field: u32) -> Result<Message<'b>> {
        Message::parse(self.bytes(field)?)
    }

    fn repeated(&self, field: u32) -> impl Iterator<Item = Value<'b>> + use<'b, FIELDS> {
        let fields = Fields(self.get(field).map_or(&[], |_| self.bytes)).flatten();
        fields.filter_map(move |(number, value)| (number == field).then_some(value))
    }

    pub fn messages(
        &self,
        field: u32,
    ) -> impl Iterator<Item = Result<Message<'b>>> + use<'b, FIELDS> {
        self.messages_below(field)
    }

    pub fn messages_below<const BELOW: usize>(
        &self,
        field: u32,
    ) -> impl Iterator<Item = Result<Message<'b, BELOW>>> + use<'b, FIELDS, BELOW> {
        self.repeated(field).map(|value| match value {
            Value::Bytes(bytes) => Message::parse_below(bytes),
            Value::Number(_) => Err(Malformed),
        })
    }

    /// The values of a repeated numeric field, packed or not. The caller must stop at the first
    /// error.
    pub fn numbers(&self, field: u32, wire_type: u8) -> impl Iterator<Item = Result<u64>> {
        self.repeated(field).flat_map(move |value| {
            let (single, mut packed) = match value {
                Value::Number(number) => (Some(Ok(number)), Fields(&[])),
                Value::Bytes(bytes) => (None, Fields(bytes)),
            };
            single.into_iter().chain(std::iter::from_fn(move || {
                (!packed.0.is_empty()).then(|| match packed.value(wire_type)? {
                    Value::Number(number) => Ok(number),
                    Value::Bytes(_) => Err(Malformed),
                })
            }))
        })
    }
}

pub(crate) fn put_tag(out: &mut Vec<u8>, field: u32, wire_type: u8) {
    put_varint(out, u64::from(field) << 3 | u64::from(wire_type));
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, field: u32, bytes: &[u8]) {
    put_tag(out, field, LENGTH);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}
