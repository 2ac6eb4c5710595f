//! Hashes, and conversions between texts, bytes and digits.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use md5::Md5;
use sha1::Sha1;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use super::prelude::*;

/// Decodes as leniently as Java: the padding is optional.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

const CHARSETS: &[&str] = &[
    "UTF-8",
    "US-ASCII",
    "ISO-8859-1",
    "UTF-16",
    "UTF-16BE",
    "UTF-16LE",
];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("md5(x)", &[AsText], Returns::Text, hash::<Md5>)
        .doc("The MD5 hash")
        .example("left(md5('a'), 8)", r#""0cc175b9""#),
    Function::new("sha1(x)", &[AsText], Returns::Text, hash::<Sha1>)
        .doc("The SHA-1 hash")
        .example("left(sha1('a'), 8)", r#""86f7e437""#),
    Function::new("sha224(x)", &[AsText], Returns::Text, hash::<Sha224>)
        .doc("The SHA-224 hash")
        .example("left(sha224('a'), 8)", r#""abd37534""#),
    HASH,
    Function::new("sha384(x)", &[AsText], Returns::Text, hash::<Sha384>)
        .doc("The SHA-384 hash")
        .example("left(sha384('a'), 8)", r#""54a59b9f""#),
    Function::new("sha512(x)", &[AsText], Returns::Text, hash::<Sha512>)
        .doc("The SHA-512 hash")
        .example("left(sha512('a'), 8)", r#""1f40fc92""#),
    Function::new(
        "sha2(x, bits)",
        &[AsText, Choice(&["224", "256", "384", "512"])],
        Returns::Text,
        |call| match call.constant(0, Constant::choice)? {
            "224" => hash::<Sha224>(call),
            "256" => hash::<Sha256>(call),
            "384" => hash::<Sha384>(call),
            _ => hash::<Sha512>(call),
        },
    )
    .doc("The SHA-2 hash with 224, 256, 384 or 512 bits")
    .example("left(sha2('a', 256), 8)", r#""ca978112""#),
    Function::new("to_base64(s)", &[Text], Returns::Text, |call| {
        let bytes = call.bytes(0)?;
        call.check_growth(bytes.len().div_ceil(3).saturating_mul(4))?;
        Ok(string(BASE64.encode(bytes)))
    })
    .doc("A string or bytes in Base64")
    .example("to_base64('hello')", r#""aGVsbG8=""#),
    Function::new(
        "from_base64(s)",
        &[Text],
        Returns::Text,
        |call| match BASE64.decode(call.text(0)?) {
            Ok(bytes) => call.join([String::from_utf8_lossy(&bytes)], ""),
            Err(_) => Err(call.error("the string is not Base64")),
        },
    )
    .doc("The UTF-8 string that `s` encodes in Base64; an error if `s` is malformed")
    .example("from_base64('aGVsbG8=')", r#""hello""#),
    Function::new("hex(x)", &[LongOrText], Returns::Text, |call| {
        if call.value(0).is_number() {
            return Ok(string(format!("{:X}", call.whole(0)?)));
        }
        let bytes = call.bytes(0)?;
        call.check_growth(bytes.len().saturating_mul(2))?;
        Ok(string(hexadecimal(bytes).to_ascii_uppercase()))
    })
    .doc("A whole number, or the bytes of a string, in hexadecimal")
    .example("hex(255)", r#""FF""#),
    Function::new("unhex(s)", &[Text], Returns::Bytes, |call| {
        Ok(unhex(call.text(0)?).map_or(Value::Null, bytes))
    })
    .doc("The bytes that hexadecimal digits stand for; NULL if `s` has another character")
    .example("decode(unhex('6869'), 'UTF-8')", r#""hi""#),
    Function::new("bin(n)", &[Long], Returns::Text, |call| {
        Ok(string(format!("{:b}", call.whole(0)?)))
    })
    .doc("A whole number in binary")
    .example("bin(12)", r#""1100""#),
    Function::new("ascii(s)", &[Text], Returns::Integer, |call| {
        let first = call.text(0)?.chars().next();
        Ok(Value::Int(first.map_or(0, u32::from).into()))
    })
    .doc("The code point of the first character, or 0 for an empty string")
    .example("ascii('abc')", "97"),
    Function::new("chr(n)", &[Long], Returns::Text, |call| {
        let code = u64::try_from(call.whole(0)?).ok();
        Ok(string(String::from_iter(
            code.map(|code| char::from(code as u8)),
        )))
    })
    .doc("The character with the code point `n` modulo 256; empty if `n` is negative")
    .example("chr(97)", r#""a""#),
    Function::new(
        "encode(s, 'charset')",
        &[Text, Choice(CHARSETS)],
        Returns::Bytes,
        encode,
    )
    .doc(
        "The bytes of `s` in `UTF-8`, `US-ASCII`, `ISO-8859-1`, `UTF-16`, `UTF-16BE` or `UTF-16LE`",
    )
    .example("encode('é', 'ISO-8859-1')", r#""6Q==""#),
    Function::new(
        "decode(bytes, 'charset')",
        &[Bytes, Choice(CHARSETS)],
        Returns::Text,
        decode,
    )
    .doc("The string that the bytes encode in one of these character sets")
    .example("decode(unhex('E9'), 'ISO-8859-1')", r#""é""#),
];

pub(crate) const HASH: Function =
    Function::new("hash(x)", &[AsText], Returns::Text, hash::<Sha256>)
        .aliases(&["sha256"])
        .flink(Flink::Named("SHA256"))
        .doc("The SHA-256 hash")
        .example("left(hash('a'), 8)", r#""ca978112""#);

fn hash<'r, D: Digest>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    Ok(string(hexadecimal(&D::digest(&*call.value(0).to_text()))))
}

fn hexadecimal(bytes: &[u8]) -> String {
    let halves = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    halves
        .filter_map(|half| char::from_digit(half.into(), 16))
        .collect()
}

/// Decodes hex digits. As in Flink, the first of an odd number of digits becomes a zero byte.
fn unhex(digits: &str) -> Option<Vec<u8>> {
    let half = |digit: &u8| char::from(*digit).to_digit(16);
    let byte = |pair: &[u8]| match pair {
        [high, low] => u8::try_from(half(high)? << 4 | half(low)?).ok(),
        odd => half(odd.first()?).map(|_| 0),
    };
    digits.as_bytes().rchunks(2).rev().map(byte).collect()
}

fn bytes(bytes: Vec<u8>) -> Value<'static> {
    Value::Bytes(bytes.into())
}

/// Encodes a string in a character set. As in Java, an unmappable character becomes `?`, and
/// `UTF-16` has a byte order mark.
fn encode<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let text = call.text(0)?;
    let up_to = |last: char| {
        let letters = text.chars();
        letters.map(move |letter| if letter <= last { letter as u8 } else { b'?' })
    };
    let units = text.encode_utf16();
    let encoded: Vec<u8> = match call.constant(0, Constant::choice)? {
        "UTF-8" => text.into(),
        "US-ASCII" => up_to('\x7f').collect(),
        "ISO-8859-1" => up_to('\u{ff}').collect(),
        "UTF-16LE" => units.flat_map(u16::to_le_bytes).collect(),
        charset => {
            let mark = (charset == "UTF-16" && !text.is_empty()).then_some(0xfeff);
            mark.into_iter()
                .chain(units)
                .flat_map(u16::to_be_bytes)
                .collect()
        }
    };
    call.check_growth(encoded.len())?;
    Ok(bytes(encoded))
}

/// Decodes bytes in a character set. Malformed input becomes U+FFFD.
fn decode<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let ascii = |byte: &u8| match byte.is_ascii() {
        true => char::from(*byte),
        false => char::REPLACEMENT_CHARACTER,
    };
    let text = match (call.constant(0, Constant::choice)?, call.bytes(0)?) {
        ("UTF-8", bytes) => String::from_utf8_lossy(bytes).into_owned(),
        ("US-ASCII", bytes) => bytes.iter().map(ascii).collect(),
        ("ISO-8859-1", bytes) => bytes.iter().copied().map(char::from).collect(),
        ("UTF-16LE", bytes) | ("UTF-16", [0xff, 0xfe, bytes @ ..]) => {
            from_utf16(bytes, u16::from_le_bytes)
        }
        ("UTF-16", [0xfe, 0xff, bytes @ ..]) | (_, bytes) => from_utf16(bytes, u16::from_be_bytes),
    };
    call.check_growth(text.len())?;
    Ok(string(text))
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let (pairs, odd) = bytes.as_chunks();
    let letters = char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok);
    let letters = letters.chain(odd.iter().map(|_| None));
    letters
        .map(|letter| letter.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}
