//! The four compression codecs of record batches, each with a limit on the decompressed size.
//!
//! Lengths in the input are not trusted: the output grows as it is produced and stops at the limit,
//! so a false length cannot allocate more than 1 MiB. Snappy has two formats: xerial frames (Java,
//! librdkafka), which we write, and a single raw block, which some clients send.
//!
//! ```text
//! xerial: 82 'SNAPPY' 00 │ version i32 1 │ compatible i32 1 │ blocks…
//! block:  length i32 │ raw snappy block
//! ```

use std::io::{self, BufRead, Read, Write};

use zstd::zstd_safe::{self, CParameter};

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

/// A compression or decompression error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    #[error("{} data unpacks to more than {limit} bytes", codec.name())]
    TooLarge { codec: Compression, limit: usize },
    #[error("{} data is malformed: {reason}", codec.name())]
    Malformed { codec: Compression, reason: String },
    /// The decoder could not allocate memory. The data itself may be valid.
    #[error("{} data cannot be unpacked: out of memory", codec.name())]
    OutOfMemory { codec: Compression },
    #[error("{} failed to compress: {reason}", codec.name())]
    Compress { codec: Compression, reason: String },
}

const XERIAL_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;
/// The block size of xerial's `SnappyOutputStream`.
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;
/// Snappy's maximum expansion ratio: a 3-byte copy element yields at most 64 bytes.
const SNAPPY_EXPANSION_MAX: usize = 22;
/// zstd's default window limit for decoders. The highest level that Kafka allows (22) needs it.
const ZSTD_WINDOW_BYTES_MAX: u64 = 1 << 27;
/// The log2 of the largest zstd window for a streaming decoder, which allocates the window that a
/// frame declares. This is enough for levels up to 19.
const ZSTD_STREAM_WINDOW_LOG_MAX: u32 = 23;
/// Up to this size, zstd data is processed in one call, which avoids a stream's window and copies.
const ZSTD_SMALL_BYTES_MAX: usize = 1 << 20;
/// `ZSTD_error_dstSize_tooSmall`, as functions return it.
const ZSTD_BUFFER_TOO_SMALL: usize = 70usize.wrapping_neg();
/// `ZSTD_error_memory_allocation`.
const ZSTD_OUT_OF_MEMORY: usize = 64usize.wrapping_neg();
/// Above this level, `ZSTD_BOUNDS` limits an encoder's memory to 30 MiB instead of up to 700 MiB.
const ZSTD_UNBOUNDED_LEVEL_MAX: i32 = 9;
const ZSTD_BOUNDS: [CParameter; 3] = [
    CParameter::WindowLog(22),
    CParameter::HashLog(21),
    CParameter::ChainLog(22),
];

pub(crate) type Decoder<'a> = Box<dyn Read + Send + Sync + 'a>;

/// The size up to which the output buffer may grow by doubling, which takes up to four times its
/// content. Larger output is measured first, then decompressed again into an exact-size buffer.
const GROWN_BYTES_MAX: usize = 8 << 20;

/// Decompresses `input`. Fails if the output would exceed `bytes_max` bytes.
pub fn decompress(
    codec: Compression,
    input: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, CompressionError> {
    if codec == Compression::Zstd
        && let Some(out) = decompress_small_zstd(input, bytes_max)
    {
        return Ok(out);
    }
    match codec {
        Compression::None if input.len() > bytes_max => Err(CompressionError::TooLarge {
            codec,
            limit: bytes_max,
        }),
        Compression::None => Ok(input.to_vec()),
        Compression::Snappy => decompress_snappy(input, bytes_max),
        _ => match stream(codec, input)? {
            Some(decoder) => read_limited(codec, decoder, input, bytes_max),
            None => decompress_zstd_at_once(input, bytes_max),
        },
    }
}

/// Returns a streaming decoder, which uses up to 13 MiB, or `None` for input that is uncompressed,
/// Snappy, or zstd with a large window. `input.fill_buf()` must return all of the input.
pub(crate) fn stream<'a>(
    codec: Compression,
    mut input: impl BufRead + Send + Sync + 'a,
) -> Result<Option<Decoder<'a>>, CompressionError> {
    let failed = |error: io::Error| of_decoder(codec, &error);
    Ok(Some(match codec {
        Compression::None | Compression::Snappy => return Ok(None),
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        Compression::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(input)),
        Compression::Zstd => {
            let window_bytes = zstd_window_bytes(input.fill_buf().map_err(failed)?);
            if (1 + (1 << ZSTD_STREAM_WINDOW_LOG_MAX)..=ZSTD_WINDOW_BYTES_MAX)
                .contains(&window_bytes)
            {
                return Ok(None);
            }
            let mut decoder = zstd::Decoder::with_buffer(input).map_err(failed)?;
            let limited = decoder.window_log_max(ZSTD_STREAM_WINDOW_LOG_MAX);
            limited.map_err(failed)?;
            Box::new(decoder)
        }
    }))
}

