//! Reads a file repeatedly as bytes or lines, decompressed and converted to UTF-8.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use encoding_rs::{Encoding, UTF_8};
use serde::{Deserialize, Serialize};
use streamgauge_ingest::{detect_codec, detect_container, text};
use streamgauge_protocol::compression::Compression;

use crate::error::Error;
use crate::limits::{Limits, not_uploadable};

const BUFFER_BYTES: usize = 128 << 10;
const HEAD_BYTES: u64 = 64 << 10;

/// A progress callback, called with the byte position of the current pass and the file's size.
pub type Progress = Box<dyn Fn(u64, u64) + Send + Sync>;

/// A file, read only up to its size when it was opened, so that every pass over a growing log reads
/// the same data.
pub struct Input {
    content: Content,
    pub(crate) limits: Limits,
    pub(crate) size: u64,
    /// The file's name, without its directory.
    pub(crate) name: String,
    pub(crate) modified_ms: i64,
    progress: Progress,
}

enum Content {
    File(File),
    Upload(Bytes),
}

impl Input {
    /// Wraps a file that was uploaded to a broker. Its validation must finish within `time_max`.
    pub fn of_upload(name: &str, bytes: Bytes, time_max: Duration) -> Result<Input, Error> {
        // Reject these formats, because the file controls how much memory their decoders allocate.
        if detect_codec(&bytes).is_some() || detect_container(&bytes).is_some() {
            return Err(not_uploadable("is compressed, Parquet or Avro"));
        }
        Ok(Input {
            size: bytes.len() as u64,
            content: Content::Upload(bytes),
            limits: Limits::of_upload(time_max),
            name: name.to_owned(),
            modified_ms: epoch_ms(SystemTime::now()),
            progress: Box::new(|_, _| ()),
        })
    }

    /// Opens a file, or stdin if `path` is `-`. A pipe is first copied to a temporary file.
    pub fn open(path: &Path, progress: Progress) -> io::Result<Input> {
        let file = match path.as_os_str() == "-" {
            true => spooled(io::stdin().lock())?,
            false if path.is_dir() => {
                return Err(io::Error::other(
                    "is a directory; help: name the files in it",
                ));
            }
            false if path.is_file() => File::open(path)?,
            false => spooled(File::open(path)?)?,
        };
        let metadata = file.metadata()?;
        let name = path.file_name().unwrap_or_default();
        Ok(Input {
            content: Content::File(file),
            limits: Limits::OF_FILE,
            size: metadata.len(),
            name: name.to_string_lossy().into_owned(),
            modified_ms: epoch_ms(metadata.modified()?),
            progress,
        })
    }

