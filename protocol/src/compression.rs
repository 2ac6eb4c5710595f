//! The four codecs of record batches, each with a limit on what it may unpack.
//!
//! No claimed length is trusted: output grows as it is produced and stops at the limit, so a few
//! bytes cannot claim memory. Snappy comes in two shapes: xerial frames (Java, librdkafka), which
//! we write, and one raw block, which some clients send.
//!
//! ```text
//! xerial: 82 'SNAPPY' 00 │ version i32 1 │ compatible i32 1 │ blocks…
//! block:  length i32 │ raw snappy block
//! ```

use std::io::{self, Read, Write};

/// Codec of a batch's records, by its number in the batch's attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Compression {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

impl Compression {
    pub const ALL: [Compression; 5] = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    pub fn from_code(code: i16) -> Option<Compression> {
        Compression::ALL
            .into_iter()
            .find(|codec| codec.code() == code)
    }

    pub fn code(self) -> i16 {
        self as i16
    }

    /// The name in producer and topic configs (`compression.type`).
    pub fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        }
    }
}

/// Why bytes could not be packed or unpacked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    #[error("{} data unpacks to more than {limit} bytes", codec.name())]
    TooLarge { codec: Compression, limit: usize },
    #[error("{} data is malformed: {reason}", codec.name())]
    Malformed { codec: Compression, reason: String },
    #[error("{} failed to compress: {reason}", codec.name())]
    Compress { codec: Compression, reason: String },
}

const XERIAL_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;
/// The block size of xerial's `SnappyOutputStream`.
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;
/// A snappy copy element turns 3 bytes into 64 at most.
const SNAPPY_EXPANSION_MAX: usize = 22;
/// zstd's own limit for decoders; the highest level that Kafka allows (22) needs it.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// A buffer that grows by doubling takes up to four times its content. Larger output is measured
/// first, and then unpacked again into a buffer of its size.
const GROWN_BYTES_MAX: usize = 8 << 20;

/// Unpacks `input` to at most `bytes_max` bytes.
pub fn decompress(
    codec: Compression,
    input: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, CompressionError> {
    match codec {
        Compression::None if input.len() > bytes_max => Err(CompressionError::TooLarge {
            codec,
            limit: bytes_max,
        }),
        Compression::None => Ok(input.to_vec()),
        Compression::Gzip => {
            let open = || Ok(flate2::read::MultiGzDecoder::new(input));
            read_limited(codec, open, input.len(), bytes_max)
        }
        Compression::Snappy => decompress_snappy(input, bytes_max),
        Compression::Lz4 => {
            let open = || Ok(lz4_flex::frame::FrameDecoder::new(input));
            read_limited(codec, open, input.len(), bytes_max)
        }
        Compression::Zstd => {
            let open = || {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Ok(decoder)
            };
            read_limited(codec, open, input.len(), bytes_max)
        }
    }
}

/// Packs `input` in the form that Kafka's own clients read, at the codec's own level.
pub fn compress(codec: Compression, input: &[u8]) -> Result<Vec<u8>, CompressionError> {
    compress_at(codec, None, input)
}

/// Like [`compress`], at a level of gzip (1 to 9) or zstd (up to 22). The other codecs have none.
pub fn compress_at(
    codec: Compression,
    level: Option<i32>,
    input: &[u8],
) -> Result<Vec<u8>, CompressionError> {
    let failed = |reason: String| CompressionError::Compress { codec, reason };
    match codec {
        Compression::None => Ok(input.to_vec()),
        Compression::Gzip => {
            let level = level
                .and_then(|level| u32::try_from(level).ok())
                .map_or_else(flate2::Compression::default, flate2::Compression::new);
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
            encoder
                .write_all(input)
                .and_then(|()| encoder.finish())
                .map_err(|error| failed(error.to_string()))
        }
        Compression::Snappy => compress_snappy(input),
        Compression::Lz4 => {
            // Independent 64 KiB blocks without content checksum are what Kafka's own Java codec
            // writes.
            let frame = lz4_flex::frame::FrameInfo::new()
                .block_size(lz4_flex::frame::BlockSize::Max64KB)
                .block_mode(lz4_flex::frame::BlockMode::Independent);
            let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, Vec::new());
            encoder
                .write_all(input)
                .map_err(|error| failed(error.to_string()))?;
            encoder.finish().map_err(|error| failed(error.to_string()))
        }
        Compression::Zstd => {
            let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
            zstd::stream::encode_all(input, level).map_err(|error| failed(error.to_string()))
        }
    }
}

fn read_limited<D: Read>(
    codec: Compression,
    open: impl Fn() -> io::Result<D>,
    input_bytes: usize,
    bytes_max: usize,
) -> Result<Vec<u8>, CompressionError> {
    let malformed = |error: io::Error| CompressionError::Malformed {
        codec,
        reason: error.to_string(),
    };
    let mut decoder = open()
        .map_err(malformed)?
        .take((bytes_max as u64).saturating_add(1));
    let grown_max = GROWN_BYTES_MAX.max(input_bytes.saturating_mul(3));
    let mut out = Vec::with_capacity(input_bytes.saturating_mul(3).min(bytes_max));
    let mut beginning = decoder.by_ref().take(grown_max as u64);
    let mut length = beginning.read_to_end(&mut out).map_err(malformed)?;
    if length == grown_max {
        length += io::copy(&mut decoder, &mut io::sink()).map_err(malformed)? as usize;
    }
    if length > bytes_max {
        return Err(CompressionError::TooLarge {
            codec,
            limit: bytes_max,
        });
    }
    if length > out.len() {
        drop((out, decoder));
        out = vec![0; length];
        let read = open().and_then(|mut decoder| decoder.read_exact(&mut out));
        read.map_err(malformed)?;
    }
    Ok(out)
}

