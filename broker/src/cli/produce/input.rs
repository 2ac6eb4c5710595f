//! The inputs of `produce`: files or stdin, plain or compressed, and the progress through them.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressStyle};
use streamgauge_common::message::with_help;
use streamgauge_ingest::text::Encoding;
use streamgauge_ingest::{detect_archive, detect_codec, detect_container};
use streamgauge_protocol::compression::Compression;
use tokio::sync::mpsc;

use super::super::error::CommandError;
use super::super::terminal::printable;
use super::lines::{Lines, is_utf8};

const LINES_WAITING_MAX: usize = 1024;
const BUFFER_BYTES: usize = 64 << 10;
const STDIN: &str = "-";

pub(super) enum Event {
    /// The following lines are from this file, or from stdin if `None`.
    Opened(Option<String>),
    Line(Vec<u8>),
    Failed(CommandError),
}

/// Fails if a file is missing or in another encoding, before any record is written. Returns the
/// progress line, which is visible only if stderr is a terminal and all inputs are regular files.
pub(super) fn check(
    paths: &[PathBuf],
    encoding: Option<&'static Encoding>,
) -> Result<ProgressBar, CommandError> {
    let mut total = (!paths.is_empty()).then_some(0);
    for path in paths {
        let size = match path.as_os_str() == STDIN {
            true => None,
            false if !path.exists() && path.to_string_lossy().starts_with('{') => {
                let text = with_help(
                    "the arguments after the topic are files",
                    "pipe the record to stdin with echo",
                );
                return Err(CommandError::Refused(text));
            }
            false => size_of(path).map_err(CommandError::io(path.display().to_string()))?,
        };
        if size.is_some() {
            check_text(path, encoding).map_err(CommandError::io(path.display().to_string()))?;
        }
        total = total.zip(size).map(|(total, size)| total + size);
    }
    let template = "{msg} {wide_bar} {percent}% of {total_bytes}, {eta} left";
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    let progress = total.map_or_else(ProgressBar::hidden, ProgressBar::new);
    Ok(progress.with_style(style))
}

/// Fails if a decoded line is not UTF-8. Read errors are ignored here: they are reported when the
/// file is sent, after the preceding lines.
fn check_text(path: &Path, encoding: Option<&'static Encoding>) -> io::Result<()> {
    let file = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
    let lines = lines_of(Box::new(file), true, encoding, true).into_iter();
    match (lines.flatten().map_while(Result::ok)).position(|line| !is_utf8(&line)) {
        None => Ok(()),
        Some(at) => Err(io::Error::other(with_help(
            format!("line {} is not UTF-8", at + 1),
            "name the encoding, as in --encoding windows-1252, or send the bytes through stdin",
        ))),
    }
}

/// The size of a regular file. `None` for a pipe or a device, which must be opened only once.
fn size_of(path: &Path) -> io::Result<Option<u64>> {
    match path.metadata()? {
        found if found.is_dir() => Err(io::Error::other(
            "is a directory; help: name the files in it",
        )),
        found if found.is_file() => File::open(path).map(|_| Some(found.len())),
        _ => Ok(None),
    }
}

/// Reads the inputs in turn, on a thread of its own, because a read from a terminal cannot be
/// cancelled. Without paths, the input is stdin.
pub(super) fn read(
    mut paths: Vec<PathBuf>,
    encoding: Option<&'static Encoding>,
    splits_at_return: bool,
    progress: ProgressBar,
) -> mpsc::Receiver<Event> {
    if paths.is_empty() {
        paths.push(STDIN.into());
    }
    let (sender, receiver) = mpsc::channel(LINES_WAITING_MAX);
    std::thread::spawn(move || {
        for path in paths {
            let name = (path.as_os_str() != STDIN).then(|| path.display().to_string());
            let sent = send_lines(
                &path,
                name.clone(),
                encoding,
                splits_at_return,
                &progress,
                &sender,
            );
            if let Err(error) = sent {
                let failed = CommandError::io(name.unwrap_or_else(|| "stdin".to_owned()))(error);
                drop(sender.blocking_send(Event::Failed(failed)));
                return;
            }
        }
    });
    receiver
}

fn send_lines(
    path: &Path,
    name: Option<String>,
    encoding: Option<&'static Encoding>,
    splits_at_return: bool,
    progress: &ProgressBar,
    sender: &mpsc::Sender<Event>,
) -> io::Result<()> {
    let send = |event| {
        sender
            .blocking_send(event)
            .map_err(|_| io::ErrorKind::BrokenPipe)
    };
    let mut input: Box<dyn BufRead> = match &name {
        Some(name) => {
            progress.set_message(printable(name).to_string());
            let file = progress.wrap_read(File::open(path)?);
            Box::new(BufReader::with_capacity(BUFFER_BYTES, file))
        }
        None => Box::new(io::stdin().lock()),
    };
    let is_file = name.is_some();
    send(Event::Opened(name))?;
    // Do not read again after an empty input: a terminal signals end-of-file only once.
    if !input.fill_buf()?.is_empty() {
        for line in lines_of(input, is_file, encoding, splits_at_return)? {
            send(Event::Line(line?))?;
        }
    }
    Ok(())
}

fn lines_of(
    mut input: Box<dyn BufRead>,
    is_file: bool,
    encoding: Option<&'static Encoding>,
    splits_at_return: bool,
) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let codec = detect_codec(input.fill_buf()?);
    input = match codec {
        Some(Compression::Gzip) => {
            Box::new(BufReader::new(flate2::bufread::MultiGzDecoder::new(input)))
        }
        Some(_) => Box::new(BufReader::new(zstd::Decoder::with_buffer(input)?)),
        None => input,
    };
    let beginning = input.fill_buf()?;
    let is_checked = is_file || detect_container(beginning).is_some();
    if let Some(archive) = detect_archive(beginning).filter(|_| is_checked) {
        return Err(io::Error::other(archive));
    }
    let lines = Lines::new(input, encoding, splits_at_return)?.enumerate();
    Ok(lines.map(move |(read, line)| {
        line.map_err(|error| match codec {
            Some(codec) => io::Error::other(format!(
                "its {} data is damaged or cut off after line {read}: {error}",
                codec.name()
            )),
            None => error,
        })
    }))
}
