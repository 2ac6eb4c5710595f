//! Converts the scalars of OTLP's JSON to protobuf fields.

use base64::Engine;

use super::logs::SEVERITIES;
use super::schema::Type;
use super::wire::{FIXED_64, VARINT, put_bytes, put_tag, put_varint};
use crate::json::{BASE64, content};

/// Appends the JSON `value` as protobuf field `number`. Returns `None` if it is not of type `kind`.
pub(super) fn put_scalar(out: &mut Vec<u8>, number: u32, kind: Type, value: &str) -> Option<()> {
    let text = content(value);
    let string = || value.starts_with('"').then_some(&*text);
    let last_word = || text.rsplit('_').next();
    let (wire_type, bits) = match kind {
        Type::Group(..) | Type::Item(_) | Type::Optional(_) | Type::Nested(_) | Type::Any => {
            return None;
        }
        Type::Text => return string().map(|text| put_bytes(out, number, text.as_bytes())),
        Type::Base64 => return base64(string()?).map(|bytes| put_bytes(out, number, &bytes)),
        Type::Id(bytes) => return id(string()?, bytes).map(|id| put_bytes(out, number, &id)),
        Type::Bool => (VARINT, text.parse::<bool>().ok()?.into()),
        Type::Enum(names) => {
            let named = || position(names, last_word()?);
            (VARINT, text.parse().ok().or_else(named)?)
        }
        Type::Severity => {
            let named = || severity(last_word()?);
            (VARINT, text.parse().ok().or_else(named)?)
        }
        Type::Int64 => (VARINT, integer::<i64>(&text)?.cast_unsigned()),
        Type::Uint64 => (VARINT, integer(&text)?),
        Type::Sint32 => {
            let value = i64::from(integer::<i32>(&text)?);
            (VARINT, (value << 1 ^ value >> 63).cast_unsigned())
        }
        Type::Fixed64 => (FIXED_64, integer(&text)?),
        Type::Sfixed64 => (FIXED_64, integer::<i64>(&text)?.cast_unsigned()),
        Type::Double => (FIXED_64, text.parse::<f64>().ok()?.to_bits()),
    };
    put_tag(out, number, wire_type);
    match wire_type {
        VARINT => put_varint(out, bits),
        _ => out.extend_from_slice(&bits.to_le_bytes()),
    }
    Some(())
}

/// An integer, which may be written like `1.0` or `1.7e18`.
fn integer<T: TryFrom<i128>>(text: &str) -> Option<T> {
    let whole = || {
        Some(
            text.parse()
                .ok()
                .filter(|value: &f64| value.fract() == 0.0)? as i128,
        )
    };
    text.parse().ok().or_else(whole)?.try_into().ok()
}

fn position(names: &[&str], word: &str) -> Option<u64> {
    let mut names = names.iter();
    Some(names.position(|name| name.eq_ignore_ascii_case(word))? as u64)
}

/// The number of a severity such as `INFO` or `INFO2`.
fn severity(word: &str) -> Option<u64> {
    let (name, step) = word.split_at(word.trim_end_matches(['2', '3', '4']).len());
    match name {
        "UNSPECIFIED" => Some(0),
        _ => Some(4 * position(&SEVERITIES, name)? + u64::from(step.parse::<u8>().unwrap_or(1))),
    }
}

fn base64(text: &str) -> Option<Vec<u8>> {
    let url_safe = || BASE64.decode(text.replace('-', "+").replace('_', "/")).ok();
    BASE64.decode(text).ok().or_else(url_safe)
}

/// Decodes an id of `bytes` bytes from hexadecimal or base64. An empty string means no id.
fn id(text: &str, bytes: usize) -> Option<Vec<u8>> {
    if text.len() == 2 * bytes {
        let number = u128::from_str_radix(text, 16).ok()?;
        return Some(number.to_be_bytes().get(16 - bytes..)?.to_vec());
    }
    base64(text).filter(|id| id.is_empty() || id.len() == bytes)
}
