//! Helpers that split valid JSON text without building a tree, so that numbers keep their digits.

use std::borrow::Cow;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde_json::Deserializer;
use serde_json::value::RawValue;

/// The base64 encoding of bytes in JSON. Padding is optional when decoding.
pub(crate) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// An array's elements, or an object's names and values alternately. Empty for a scalar.
pub(crate) fn parts(container: &str) -> impl Iterator<Item = &str> {
    let mut rest = container.strip_prefix(['[', '{']).unwrap_or_default();
    std::iter::from_fn(move || {
        let text = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        if text.starts_with([']', '}']) {
            return None;
        }
        let mut values = Deserializer::from_str(text).into_iter::<&RawValue>();
        let part = values.next()?.ok()?.get();
        rest = text.get(part.len()..)?;
        Some(part)
    })
}

/// The members of an object. Any other value has none.
pub(crate) fn members(value: &str) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    let mut parts = parts(if value.starts_with('{') { value } else { "" });
    std::iter::from_fn(move || Some((content(parts.next()?), parts.next()?)))
}

/// The content of a string, or the text of any other value.
pub(crate) fn content(value: &str) -> Cow<'_, str> {
    let quoted = value.strip_prefix('"');
    match quoted.and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) if !inner.contains('\\') => Cow::Borrowed(inner),
        // A lone surrogate cannot be encoded in UTF-8, so such a string stays escaped.
        Some(inner) => serde_json::from_str(value).map_or(Cow::Borrowed(inner), Cow::Owned),
        None => Cow::Borrowed(value),
    }
}

/// The value without white space between its tokens.
pub(crate) fn compact(value: &str) -> String {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let kept = value.chars().filter(|next| {
        is_in_string ^= *next == '"' && !is_escaped;
        is_escaped = *next == '\\' && !is_escaped;
        is_in_string || !next.is_ascii_whitespace()
    });
    kept.collect()
}

/// Rewrites the value's strings with only the escapes that JSON requires. The rest is unchanged.
pub(crate) fn with_least_escapes(value: &str) -> String {
    let (mut rewritten, mut rest) = (String::with_capacity(value.len()), value);
    while let Some((before, text)) = rest.find('"').map(|at| rest.split_at(at))
        && let Some(Ok(string)) = Deserializer::from_str(text).into_iter::<&RawValue>().next()
    {
        let string = string.get();
        rewritten.push_str(before);
        match serde_json::from_str::<String>(string) {
            Ok(content) => rewritten.push_str(&serde_json::Value::String(content).to_string()),
            // Keep a string with a lone surrogate as it is: it cannot be encoded in UTF-8.
            Err(_) => rewritten.push_str(string),
        }
        rest = text.get(string.len()..).unwrap_or_default();
    }
    rewritten + rest
}

/// The byte offset at which `part`, a slice of `whole`, begins.
pub(crate) fn offset_of(part: &str, whole: &str) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}