/// The largest window size that a frame in `input` declares (RFC 8878, 3.1.1.1). Malformed frames
/// are left for the decoder to report.
fn zstd_window_bytes(mut input: &[u8]) -> u64 {
    const SINGLE_SEGMENT: u8 = 0x20;
    let mut largest = 0;
    while let Ok(length @ 1..) = zstd_safe::find_frame_compressed_size(input) {
        if let [0x28, 0xb5, 0x2f, 0xfd, descriptor, window, ..] = *input {
            let content_bytes = || zstd_safe::get_frame_content_size(input).ok().flatten();
            largest = largest.max(match descriptor & SINGLE_SEGMENT {
                0 => (128u64 << (window >> 3)) * u64::from(8 + (window & 7)),
                _ => content_bytes().unwrap_or(0),
            });
        }
        input = input.get(length..).unwrap_or_default();
    }
    largest
}

/// Decompresses small zstd input in one call. Returns `None` unless the input declares a small
/// content size that equals its window size, and decompresses to that size.
fn decompress_small_zstd(input: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let claimed = zstd_safe::get_frame_content_size(input).ok()??;
    let room = usize::try_from(claimed).ok()?;
    if room > bytes_max.min(ZSTD_SMALL_BYTES_MAX) || zstd_window_bytes(input) != claimed {
        return None;
    }
    let mut out = Vec::with_capacity(room);
    zstd_safe::decompress(&mut out, input).ok()?;
    Some(out)
}

/// Decompresses without a stream, so that the output buffer serves as the window. The output size
/// is unknown, so the buffer is doubled until it fits.
fn decompress_zstd_at_once(input: &[u8], bytes_max: usize) -> Result<Vec<u8>, CompressionError> {
    let (codec, limit) = (Compression::Zstd, bytes_max);
    let mut room = bytes_max.min(64 << 10);
    loop {
        let mut out = Vec::with_capacity(room);
        match zstd_safe::decompress(&mut out, input) {
            Ok(_) => return Ok(out),
            Err(ZSTD_BUFFER_TOO_SMALL) if room < limit => room = limit.min(2 * room),
            Err(ZSTD_BUFFER_TOO_SMALL) => return Err(CompressionError::TooLarge { codec, limit }),
            Err(ZSTD_OUT_OF_MEMORY) => return Err(CompressionError::OutOfMemory { codec }),
            Err(code) => return Err(malformed(codec, &zstd_safe::get_error_name(code))),
        }
    }
}

pub(crate) fn of_decoder(codec: Compression, error: &io::Error) -> CompressionError {
    // Compare the error text too, because zstd's stream decoder reports only the error's name.
    let lacks_memory = error.kind() == io::ErrorKind::OutOfMemory
        || error.to_string() == zstd_safe::get_error_name(ZSTD_OUT_OF_MEMORY);
    match lacks_memory {
        true => CompressionError::OutOfMemory { codec },
        false => malformed(codec, error),
    }
}

fn malformed(codec: Compression, reason: &dyn std::fmt::Display) -> CompressionError {
    let reason = reason.to_string();
    CompressionError::Malformed { codec, reason }
}

pub(crate) fn failed(codec: Compression, error: &io::Error) -> CompressionError {
    let reason = error.to_string();
    CompressionError::Compress { codec, reason }
}

