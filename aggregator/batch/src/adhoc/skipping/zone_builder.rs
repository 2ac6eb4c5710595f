//! Builds a zone map on the broker: the least and greatest values of one field in each zone.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_common::timestamp::TimestampReader;
use streamgauge_formats::decode::member_times::{Literal, MemberSearch};
use streamgauge_formats::decode::reading::Split;
use streamgauge_formats::decode::rows::Rows;
use streamgauge_formats::decode::{
    DecodeError, Decoder, Field, PathStep, Projection, RecordInput, Row, Schemas,
};
use streamgauge_formats::format::{FORMATS, Format};
use streamgauge_logical_plan::expression::ranges::{Extent, Kind};
use streamgauge_protocol::batch::{BatchIter, BatchRecords, Pieces, ReadError, RecordRef};
use streamgauge_protocol::memory::Wait;

use super::index::{ZONE_BYTES_MIN, Zone};
use crate::adhoc::{AdHoc, Settings};

/// Larger record values are not decoded, since copying them would need working memory.
const VALUE_BYTES_MAX: usize = 1 << 20;
pub(super) const PATH_STEPS_MAX: usize = 16;

/// The field whose minimum and maximum each zone stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedField {
    /// The path in the record's value. Empty for the record's timestamp.
    pub path: Vec<String>,
    /// The value format, written as in a declaration.
    pub format: String,
}

#[derive(Debug)]
pub struct ZoneBuilder(Method);

#[derive(Debug)]
enum Method {
    Headers,
    Timestamps,
    Field(Box<FieldReader>),
}

#[derive(Debug)]
struct FieldReader {
    rows: Rows,
    decoder: Decoder,
    search: Option<MemberSearch>,
    /// Reused between records, since it caches the layouts that the decoder has learned.
    row: Row<'static>,
    missing_schema: Option<i32>,
}

pub(super) fn read_format(text: &str) -> Option<Format> {
    if let Some((_, format)) = FORMATS.iter().find(|(name, _)| *name == text) {
        return Some((*format).clone());
    }
    let settings = Settings {
        formats: vec![("t".to_owned(), text.to_owned())],
        ..Settings::default()
    };
    let declaration = AdHoc::parse("SELECT * FROM t").ok()?.declaration(&settings);
    Some(declaration.ok()?.sources().next()?.format.clone())
}

impl ZoneBuilder {
    /// Creates a builder, or `None` if the field is invalid. Without a field, it reads only batch
    /// headers.
    pub fn new(field: Option<&IndexedField>, schemas: &Schemas) -> Option<ZoneBuilder> {
        let field = match field {
            None => return Some(ZoneBuilder(Method::Headers)),
            Some(field) if field.path.is_empty() => return Some(ZoneBuilder(Method::Timestamps)),
            Some(field) if field.path.len() > PATH_STEPS_MAX => return None,
            Some(field) => field,
        };
        let (format, mut projection) = (read_format(&field.format)?, Projection::default());
        let path = field.path.iter().cloned().map(PathStep::Field);
        projection.slot(&Vec::from_iter(path));
        let mut row = Row::new();
        // A query may tolerate bad values in other columns.
        row.bad_values_are_null = true;
        Some(ZoneBuilder(Method::Field(Box::new(FieldReader {
            rows: Rows::of_format(&format),
            decoder: Decoder::new(&format, projection, schemas),
            search: match (&field.path[..], &format) {
                ([name], Format::Json) => MemberSearch::new(name),
                _ => None,
            },
            row,
            missing_schema: None,
        }))))
    }

    /// Builds the zones of these offsets, all of whose batches must be in `slices`. This may wait
    /// for working memory.
    pub fn build(&mut self, slices: &[Bytes], offsets: Range<i64>) -> Result<Vec<Zone>, ReadError> {
        let (mut all, mut open) = (Vec::new(), Zone::empty(offsets.clone()));
        for batch in slices.iter().cloned().flat_map(BatchIter::new) {
            let (header, batch) = batch?;
            if header.base_offset >= offsets.end {
                break;
            }
            if header.is_control() || header.is_internal() || header.records_count == 0 {
                continue;
            }
            if open.bytes >= ZONE_BYTES_MIN {
                open.offsets.end = header.base_offset;
                let next = Zone::empty(header.base_offset..offsets.end);
                all.push(std::mem::replace(&mut open, next));
            }
            open.offsets.start = open.offsets.start.min(header.base_offset);
            open.offsets.end = open.offsets.end.max(header.next_offset());
            open.bytes += batch.len() as u64;
            open.max_timestamp = open.max_timestamp.max(header.max_timestamp);
            self.add(&batch, &mut open.values)?;
        }
        all.push(open);
        Ok(all)
    }

