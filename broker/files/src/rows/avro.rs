//! Reads Avro object container files. It uses the same decoder as jobs, so a file yields the same
//! fields as a topic.
//!
//! ```text
//! "Obj" 1 | map of metadata | sync marker | { count | size | values | sync marker }…
//! ```

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

use streamgauge_formats::decode::split_avro;
use streamgauge_formats::schema::avro::Schema;
use streamgauge_protocol::compression::{Compression, decompress};
use streamgauge_protocol::varint;

use super::json::Objects;
use crate::error::{Error, Place, quoted};
use crate::limits::Limits;

const BLOCK_BYTES_MAX: u64 = 256 << 20;
const SYNC_BYTES: u64 = 16;

pub(super) fn read(mut file: impl BufRead, objects: &mut Objects<'_, '_>) -> Result<(), Error> {
    let damaged = |rows: u64, cause: &dyn std::fmt::Display| {
        Error::Invalid(format!("cannot be read as Avro after row {rows}: {cause}"))
    };
    let header = Header::read(&mut file).map_err(|error| damaged(0, &error))?;
    let mut rows = 0;
    while !file.fill_buf()?.is_empty() {
        let (count, block) = header
            .block(&mut file)
            .map_err(|error| damaged(rows, &error))?;
        let mut rest = &block[..];
        for _ in 0..count {
            let value = split_avro(&header.schema, rest, Limits::OF_FILE.row_bytes);
            let json;
            (json, rest) =
                value.ok_or_else(|| damaged(rows, &"a value does not fit the schema"))?;
            rows += 1;
            objects.add(Place::Row(rows), &json)?;
        }
        if !rest.is_empty() {
            return Err(damaged(rows, &"a block has more values than it declares"));
        }
    }
    Ok(())
}

struct Header {
    schema: Schema,
    codec: String,
    sync: Vec<u8>,
}

impl Header {
    fn read(file: &mut impl Read) -> io::Result<Header> {
        if exactly(file, 4)? != b"Obj\x01" {
            return Err(io::Error::other("it is not an object container file"));
        }
        let mut metadata = BTreeMap::new();
        while let count @ (..=-1 | 1..) = long(file)? {
            // A negative count is followed by the entries' size in bytes, which is not needed.
            if count < 0 {
                long(file)?;
            }
            for _ in 0..count.unsigned_abs() {
                metadata.insert(bytes(file)?, bytes(file)?);
            }
        }
        let text = |key: &str| {
            metadata
                .get(key.as_bytes())
                .map(|it| String::from_utf8_lossy(it))
        };
        let schema = Schema::parse(&text("avro.schema").unwrap_or_default(), &[]);
        Ok(Header {
            schema: schema.map_err(io::Error::other)?,
            codec: text("avro.codec").map_or("null".to_owned(), String::from),
            sync: exactly(file, SYNC_BYTES)?,
        })
    }

    /// Reads the next block, and returns its value count and decompressed bytes.
    fn block(&self, file: &mut impl Read) -> io::Result<(u64, Vec<u8>)> {
        let (count, block) = (long(file)?.unsigned_abs(), bytes(file)?);
        if exactly(file, SYNC_BYTES)? != self.sync || count > BLOCK_BYTES_MAX {
            return Err(io::Error::other("a block is damaged"));
        }
        let unpack = |codec, bytes| {
            decompress(codec, bytes, BLOCK_BYTES_MAX as usize).map_err(io::Error::other)
        };
        let mut values = Vec::new();
        match &*self.codec {
            "null" => values = block,
            "zstandard" => values = unpack(Compression::Zstd, &block)?,
            "deflate" => {
                let decoder = flate2::read::DeflateDecoder::new(&block[..]);
                decoder.take(BLOCK_BYTES_MAX).read_to_end(&mut values)?;
            }
            "snappy" => {
                let (packed, crc) = block
                    .split_last_chunk()
                    .ok_or(io::ErrorKind::UnexpectedEof)?;
                values = unpack(Compression::Snappy, packed)?;
                if crc32fast::hash(&values) != u32::from_be_bytes(*crc) {
                    return Err(io::Error::other("a block has a wrong checksum"));
                }
            }
            other => {
                let codec = quoted(other);
                return Err(io::Error::other(format!(
                    "its codec {codec} is not deflate, snappy or zstandard"
                )));
            }
        }
        Ok((count, values))
    }
}

fn long(file: &mut impl Read) -> io::Result<i64> {
    let number = varint::read(|| exactly(file, 1).map(|it| it[0]))?;
    (number.map(varint::unzigzag)).ok_or_else(|| io::Error::other("a length is damaged"))
}

fn bytes(file: &mut impl Read) -> io::Result<Vec<u8>> {
    match u64::try_from(long(file)?) {
        Ok(length @ ..=BLOCK_BYTES_MAX) => exactly(file, length),
        _ => Err(io::Error::other(
            "a block is damaged, or has more than 256 MiB",
        )),
    }
}

fn exactly(file: &mut impl Read, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match file.take(length).read_to_end(&mut bytes)? as u64 == length {
        true => Ok(bytes),
        false => Err(io::Error::other("the file is cut off")),
    }
}
