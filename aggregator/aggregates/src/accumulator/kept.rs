//! The encoding of values that an accumulator must return unchanged. The canonical encoding
//! ([`Value::encode`]) is not enough for them: it turns a double into the decimal of equal value,
//! which is formatted differently.

use streamgauge_common::codec::{CodecError, Reader, put_written};
use streamgauge_common::value::{Value, json_string_bytes};

/// Encoding: 0 none | 1 bytes of the encoded value | 2 a double, u64 LE of its bits.
pub fn encode(value: Option<&Value<'_>>, out: &mut Vec<u8>) {
    match value {
        None => out.push(0),
        Some(Value::Double(value)) => {
            out.push(2);
            out.extend_from_slice(&value.to_bits().to_le_bytes());
        }
        Some(value) => {
            out.push(1);
            put_written(out, |out| value.encode(out));
        }
    }
}

pub fn decode(reader: &mut Reader<'_>) -> Result<Option<Value<'static>>, CodecError> {
    match reader.byte()? {
        0 => Ok(None),
        1 => {
            let mut bytes = reader.bytes()?;
            let value =
                Value::decode(&mut bytes).map_err(|error| reader.invalid(error.to_string()))?;
            if !bytes.is_empty() {
                return Err(reader.invalid("bytes after a value"));
            }
            Ok(Some(value.into_owned()))
        }
        2 => Ok(Some(Value::Double(f64::from_bits(reader.unsigned64_le()?)))),
        other => Err(reader.unknown(u64::from(other))),
    }
}

/// The length of a value's JSON text.
pub(super) fn json_bytes(value: &Value<'_>) -> usize {
    match value {
        Value::String(text) => json_string_bytes(text),
        Value::Bytes(bytes) => 2 + bytes.len().div_ceil(3) * 4,
        short => short.to_json().len(),
    }
}
