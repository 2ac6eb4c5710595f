//! Converts the body of an HTTP request to record batches. No sockets, clocks or metadata.
//!
//! A body is converted completely before anything is appended, so an invalid one writes nothing.
//! Only OTLP and Prometheus' remote write can accept a part of a request, with
//! [`decode_partially`] and [`decode_remote_write`].
//!
//! No format is parsed into a tree. A conversion needs memory only for the decompressed body and
//! the batches, and both are limited.

pub mod prometheus;

mod json_lines;
pub mod otlp;
mod rest_proxy;
pub mod split;

mod batches;
pub mod csv;
mod json;
mod one_line;
pub mod text;

mod error;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::RangeInclusive;

use serde_json::value::RawValue;
use streamgauge_protocol::batch::Header;
use streamgauge_protocol::compression::{Compression, CompressionError, decompress};
use streamgauge_protocol::memory::Shortage;

use batches::{Batcher, Record};

pub use batches::{Batch, Batches, Destination};
pub use error::Error;
pub use rest_proxy::Embedded;

/// The size limit of a request's batches, as a multiple of the limit of its decompressed body.
pub const EXPANSION_MAX: usize = 2;

/// The format of a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Format {
    /// JSON values, usually one per line.
    JsonLines {
        /// The path of the field that becomes the record key, such as `customer.id`.
        key: Option<String>,
        /// True if the `Content-Type` is JSON lines. The body is then not checked for being a REST
        /// Proxy request, and an array in it is one record.
        is_declared: bool,
    },
    /// Lines that are stored unchanged, unless the whole body is one JSON object or array. Quoted
    /// values of CSV and of line protocol may span lines.
    Text,
    RestProxy(Embedded),
    Otlp(otlp::Signal, otlp::Encoding),
}

/// Converts a body. Without a `codec`, gzip and zstd are recognised by their magic numbers.
/// One record that cannot be stored fails the whole body.
pub fn decode(
    body: &[u8],
    codec: Option<Compression>,
    format: &Format,
    destination: &Destination,
    decompressed_bytes_max: usize,
) -> Result<Batches, Error> {
    match decode_partially(body, codec, format, destination, decompressed_bytes_max)? {
        (batches, None) => Ok(batches),
        (_, Some(rejected)) => Err(rejected.cause),
    }
}

/// Like [`decode`], but leaves out the items of an OTLP request that cannot be stored, and reports
/// them.
pub fn decode_partially(
    body: &[u8],
    codec: Option<Compression>,
    format: &Format,
    destination: &Destination,
    decompressed_bytes_max: usize,
) -> Result<(Batches, Option<otlp::Rejected>), Error> {
    decode_with_headers(
        body,
        codec,
        format,
        destination,
        decompressed_bytes_max,
        &[],
    )
}

