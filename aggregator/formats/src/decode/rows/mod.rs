//! Turns a source record into the rows that a job evaluates, by applying the source's settings
//! other than `format`.

mod key;
mod unnest;

use std::borrow::Cow;

use streamgauge_common::fault::Fault;
use streamgauge_protocol::batch::RecordRef;

use super::lines::Framing;
use super::otlp::{self, RowKeys};
use super::{DecodeError, Decoder, Projection, RecordInput, Row, Schemas};
use crate::decode::reading::{Reading, Split, Values};
use crate::format::{Format, OTLP};
use crate::source::{BadValues, Source};
pub(crate) use key::KeyReader;
use unnest::Unnest;

/// The most rows of one record.
pub const ROWS_MAX: usize = 1 << 17;
/// The most bytes in all rows of one record. Each row repeats the members around its list element,
/// and the record's key and headers.
pub(super) const BYTES_MAX: usize = 64 << 20;
const TOO_MANY_ROWS: &str = Fault::TooManyRows.text();

/// Reads the records of one input of a job.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    unnest: Option<Unnest>,
    /// `Some` if the lines of a value are rows.
    framing: Option<Framing>,
    pub is_otlp: bool,
    pub key: Option<KeyReader>,
    nulls_bad_values: bool,
}

impl Rows {
    /// Returns the reader for `source` and the decoder for its rows. All expressions over the input
    /// must have been compiled into `projection`.
    pub fn new(source: &Source, projection: Projection, schemas: &Schemas) -> (Rows, Decoder) {
        let unnest = (!source.unnest.is_empty()).then(|| Unnest::new(source, &projection, schemas));
        let format = unnest.as_ref().map_or(&source.format, |_| &Format::Json);
        let rows = Rows {
            framing: Framing::of(format),
            is_otlp: *format == OTLP,
            unnest,
            key: source
                .key_format
                .as_ref()
                .map(|format| KeyReader::new(format, &projection, schemas)),
            nulls_bad_values: source.bad_values == BadValues::Null,
        };
        (rows, Decoder::new(format, projection, schemas))
    }

    /// Creates the reader for a source that has no settings other than its format.
    pub fn of_format(format: &Format) -> Rows {
        Rows {
            framing: Framing::of(format),
            is_otlp: *format == OTLP,
            ..Rows::default()
        }
    }

    /// Enables key decoding. Without a `key_format`, the encoding of each key is detected.
    pub fn decode_keys(&mut self, source: &Source, schemas: &Schemas) {
        if self.key.is_none() {
            self.key = KeyReader::detecting(source, schemas);
        }
    }

    #[inline]
    pub fn unnests(&self) -> bool {
        self.unnest.is_some()
    }

    /// False if each record is one row.
    #[inline]
    pub fn may_split(&self) -> bool {
        self.unnests() || self.framing.is_some() || self.is_otlp
    }

    /// Splits a record into rows, and returns their own keys if any. See `Plan::split_with_keys`.
    pub fn split<'a>(&self, record: &RecordRef<'a>) -> (Split<'a>, RowKeys) {
        let (split, keys) = self.split_value(record.value, record.timestamp);
        let Split::Rows(rows) = &split else {
            return (split, keys);
        };
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers = record.headers.map_while(Result::ok);
        let headers = headers.map(|header| header.key.len() + length(header.value) + 2);
        let repeated_bytes = length(record.key) + headers.sum::<usize>();
        let count = rows.places.len();
        match count > ROWS_MAX || count.saturating_mul(repeated_bytes) > BYTES_MAX {
            true => (Split::Unread(Unread::from(TOO_MANY_ROWS).0), Vec::new()),
            false => (split, keys),
        }
    }

    fn split_value<'a>(&self, value: Option<&'a [u8]>, timestamp: i64) -> (Split<'a>, RowKeys) {
        let split = match (value, &self.unnest, self.framing) {
            (Some(value), ..) if self.is_otlp => return otlp::rows(value, timestamp, BYTES_MAX),
            (Some(value), Some(unnest), _) => match unnest.rows(value) {
                Ok(rows) => Split::Rows(rows),
                Err(unread) => Split::Unread(unread.0),
            },
            (Some(value), None, Some(framing)) if framing.has_several_rows(value) => {
                let rows = framing.rows(value).take(ROWS_MAX + 1);
                let start = |row: &[u8]| row.as_ptr().addr() - value.as_ptr().addr();
                Split::Rows(Values {
                    bytes: value.into(),
                    places: rows.map(|row| start(row)..start(row) + row.len()).collect(),
                })
            }
            _ => Split::Whole,
        };
        (split, Vec::new())
    }

    /// Prepares `row` for a record by setting its headers and key, which the decoder does not set.
    #[inline]
    pub fn begin<'a>(
        &self,
        topic: &str,
        record: &RecordRef<'a>,
        decoder: &Decoder,
        row: &mut Row<'a>,
    ) -> Result<(), Unread> {
        row.begin(topic, record, decoder.projection().reads_headers())?;
        row.bad_values_are_null = self.nulls_bad_values;
        if let Some(reader) = &self.key {
            row.key = Some(reader.value(record.key)?);
        }
        Ok(())
    }

    /// Decodes the rows of a record again, and calls `visit` for each one that can be decoded.
    pub fn visit(
        &self,
        decoder: &Decoder,
        record: RecordInput<'_>,
        mut visit: impl FnMut(&Row<'_>),
    ) {
        let (split, _) = self.split_value(record.value, record.timestamp);
        let values = match &split {
            Split::Whole => Vec::from_iter(record.value),
            Split::Rows(values) => values.iter().collect(),
            Split::Unread(_) => Vec::new(),
        };
        let mut row = Row::new();
        row.layouts.disable_learning();
        row.bad_values_are_null = self.nulls_bad_values;
        row.key = self
            .key
            .as_ref()
            .and_then(|reader| reader.value(record.key).ok());
        for value in values {
            let record = RecordInput {
                value: Some(value),
                ..record
            };
            if decoder.decode(record, &mut row).is_ok() {
                visit(&row);
            }
        }
    }
}

/// The outcome for a record that gives no row.
pub struct Unread(pub Reading);

impl<R: Into<Cow<'static, str>>> From<R> for Unread {
    fn from(reason: R) -> Unread {
        Unread(Reading::Bad {
            reason: reason.into(),
        })
    }
}

impl From<DecodeError> for Unread {
    fn from(error: DecodeError) -> Unread {
        match error {
            DecodeError::NeedsSchema { id } => Unread(Reading::NeedsSchema { id }),
            DecodeError::NoData => Unread(Reading::Skipped),
            DecodeError::NotOfType(reason) => String::from(reason).into(),
            error => error.kind().into(),
        }
    }
}

/// Converts a value in the decoder's format to valid JSON. It need not be an object.
fn json_of<'a>(decoder: &Decoder, bytes: &'a [u8]) -> Result<Cow<'a, str>, DecodeError> {
    let record = RecordInput {
        value: Some(bytes),
        ..RecordInput::default()
    };
    match decoder.decode(record, &mut Row::new()) {
        Ok(()) | Err(DecodeError::NotAnObject) => decoder.to_json(bytes),
        Err(error) => Err(error),
    }
}