/// Compresses `input` at the codec's default level, in the format that Kafka's clients read.
pub fn compress(codec: Compression, input: &[u8]) -> Result<Vec<u8>, CompressionError> {
    compress_at(codec, None, input)
}

/// Like [`compress`], at a level of gzip (1 to 9) or zstd (up to 22). The other codecs have none.
pub fn compress_at(
    codec: Compression,
    level: Option<i32>,
    input: &[u8],
) -> Result<Vec<u8>, CompressionError> {
    let encode = || {
        if codec == Compression::Zstd && input.len() <= ZSTD_SMALL_BYTES_MAX {
            return zstd::bulk::compress(input, level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL));
        }
        let mut encoder = Encoder::new(codec, level, Vec::new())?;
        encoder.write_all(input)?;
        encoder.finish()
    };
    encode().map_err(|error| failed(codec, &error))
}

/// Compresses a stream.
pub(crate) enum Encoder<W: Write> {
    None(W),
    Gzip(flate2::write::GzEncoder<W>),
    /// The output, the encoder, and the buffered input of the next block.
    Snappy(W, Box<snap::raw::Encoder>, Vec<u8>),
    Lz4(Box<lz4_flex::frame::FrameEncoder<W>>),
    Zstd(zstd::Encoder<'static, W>),
}

impl<W: Write> Encoder<W> {
    pub fn new(codec: Compression, level: Option<i32>, mut out: W) -> io::Result<Encoder<W>> {
        Ok(match codec {
            Compression::None => Encoder::None(out),
            Compression::Gzip => {
                let level = level
                    .and_then(|level| u32::try_from(level).ok())
                    .map_or_else(flate2::Compression::default, flate2::Compression::new);
                Encoder::Gzip(flate2::write::GzEncoder::new(out, level))
            }
            Compression::Snappy => {
                out.write_all(XERIAL_MAGIC)?;
                out.write_all(&[1i32.to_be_bytes(); 2].concat())?;
                Encoder::Snappy(out, Box::new(snap::raw::Encoder::new()), Vec::new())
            }
            Compression::Lz4 => {
                // Independent 64 KiB blocks without content checksum are what Kafka's own Java
                // codec writes.
                let frame = lz4_flex::frame::FrameInfo::new()
                    .block_size(lz4_flex::frame::BlockSize::Max64KB)
                    .block_mode(lz4_flex::frame::BlockMode::Independent);
                let encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, out);
                Encoder::Lz4(Box::new(encoder))
            }
            Compression::Zstd => {
                let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
                let mut encoder = zstd::Encoder::new(out, level)?;
                if level > ZSTD_UNBOUNDED_LEVEL_MAX {
                    for bound in ZSTD_BOUNDS {
                        encoder.set_parameter(bound)?;
                    }
                }
                Encoder::Zstd(encoder)
            }
        })
    }

    pub fn finish(self) -> io::Result<W> {
        match self {
            Encoder::None(out) => Ok(out),
            Encoder::Gzip(encoder) => encoder.finish(),
            Encoder::Snappy(mut out, mut encoder, block) => {
                if !block.is_empty() {
                    write_snappy_block(&mut out, &mut encoder, &block)?;
                }
                Ok(out)
            }
            Encoder::Lz4(encoder) => Ok(encoder.finish()?),
            Encoder::Zstd(encoder) => encoder.finish(),
        }
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, input: &[u8]) -> io::Result<usize> {
        match self {
            Encoder::None(out) => out.write(input),
            Encoder::Gzip(encoder) => encoder.write(input),
            Encoder::Snappy(out, encoder, block) => {
                let taken = input.len().min(XERIAL_BLOCK_BYTES - block.len());
                block.extend_from_slice(&input[..taken]);
                if block.len() == XERIAL_BLOCK_BYTES {
                    write_snappy_block(out, encoder, block)?;
                    block.clear();
                }
                Ok(taken)
            }
            Encoder::Lz4(encoder) => encoder.write(input),
            Encoder::Zstd(encoder) => encoder.write(input),
        }
    }

