//! Splits the input of `produce` into lines, however an editor or a shell has saved it.
//!
//! A line ends with LF or CR LF, or with CR in a text without any LF. A byte order mark is dropped,
//! and UTF-16, which Windows PowerShell writes, becomes UTF-8. All other bytes stay as they are.

use std::io::{self, BufRead, Cursor, Read, Split};

use streamgauge_engine::adhoc::table::{DELIMITERS, cells, is_name};
use streamgauge_ingest::text::{Encoding, byte_order_mark};

const LINE_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(super) struct Lines<R> {
    input: R,
    /// `None` before the first line.
    encoding: Option<Encoding>,
    /// False if CR alone ends no line.
    splits_at_return: bool,
    /// The lines of an input that ends them with CR alone.
    by_return: Option<Split<Cursor<Vec<u8>>>>,
}

impl<R: BufRead> Lines<R> {
    pub fn new(input: R, splits_at_return: bool) -> Lines<R> {
        Lines {
            input,
            encoding: None,
            splits_at_return,
            by_return: None,
        }
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        if let Some(lines) = &mut self.by_return {
            return lines.next().transpose();
        }
        let is_first = self.encoding.is_none();
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.take_byte_order_mark()?,
        };
        self.encoding = Some(encoding);
        let mut line = Vec::new();
        match encoding {
            Encoding::Bytes => {
                let mut input = self.input.by_ref().take(LINE_BYTES_MAX as u64 + 2);
                input.read_until(b'\n', &mut line)?;
            }
            Encoding::Utf16(unit_of) => line = self.read_utf16(unit_of)?.into_bytes(),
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

    fn take_byte_order_mark(&mut self) -> io::Result<Encoding> {
        let (encoding, length) = byte_order_mark(self.input.fill_buf()?);
        self.input.consume(length);
        Ok(encoding)
    }

    fn read_utf16(&mut self, unit_of: fn([u8; 2]) -> u16) -> io::Result<String> {
        let damaged =
            || io::Error::other("begins as UTF-16, but is damaged; help: save it as UTF-8");
        let mut units = Vec::new();
        while units.last() != Some(&b'\n'.into())
            && units.len() < LINE_BYTES_MAX + 2
            && !self.input.fill_buf()?.is_empty()
        {
            let mut bytes = [0; 2];
            self.input.read_exact(&mut bytes).map_err(|_| damaged())?;
            units.push(unit_of(bytes));
        }
        String::from_utf16(&units).map_err(|_| damaged())
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// Why the lines of an input with this first one are probably not its records.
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

/// True if an input with this first line is a table with a header.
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
        Lines::new(input, true).collect()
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
        let whole: io::Result<Vec<Vec<u8>>> = Lines::new(&b"k:a\rb"[..], false).collect();
        assert_eq!(whole.unwrap(), [b"k:a\rb".to_vec()]);
    }

    #[test]
    fn other_bytes_stay_as_they_are() {
        let expected: [&[u8]; 2] = [b"\xff\xfe\x01\x02", b"\xef\xbb\xbfa\rb"];
        assert_eq!(lines(&expected.join(&b'\n')).unwrap(), expected);
    }

    #[test]
    fn a_line_that_is_too_long_is_not_split() {
        let read = |bytes| {
            let input = [vec![b'x'; bytes], b"\r\n".to_vec()].concat();
            Lines::new(&input[..], true)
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