/// Like [`decode_partially`], and gives each record these headers.
pub fn decode_with_headers(
    body: &[u8],
    codec: Option<Compression>,
    format: &Format,
    destination: &Destination,
    decompressed_bytes_max: usize,
    headers: &[Header<'_>],
) -> Result<(Batches, Option<otlp::Rejected>), Error> {
    let decoded = decode_request(
        body,
        codec,
        format,
        destination,
        decompressed_bytes_max,
        headers,
    )?;
    Ok((decoded.batches, decoded.rejected))
}

pub struct Decoded {
    pub batches: Batches,
    pub rejected: Option<otlp::Rejected>,
    /// True if every record has its own timestamp, so that an identical body must be a duplicate.
    pub has_times: bool,
}

/// Like [`decode_with_headers`], but also reports whether all records have their own times.
pub fn decode_request(
    body: &[u8],
    codec: Option<Compression>,
    format: &Format,
    destination: &Destination,
    decompressed_bytes_max: usize,
    headers: &[Header<'_>],
) -> Result<Decoded, Error> {
    let body = decompressed(body, codec, decompressed_bytes_max)?;
    if let Some(archive) = detect_archive(&body) {
        return Err(Error::Invalid(format!("the body {archive}")));
    }
    let mut batcher = Batcher::new(destination, headers, decompressed_bytes_max * EXPANSION_MAX);
    let (mut rejected, mut has_times) = (None, false);
    match format {
        Format::JsonLines { key, is_declared } => {
            let body = text::decode(body, decompressed_bytes_max)?;
            let body = text::utf8(&body)?;
            if !is_declared && rest_proxy::resembles(body) {
                return Err(Error::UndeclaredRestProxy);
            }
            json_lines::read(body, key.as_deref(), !is_declared, &mut batcher)?;
        }
        Format::Text => read_text(&text::decode(body, decompressed_bytes_max)?, &mut batcher)?,
        Format::RestProxy(embedded) => {
            let body = text::decode(body, decompressed_bytes_max)?;
            rest_proxy::read(text::utf8(&body)?, *embedded, &mut batcher)?;
        }
        Format::Otlp(signal, otlp::Encoding::Protobuf) => {
            has_times = otlp::read(&body, *signal, &mut batcher, &mut rejected)?;
        }
        Format::Otlp(signal, otlp::Encoding::Json) => {
            let json = text::decode(body, decompressed_bytes_max)?;
            let message;
            (message, rejected) =
                otlp::from_json(text::utf8(&json)?, *signal, decompressed_bytes_max)?;
            drop(json);
            has_times = otlp::read(&message, *signal, &mut batcher, &mut rejected)?;
        }
    }
    Ok(Decoded {
        batches: batcher.finish()?,
        rejected,
        has_times,
    })
}

/// Converts a request of Prometheus' remote write, which is one Snappy block. Leaves out the
/// samples that cannot be stored, and reports them.
pub fn decode_remote_write(
    body: &[u8],
    version: prometheus::Version,
    destination: &Destination,
    decompressed_bytes_max: usize,
) -> Result<(Batches, prometheus::Accepted, Option<otlp::Rejected>), Error> {
    if body.starts_with(b"\xff\x06\0\0sNaPpY") {
        let reason = "the body is in Snappy's framed format; send the block format";
        return Err(Error::Invalid(reason.to_owned()));
    }
    let request = decompressed(body, Some(Compression::Snappy), decompressed_bytes_max)?;
    let mut batcher = Batcher::new(destination, &[], decompressed_bytes_max * EXPANSION_MAX);
    let (accepted, rejected) = prometheus::read(&request, version, &mut batcher)?;
    Ok((batcher.finish()?, accepted, rejected))
}

/// Detects gzip or zstd by its magic number, with which no text or OTLP message can begin.
pub fn detect_codec(bytes: &[u8]) -> Option<Compression> {
    match bytes {
        [0x1f, 0x8b, 0x08, ..] => Some(Compression::Gzip),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Compression::Zstd),
        _ => None,
    }
}

/// Detects an unsupported archive or container. Returns an error message without its subject, such
/// as "is in the zip format…".
pub fn detect_archive(bytes: &[u8]) -> Option<String> {
    if let Some(container) = detect_container(bytes) {
        return Some(format!(
            "is in the {container:?} format, which has no lines; load it with streamgauge import"
        ));
    }
    let name = match bytes {
        [b'P', b'K', 3, 4, ..] => "zip",
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', ..] => "bzip2",
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => "xz",
        _ if matches!(bytes.get(257..264), Some(b"ustar\x000" | b"ustar  ")) => "tar",
        _ => return None,
    };
    Some(format!(
        "is in the {name} format; unpack it first, since only gzip and zstd are read"
    ))
}

/// A file format with typed rows, which must not be split into lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Container {
    Parquet,
    Avro,
}

/// Detects Parquet or Avro by its magic number.
pub fn detect_container(bytes: &[u8]) -> Option<Container> {
    match bytes {
        [b'P', b'A', b'R', b'1', 0x15, ..] => Some(Container::Parquet),
        [b'O', b'b', b'j', 1, ..] => Some(Container::Avro),
        _ => None,
    }
}

fn decompressed(
    body: &[u8],
    codec: Option<Compression>,
    bytes_max: usize,
) -> Result<Cow<'_, [u8]>, Error> {
    match codec.or_else(|| detect_codec(body)) {
        None if body.len() > bytes_max => Err(Error::Decompressed { bytes_max }),
        None => Ok(Cow::Borrowed(body)),
        Some(codec) => match decompress(codec, body, bytes_max) {
            Ok(bytes) => Ok(Cow::Owned(bytes)),
            Err(CompressionError::TooLarge { .. }) => Err(Error::Decompressed { bytes_max }),
            Err(CompressionError::OutOfMemory { .. }) => {
                Err(Error::Memory(Shortage::Exhausted { bytes: bytes_max }))
            }
            Err(error) => Err(Error::Invalid(format!("the body's {error}"))),
        },
    }
}

/// Adds a record for each line that is not empty.
fn read_text(body: &[u8], batcher: &mut Batcher<'_>) -> Result<(), Error> {
    // Accept JSON too: JavaScript's `fetch` sends the result of `JSON.stringify` as plain text.
    if body
        .trim_ascii_start()
        .first()
        .is_some_and(|first| b"{[".contains(first))
        && let Ok(json) = serde_json::from_slice::<&RawValue>(body)
    {
        return json_lines::read(json.get(), None, true, batcher);
    }
    let end = if body.contains(&b'\n') { b'\n' } else { b'\r' };
    let (mut joiner, mut outcome) = (split::Quoted::default(), Ok(()));
    let mut emit = |record: &[u8], lines: RangeInclusive<u64>| {
        if outcome.is_ok() && !record.is_empty() {
            let pushed = batcher.push(&Record::of(record));
            outcome = pushed.map_err(|error| error.at(format_args!("line {}", lines.start())));
        }
    };
    for (line, number) in body.split(|byte| *byte == end).zip(1..) {
        joiner.push(line.strip_suffix(b"\r").unwrap_or(line), number, &mut emit);
    }
    joiner.release(&mut emit);
    outcome?;
    match batcher.is_empty() {
        true => Err(Error::Empty),
        false => Ok(()),
    }
}