    /// Takes the id of a schema that `build` lacked. Its records are assumed to have any value.
    pub fn take_missing_schema(&mut self) -> Option<i32> {
        match &mut self.0 {
            Method::Field(reader) => reader.missing_schema.take(),
            Method::Headers | Method::Timestamps => None,
        }
    }

    fn add(&mut self, batch: &Bytes, values: &mut Vec<Extent>) -> Result<(), ReadError> {
        if matches!(self.0, Method::Headers) {
            return Ok(());
        }
        for piece in Pieces::open(batch, Wait::Bounded)? {
            let piece = piece?;
            if let Method::Field(reader) = &mut self.0 {
                reader.add(&piece, values)?;
                continue;
            }
            for record in piece.iter() {
                let time = record?.timestamp;
                Extent::of_numbers(time, time).add_to(values);
            }
        }
        Ok(())
    }
}

impl FieldReader {
    fn add(&mut self, piece: &BatchRecords, values: &mut Vec<Extent>) -> Result<(), ReadError> {
        let (mut row, mut times) = (None, TimestampReader::default());
        let may_search = (self.search.as_ref()).is_some_and(|it| it.suits(piece.as_bytes()));
        // The fast search for the field is abandoned once its failures exceed its successes by
        // four.
        let mut credit = if may_search { 4 } else { 0 };
        for record in piece.iter() {
            let record = record?;
            let Some(value) = record.value else {
                continue;
            };
            let search = self.search.as_ref().filter(|_| credit > 0);
            let found = search.and_then(|it| match it.find(value)? {
                Literal::Whole(number) => Some(Extent::of_numbers(number, number)),
                Literal::Text(text) => Extent::of_iso(text, times.read(text)?),
            });
            credit += if found.is_some() { 1 } else { -1 };
            match found {
                Some(extent) => extent.add_to(values),
                None if value.len() > VALUE_BYTES_MAX => Extent::from(Kind::Unknown).add_to(values),
                None => {
                    let row = row.get_or_insert_with(|| std::mem::take(&mut self.row).reuse());
                    row.batch = piece.as_bytes();
                    self.add_decoded(&record, row, values);
                }
            }
        }
        if let Some(row) = row {
            self.row = row.reuse();
        }
        Ok(())
    }

    fn add_decoded<'a>(
        &mut self,
        record: &RecordRef<'a>,
        row: &mut Row<'a>,
        values: &mut Vec<Extent>,
    ) {
        let input = RecordInput::of(0, record);
        match self.rows.split(record).0 {
            Split::Whole => self.decode(input, row).add_to(values),
            Split::Unread(_) => Extent::from(Kind::Unknown).add_to(values),
            Split::Rows(lines) => {
                let mut row = Row::new();
                row.bad_values_are_null = true;
                for value in lines.iter().map(Some) {
                    let extent = self.decode(RecordInput { value, ..input }, &mut row);
                    extent.add_to(values);
                }
            }
        }
    }

    fn decode<'a>(&mut self, input: RecordInput<'a>, row: &mut Row<'a>) -> Extent {
        let kind = match self.decoder.decode(input, row).map(|()| row.field(0)) {
            Ok(Field::Value(value)) => return Extent::of(value),
            Ok(Field::Object | Field::Array | Field::NoContainer(_)) => Kind::Invalid,
            Ok(_) | Err(DecodeError::UnknownSchema) => Kind::Unknown,
            Err(DecodeError::NeedsSchema { id }) => {
                self.missing_schema = Some(id);
                Kind::Unknown
            }
            Err(DecodeError::NoData) => Kind::Null,
            Err(_) => Kind::Unreadable,
        };
        kind.into()
    }
}