fn decompress_snappy(input: &[u8], bytes_max: usize) -> Result<Vec<u8>, CompressionError> {
    let mut out = Vec::new();
    if !input.starts_with(XERIAL_MAGIC) {
        append_snappy_block(&mut out, input, bytes_max)?;
        return Ok(out);
    }
    let Some(mut rest) = input.get(XERIAL_HEADER_BYTES..) else {
        return Err(malformed_snappy("xerial header is cut off"));
    };
    while !rest.is_empty() {
        let Some((length, after)) = rest.split_first_chunk::<4>() else {
            return Err(malformed_snappy("xerial block length is cut off"));
        };
        let length = u32::from_be_bytes(*length) as usize;
        let Some((block, after)) = after.split_at_checked(length) else {
            return Err(malformed_snappy("xerial block is cut off"));
        };
        append_snappy_block(&mut out, block, bytes_max)?;
        rest = after;
    }
    Ok(out)
}

fn append_snappy_block(
    out: &mut Vec<u8>,
    block: &[u8],
    bytes_max: usize,
) -> Result<(), CompressionError> {
    let claimed =
        snap::raw::decompress_len(block).map_err(|error| malformed_snappy(&error.to_string()))?;
    if claimed > block.len().saturating_mul(SNAPPY_EXPANSION_MAX) {
        return Err(malformed_snappy(
            "block claims more than its bytes can hold",
        ));
    }
    if claimed > bytes_max - out.len() {
        return Err(CompressionError::TooLarge {
            codec: Compression::Snappy,
            limit: bytes_max,
        });
    }
    let start = out.len();
    out.resize(start + claimed, 0);
    let written = snap::raw::Decoder::new()
        .decompress(block, &mut out[start..])
        .map_err(|error| malformed_snappy(&error.to_string()))?;
    out.truncate(start + written);
    Ok(())
}

fn compress_snappy(input: &[u8]) -> Result<Vec<u8>, CompressionError> {
    let mut out = Vec::with_capacity(XERIAL_HEADER_BYTES + input.len() / 2);
    out.extend_from_slice(XERIAL_MAGIC);
    out.extend_from_slice(&1i32.to_be_bytes());
    out.extend_from_slice(&1i32.to_be_bytes());
    let mut encoder = snap::raw::Encoder::new();
    for block in input.chunks(XERIAL_BLOCK_BYTES) {
        let packed = encoder
            .compress_vec(block)
            .map_err(|error| CompressionError::Compress {
                codec: Compression::Snappy,
                reason: error.to_string(),
            })?;
        out.extend_from_slice(&(packed.len() as u32).to_be_bytes());
        out.extend_from_slice(&packed);
    }
    Ok(out)
}

fn malformed_snappy(reason: &str) -> CompressionError {
    CompressionError::Malformed {
        codec: Compression::Snappy,
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn every_codec_gives_back_what_it_took() {
        let text: Vec<u8> = (0..200_000u32)
            .flat_map(|n| (n / 7).to_le_bytes())
            .collect();
        for codec in Compression::ALL {
            for input in [&[][..], b"x", &text] {
                let packed = compress(codec, input).unwrap();
                assert_eq!(
                    decompress(codec, &packed, input.len()).unwrap(),
                    input,
                    "{codec:?}"
                );
            }
        }
    }

    #[test]
    fn a_higher_level_packs_tighter_and_is_read_all_the_same() {
        let text: Vec<u8> = (0..60_000u32)
            .flat_map(|n| (n.wrapping_mul(n) % 977).to_string().into_bytes())
            .collect();
        for (codec, low, high) in [(Compression::Gzip, 1, 9), (Compression::Zstd, -5, 19)] {
            let loose = compress_at(codec, Some(low), &text).unwrap();
            let tight = compress_at(codec, Some(high), &text).unwrap();
            assert!(tight.len() < loose.len(), "{codec:?}");
            assert_eq!(decompress(codec, &tight, text.len()).unwrap(), text);
        }
    }

    #[test]
    fn output_past_the_limit_is_an_error() {
        let zeros = vec![0; 1 << 20];
        for codec in Compression::ALL {
            let packed = compress(codec, &zeros).unwrap();
            let result = decompress(codec, &packed, zeros.len() - 1);
            assert_eq!(
                result,
                Err(CompressionError::TooLarge {
                    codec,
                    limit: zeros.len() - 1
                })
            );
        }
    }

    #[test]
    fn a_raw_snappy_block_is_read_and_its_claim_is_not_trusted() {
        let raw = snap::raw::Encoder::new()
            .compress_vec(b"hello hello hello")
            .unwrap();
        assert_eq!(
            decompress(Compression::Snappy, &raw, 100).unwrap(),
            b"hello hello hello"
        );
        let claims_4_gib = [0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0];
        let result = decompress(Compression::Snappy, &claims_4_gib, usize::MAX);
        assert!(matches!(result, Err(CompressionError::Malformed { .. })));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn hostile_bytes_are_errors_or_bounded(codec in 0i16..5, mut input in proptest::collection::vec(any::<u8>(), 0..200), start in any::<bool>()) {
            let codec = Compression::from_code(codec).unwrap();
            if start {
                let mut good = compress(codec, b"some bytes to begin with").unwrap();
                good.truncate(12);
                good.append(&mut input);
                input = good;
            }
            if let Ok(out) = decompress(codec, &input, 4096) {
                prop_assert!(out.len() <= 4096);
            }
        }
    }
}