    /// Does nothing: only [`Encoder::finish`] writes out an incomplete block.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn read_limited(
    codec: Compression,
    decoder: Decoder<'_>,
    input: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, CompressionError> {
    let failed = |error: io::Error| of_decoder(codec, &error);
    let input_bytes = input.len();
    let mut decoder = decoder.take((bytes_max as u64).saturating_add(1));
    let grown_max = GROWN_BYTES_MAX.max(input_bytes.saturating_mul(3));
    let mut out = Vec::with_capacity(input_bytes.saturating_mul(3).min(bytes_max));
    let mut beginning = decoder.by_ref().take(grown_max as u64);
    let mut length = beginning.read_to_end(&mut out).map_err(failed)?;
    if length == grown_max {
        length += io::copy(&mut decoder, &mut io::sink()).map_err(failed)? as usize;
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
        if let Some(mut decoder) = stream(codec, input)? {
            decoder.read_exact(&mut out).map_err(failed)?;
        }
    }
    Ok(out)
}

fn decompress_snappy(input: &[u8], bytes_max: usize) -> Result<Vec<u8>, CompressionError> {
    let mut length = 0usize;
    for_snappy_blocks(input, |block| {
        let claimed = snap::raw::decompress_len(block);
        let claimed = claimed.map_err(|error| malformed_snappy(&error.to_string()))?;
        if claimed > block.len().saturating_mul(SNAPPY_EXPANSION_MAX) {
            return Err(malformed_snappy(
                "block claims more than its bytes can hold",
            ));
        }
        length += claimed;
        Ok(())
    })?;
    if length > bytes_max {
        return Err(CompressionError::TooLarge {
            codec: Compression::Snappy,
            limit: bytes_max,
        });
    }
    let (mut out, mut written) = (vec![0; length], 0);
    for_snappy_blocks(input, |block| {
        written += snap::raw::Decoder::new()
            .decompress(block, &mut out[written..])
            .map_err(|error| malformed_snappy(&error.to_string()))?;
        Ok(())
    })?;
    out.truncate(written);
    Ok(out)
}

fn for_snappy_blocks(
    input: &[u8],
    mut take: impl FnMut(&[u8]) -> Result<(), CompressionError>,
) -> Result<(), CompressionError> {
    if !input.starts_with(XERIAL_MAGIC) {
        return take(input);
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
        take(block)?;
        rest = after;
    }
    Ok(())
}

fn write_snappy_block(
    out: &mut impl Write,
    encoder: &mut snap::raw::Encoder,
    block: &[u8],
) -> io::Result<()> {
    let packed = encoder.compress_vec(block)?;
    out.write_all(&(packed.len() as u32).to_be_bytes())?;
    out.write_all(&packed)
}

fn malformed_snappy(reason: &str) -> CompressionError {
    malformed(Compression::Snappy, &reason)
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
    fn the_size_that_a_zstd_frame_states_is_not_trusted() {
        let frame = compress(Compression::Zstd, b"hello").unwrap();
        assert_eq!(decompress_small_zstd(&frame, 5).unwrap(), b"hello");
        let read = |input: &[u8], bytes_max| decompress(Compression::Zstd, input, bytes_max);
        assert_eq!(read(&frame.repeat(2), 10).unwrap(), b"hellohello");
        let result = read(&frame.repeat(2), 9);
        assert!(matches!(result, Err(CompressionError::TooLarge { .. })));
        // The size follows the magic number and the descriptor.
        for size in [4, 6] {
            let wrong = [&frame[..5], &[size], &frame[6..]].concat();
            let result = read(&wrong, 100);
            assert!(matches!(result, Err(CompressionError::Malformed { .. })));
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

    #[test]
    fn a_failed_allocation_does_not_make_data_malformed() {
        let codec = Compression::Zstd;
        let of_zstd = io::Error::other("Allocation error : not enough memory");
        for error in [of_zstd, io::ErrorKind::OutOfMemory.into()] {
            assert_eq!(
                of_decoder(codec, &error),
                CompressionError::OutOfMemory { codec }
            );
        }
    }

    proptest! {
        #![proptest_config(test_scale::cases(64))]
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