    pub(crate) fn raw(&self) -> impl BufRead + '_ {
        BufReader::with_capacity(BUFFER_BYTES, Pass { input: self, at: 0 })
    }

    pub(crate) fn bytes(&self) -> io::Result<Box<dyn BufRead + '_>> {
        let mut raw = self.raw();
        Ok(match detect_codec(raw.fill_buf()?) {
            Some(Compression::Gzip) => buffered(flate2::bufread::MultiGzDecoder::new(raw)),
            Some(_) => buffered(zstd::Decoder::with_buffer(raw)?),
            None => Box::new(raw),
        })
    }

    /// Returns a file with the decompressed content, for random access.
    pub(crate) fn seekable(&self) -> io::Result<File> {
        match (&self.content, detect_codec(self.raw().fill_buf()?)) {
            (Content::Upload(_), _) => Err(io::Error::other("an upload must be text")),
            (_, Some(_)) => spooled(self.bytes()?),
            (Content::File(file), None) => file.try_clone(),
        }
    }

    pub(crate) fn report_share(&self, done: u64, total: u64) {
        let share = done as f64 / total.max(1) as f64;
        (self.progress)((self.size as f64 * share) as u64, self.size);
    }

    /// Opens the content as UTF-8. Invalid UTF-8 passes through, so that errors can name its line.
    pub(crate) fn text(&self, encoding: &'static Encoding) -> io::Result<Box<dyn BufRead + '_>> {
        Ok(buffered(text::reader(self.bytes()?, encoding)))
    }

    pub(crate) fn lines(&self, encoding: &'static Encoding) -> io::Result<Lines<'_>> {
        let head = head(self.text(encoding)?)?;
        // Pick the more frequent terminator: a file with CR line ends may have LF within cells.
        let count = |end: u8| memchr::memchr_iter(end, &head).count();
        let pairs = memchr::memmem::find_iter(&head, b"\r\n").count();
        let ends_with_return = pairs == 0 && count(b'\r') > count(b'\n');
        Ok(Lines {
            text: self.text(encoding)?,
            end: if ends_with_return { b'\r' } else { b'\n' },
            line: Vec::new(),
            number: 0,
            limits: self.limits,
            is_converted: encoding != UTF_8,
        })
    }
}

/// The size and the CRC-32 of some bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(pub u64, pub u32);

impl Fingerprint {
    /// The fingerprints of the input's prefixes of these ascending `sizes`, then of the whole
    /// input.
    pub(crate) fn all(mut input: impl BufRead, sizes: &[u64]) -> io::Result<Vec<Fingerprint>> {
        let (mut crc, mut size, mut all) = (crc32fast::Hasher::new(), 0, Vec::new());
        for end in sizes.iter().copied().chain([u64::MAX]) {
            let mut part = input.by_ref().take(end.saturating_sub(size));
            while let chunk @ [_, ..] = part.fill_buf()? {
                let length = chunk.len();
                crc.update(chunk);
                part.consume(length);
                size += length as u64;
            }
            all.push(Fingerprint(size, crc.clone().finalize()));
        }
        Ok(all)
    }
}

pub(crate) fn head(input: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

fn epoch_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |it| it.as_millis() as i64)
}

fn buffered<'r>(input: impl Read + 'r) -> Box<dyn BufRead + 'r> {
    Box::new(BufReader::with_capacity(BUFFER_BYTES, input))
}

fn spooled(mut input: impl Read) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    io::copy(&mut input, &mut file)?;
    Ok(file)
}

struct Pass<'i> {
    input: &'i Input,
    at: u64,
}

impl Read for Pass<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.input.size - self.at).min(buffer.len() as u64) as usize;
        let read = match &self.input.content {
            Content::File(file) => file.read_at(&mut buffer[..wanted], self.at)?,
            Content::Upload(bytes) => (&bytes[self.at as usize..]).read(&mut buffer[..wanted])?,
        };
        if read == 0 && wanted > 0 {
            return Err(io::Error::other("was truncated while it was being read"));
        }
        self.at += read as u64;
        (self.input.progress)(self.at, self.input.size);
        Ok(read)
    }
}

pub(crate) struct Lines<'i> {
    text: Box<dyn BufRead + 'i>,
    end: u8,
    line: Vec<u8>,
    number: u64,
    pub limits: Limits,
    is_converted: bool,
}

impl Lines<'_> {
    /// Returns the next line's number and text. The text is `None` if its encoding is invalid.
    pub fn next(&mut self) -> Result<Option<(u64, Option<&str>)>, Error> {
        self.line.clear();
        self.number += 1;
        self.limits.check_deadline()?;
        let mut limited = self.text.by_ref().take(self.limits.row_bytes as u64);
        if limited.read_until(self.end, &mut self.line)? == 0 {
            return Ok(None);
        }
        self.limits.check_row(self.number, self.line.len())?;
        let text = str::from_utf8(&self.line).ok();
        let text = text.filter(|it| !self.is_converted || !it.contains('\u{fffd}'));
        // Strip byte order marks, which `cat` leaves in mid-file, and DOS's end-of-file byte 0x1A.
        let text = text.map(|it| {
            it.trim_start_matches('\u{feff}')
                .trim_end_matches(['\r', '\n', '\x1a'])
        });
        Ok(Some((self.number, text)))
    }
}
