//! Splits the input of `produce` into lines, whatever its encoding and line endings.
//!
//! A line ends with LF or CR LF, or with CR in a text without any LF. A byte order mark is dropped,
//! and text in the encoding of that mark or of `--encoding` is converted to UTF-8. Other bytes are
//! left unchanged.

use std::io::{self, BufRead, BufReader, Cursor, Read, Split};

use streamgauge_batch::adhoc::table::{DELIMITERS, cells, is_name};
use streamgauge_ingest::text::{self, Encoding};

const LINE_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(super) struct Lines<'i> {
    input: Box<dyn BufRead + 'i>,
    is_first: bool,
    /// The encoding from which the input is converted to UTF-8, if any.
    encoding: Option<&'static Encoding>,
    /// Whether a lone CR may end a line.
    splits_at_return: bool,
    /// The remaining lines, if the input's lines end with a lone CR.
    by_return: Option<Split<Cursor<Vec<u8>>>>,
}

impl<'i> Lines<'i> {
    pub fn new(
        mut input: impl BufRead + 'i,
        declared: Option<&'static Encoding>,
        splits_at_return: bool,
    ) -> io::Result<Lines<'i>> {
        let beginning = input.fill_buf()?;
        let encoding = match Encoding::for_bom(beginning) {
            Some((marked, _)) => marked,
            None => declared.unwrap_or(text::encoding_of(beginning)),
        };
        let is_converted = encoding.name() != "UTF-8";
        let has_mark = beginning.first() >= Some(&0xef);
        Ok(Lines {
            // Use the decoder only if needed: it waits for three bytes, which would delay a short
            // line from a terminal.
            input: match has_mark || is_converted {
                true => Box::new(BufReader::new(text::reader(input, encoding))),
                false => Box::new(input),
            },
            is_first: true,
            encoding: is_converted.then_some(encoding),
            splits_at_return,
            by_return: None,
        })
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        if let Some(lines) = &mut self.by_return {
            return lines.next().transpose();
        }
        let (is_first, mut line) = (std::mem::take(&mut self.is_first), Vec::new());
        let mut input = self.input.by_ref().take(LINE_BYTES_MAX as u64 + 2);
        input.read_until(b'\n', &mut line)?;
        if let Some(name) = self.encoding.map(Encoding::name)
            && String::from_utf8_lossy(&line).contains('\u{fffd}')
        {
            return Err(io::Error::other(format!(
                "is not {name} throughout; help: save it as UTF-8"
            )));
        }
        if line.is_empty() {
            return Ok(None);
        }
        if line.pop_if(|last| *last == b'\n').is_some() {
            line.pop_if(|last| *last == b'\r');
        } else if is_first
            && self.splits_at_return
            && line.len() <= LINE_BYTES_MAX
            && std::str::from_utf8(&line).is_ok_and(|text| text.contains('\r'))
        {
            self.by_return = Some(Cursor::new(line).split(b'\r'));
            return self.read();
        }
        match line.len() > LINE_BYTES_MAX {
            true => Err(io::Error::other(
                "has a line of more than 64 MiB; each line is one record",
            )),
            false => Ok(Some(line)),
        }
    }
}

impl Iterator for Lines<'_> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// Whether the line is UTF-8 without NUL bytes, which indicate UTF-16 without a byte order mark.
pub(super) fn is_utf8(line: &[u8]) -> bool {
    std::str::from_utf8(line).is_ok() && !line.contains(&0)
}

/// Returns a warning if the first line suggests malformed input: single-quoted JSON or CR line
/// endings.
pub(super) fn doubt_about(first_line: &[u8]) -> Option<&'static str> {
    let line = std::str::from_utf8(first_line).ok()?;
    if line
        .strip_prefix('{')
        .is_some_and(|it| it.trim_start().starts_with('\''))
    {
        return Some(
            "the first line is not JSON, and is sent as it is; help: JSON needs double quotes",
        );
    }
    line.trim().contains('\r').then_some(
        "the lines end with CR alone, so they become one record; help: pipe them through `tr '\\r' \
         '\\n'`",
    )
}

/// Whether the first line looks like the header of a table, such as CSV.
pub(super) fn is_table(first_line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(first_line);
    let has_names = |delimiter: &char| {
        let names = cells(&line, *delimiter);
        names.len() > 1
            && names
                .iter()
                .all(|it| is_name(it) && !it.contains(['{', ':']))
    };
    ["#Fields:", "#Software:", "sep="]
        .iter()
        .any(|it| line.starts_with(it))
        || !line.contains(", ") && DELIMITERS.iter().any(has_names)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        Lines::new(input, None, true).unwrap().collect()
    }

    #[test]
    fn a_file_gives_the_same_lines_however_it_was_saved() {
        let text = "\u{feff}Köln\r\n\n\u{a0a} 🙂";
        let in_order = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        let saved: [Vec<u8>; 3] = [
            text.into(),
            in_order(u16::to_le_bytes),
            in_order(u16::to_be_bytes),
        ];
        for input in saved {
            assert_eq!(
                lines(&input).unwrap(),
                ["Köln", "", "\u{a0a} 🙂"].map(str::as_bytes)
            );
        }
        assert!(lines(b"\xff\xfea\0b").is_err());
    }

    #[test]
    fn lines_that_are_no_records_get_a_warning() {
        assert!(doubt_about(b"a,1\rb,2\r").is_some_and(|doubt| doubt.contains("CR alone")));
        assert_eq!(doubt_about(b"{\"a\":1}"), None);
    }

    #[test]
    fn lines_may_end_with_cr_alone() {
        assert_eq!(lines(b"a,1\r\rb,2\r").unwrap(), [&b"a,1"[..], b"", b"b,2"]);
        let whole: io::Result<Vec<Vec<u8>>> =
            Lines::new(&b"k:a\rb"[..], None, false).unwrap().collect();
        assert_eq!(whole.unwrap(), [b"k:a\rb".to_vec()]);
    }

    #[test]
    fn a_declared_encoding_is_converted() {
        let encoding = text::encoding_named("windows-1252").ok();
        let lines = Lines::new(&b"K\xf6ln\n\x80"[..], encoding, true).unwrap();
        let lines = Vec::from_iter(lines.map(Result::unwrap));
        assert_eq!(lines, ["Köln", "€"].map(str::as_bytes));
    }

    #[test]
    fn other_bytes_stay_as_they_are() {
        let expected: [&[u8]; 2] = [b"\xff\x01\x02", b"\xef\xbb\xbfa\rb"];
        assert_eq!(lines(&expected.join(&b'\n')).unwrap(), expected);
    }

    #[test]
    fn a_line_that_is_too_long_is_not_split() {
        let read = |bytes| {
            let input = [vec![b'x'; bytes], b"\r\n".to_vec()].concat();
            Lines::new(&input[..], None, true)
                .unwrap()
                .collect::<io::Result<Vec<_>>>()
                .map(|lines| lines.len())
        };
        assert_eq!(read(LINE_BYTES_MAX).unwrap(), 1);
        assert!(
            read(LINE_BYTES_MAX + 1)
                .unwrap_err()
                .to_string()
                .contains("64 MiB")
        );
    }
}
