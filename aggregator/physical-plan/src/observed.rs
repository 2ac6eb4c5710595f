//! Facts about the records that a combiner has read, from which [`streamgauge_diagnostics`] tells
//! whether the job sees what its declaration names.
//!
//! ```text
//! in a pre-aggregate   bad values, skipped unsigned
//!               | inputs: count, each: decoded unsigned | slots: count, each: seen u8
//!               | samples: count, each: source signed | key, value optional bytes
//! odd values    repeated times, failed conversions unsigned | example bytes
//!               | inputs: count, each: classes bytes | exemplars, as the samples
//! ```

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use streamgauge_aggregates::disorder::Disorder;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_optional_bytes, put_signed, put_unsigned,
};
use streamgauge_common::timestamp::{Epoch, Unit};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Row;
use streamgauge_formats::decode::cell::Cell;
use streamgauge_formats::decode::columns::{Block, Outcome};
use streamgauge_protocol::batch::RecordRef;

use crate::events::split_source;
use crate::exemplars::Exemplars;
use crate::failures::{ChangeFaults, Failures};

/// The most samples of one input.
pub const SAMPLES_MAX: usize = 32;
/// The most bytes in the samples of one input. The newest sample may be larger.
const SAMPLE_BYTES_MAX: usize = 256 << 10;
/// Larger records, which only compressed batches usually hold, are not sampled.
const RECORD_BYTES_MAX: usize = 2 << 20;
/// Once there are enough samples, one is replaced at most this often.
const SAMPLE_INTERVAL_MS: i64 = 250;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The number of rows that were decoded, by input.
    pub decoded: Vec<u64>,
    /// By input, and by slot of its projection: true if some row had a value there that is not
    /// NULL. Slots past the end were not seen.
    pub seen: Vec<Vec<bool>>,
    /// Recent source records, the oldest first.
    pub samples: Vec<Sample>,
    /// The number of values that `bad_values: null` has made NULL.
    pub bad_values: u64,
    /// The records without a row: header lines, blank lines and empty lists. They are among the
    /// filtered ones.
    pub skipped: u64,
    pub exemplars: Exemplars,
    /// See [`Row::unconverted`].
    pub unconverted: Failures,
    /// See [`Row::repeated_times`].
    pub repeated_times: u64,
    /// Merge's evaluation failures, in the outcome of a dry run.
    pub failures: Failures,
    /// The disorder of the records, in the outcome of a dry run.
    pub disorder: Disorder,
    pub change_faults: ChangeFaults,
    /// Not in pre-aggregates. The counts of nodes are known only once a dry run or a query has
    /// added them.
    pub passages: BTreeMap<Place, Passage>,
    /// By input: when a sample was last dropped for a newer one.
    replaced_at_ms: Vec<Option<i64>>,
}

/// A place where a job evaluates expressions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// On the records of an input.
    Input(usize),
    /// The same in a tree's changelog, where a record that fails the filter is sent as a deletion.
    Changelog(usize),
    /// On the rows of a tree's node. All that follows the joins of a flow is node 0.
    Node(usize),
}

/// The rows that have met the condition at one place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Passage {
    pub kept: u64,
    pub left_out: u64,
}

impl Passage {
    pub fn add(&mut self, other: Passage) {
        self.kept += other.kept;
        self.left_out += other.left_out;
    }

    #[inline]
    pub fn count(&mut self, is_kept: bool) {
        self.kept += u64::from(is_kept);
        self.left_out += u64::from(!is_kept);
    }
}

/// A copy of a source record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// See [`crate::events::source_id`].
    pub source: i32,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    /// The record's timestamp, if it is an epoch time in seconds. It is not encoded.
    pub seconds: Option<i64>,
}

/// Leaves out the samples, which are users' data.
impl fmt::Debug for Observed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Observed")
            .field("decoded", &self.decoded)
            .field("seen", &self.seen)
            .field("bad_values", &self.bad_values)
            .field("skipped", &self.skipped)
            .finish_non_exhaustive()
    }
}

impl Sample {
    pub fn input(&self) -> usize {
        split_source(self.source).0
    }

    /// `None` for a tombstone, and for a record that is too large.
    pub fn of(source: i32, record: &RecordRef<'_>) -> Option<Sample> {
        let value = record.value?;
        (value.len() + record.key.map_or(0, <[u8]>::len) <= RECORD_BYTES_MAX).then(|| Sample {
            source,
            key: record.key.map(<[u8]>::to_vec),
            value: Some(value.to_vec()),
            seconds: Some(record.timestamp)
                .filter(|it| Epoch::of(&Value::Int(*it)).is_some_and(|it| it.unit == Unit::S)),
        })
    }

    pub fn encode_all(samples: &[Sample], out: &mut Vec<u8>) {
        put_unsigned(out, samples.len() as u64);
        for sample in samples {
            put_signed(out, sample.source.into());
            put_optional_bytes(out, sample.key.as_deref());
            put_optional_bytes(out, sample.value.as_deref());
        }
    }

    pub fn decode_all(reader: &mut Reader<'_>) -> Result<Vec<Sample>, CodecError> {
        let samples = (0..reader.count()?).map(|_| {
            Ok(Sample {
                source: reader.signed32()?,
                key: reader.optional_bytes()?.map(<[u8]>::to_vec),
                value: reader.optional_bytes()?.map(<[u8]>::to_vec),
                seconds: None,
            })
        });
        samples.collect()
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.key.iter().chain(&self.value).map(Vec::len).sum()
    }
}

impl Observed {
    /// Notes a decoded row.
    #[inline]
    pub fn note_row(&mut self, input: usize, row: &Row<'_>) {
        self.bad_values += row.bad_values.take();
        self.repeated_times += row.repeated_times.take();
        if let Some((count, example)) = row.unconverted.take() {
            self.unconverted.note(count, &example);
        }
        self.exemplars.classify_row(input, row);
        let seen = self.count(input, 1, row.fields.len());
        for (seen, field) in seen.iter_mut().zip(&row.fields) {
            *seen |= field.has_value();
        }
    }

    /// Leaves those records to be read one by one whose cells do not tell whether they have a field
    /// that was not seen yet.
    #[inline]
    pub fn leave_unclear(&self, input: usize, block: &mut Block<'_>) {
        let seen = self.seen.get(input).map_or(&[][..], Vec::as_slice);
        let slots = block.fields.iter().enumerate();
        for (_, cells) in slots.filter(|(slot, _)| seen.get(*slot) != Some(&true)) {
            for (outcome, cell) in block.outcomes.iter_mut().zip(cells.iter()) {
                if cell.is_null().is_none() {
                    *outcome = Outcome::Undecided;
                }
            }
        }
    }

    /// Notes the decoded records at these positions in the columns of an input.
    #[inline]
    pub fn note_columns(
        &mut self,
        input: usize,
        columns: &[Cow<'_, [Cell]>],
        records: Range<usize>,
    ) {
        if records.is_empty() {
            return;
        }
        let seen = self.count(input, records.len() as u64, columns.len());
        for (seen, cells) in seen.iter_mut().zip(columns) {
            let has_value = |cell: &Cell| *cell != Cell::NULL;
            *seen = *seen || cells[records.clone()].iter().any(has_value);
        }
    }

    /// Counts rows, and returns the input's flags with room for so many slots.
    #[inline]
    fn count(&mut self, input: usize, rows: u64, slots: usize) -> &mut [bool] {
        if self.decoded.len() <= input {
            self.decoded.resize(input + 1, 0);
            self.seen.resize(input + 1, Vec::new());
        }
        self.decoded[input] += rows;
        let seen = &mut self.seen[input];
        if seen.len() < slots {
            seen.resize(slots, false);
        }
        seen
    }

    /// Samples the first of these records, if samples are due.
    pub fn sample<'a>(
        &mut self,
        source: i32,
        records: impl Iterator<Item = RecordRef<'a>>,
        now_ms: i64,
    ) {
        self.exemplars.expire(now_ms);
        let (input, _) = split_source(source);
        if self.replaced_at_ms.len() <= input {
            self.replaced_at_ms.resize(input + 1, None);
        }
        let is_recent = |at_ms: i64| now_ms.abs_diff(at_ms) < SAMPLE_INTERVAL_MS.unsigned_abs();
        if self.replaced_at_ms[input].is_some_and(is_recent) {
            return;
        }
        for sample in records.filter_map(|record| Sample::of(source, &record)) {
            if self.keep(sample) {
                self.replaced_at_ms[input] = Some(now_ms);
                return;
            }
        }
    }

    /// Returns true if older samples had to make room.
    fn keep(&mut self, sample: Sample) -> bool {
        let input = sample.input();
        let (mut count, mut bytes) = (1, sample.bytes());
        let before = self.samples.len();
        self.samples.reverse();
        self.samples.retain(|older| {
            if older.input() != input {
                return true;
            }
            (count, bytes) = (count + 1, bytes + older.bytes());
            count <= SAMPLES_MAX && bytes <= SAMPLE_BYTES_MAX
        });
        self.samples.reverse();
        self.samples.push(sample);
        self.samples.len() <= before
    }

    /// Adds what another broker has observed.
    #[inline]
    pub fn add(&mut self, other: Observed, now_ms: i64) {
        self.bad_values += other.bad_values;
        self.skipped += other.skipped;
        self.repeated_times += other.repeated_times;
        self.unconverted.add(&other.unconverted);
        self.exemplars.add(other.exemplars);
        self.exemplars.expire(now_ms);
        for (input, (rows, flags)) in other.decoded.iter().zip(&other.seen).enumerate() {
            let seen = self.count(input, *rows, flags.len());
            seen.iter_mut()
                .zip(flags)
                .for_each(|(seen, flag)| *seen |= flag);
        }
        for sample in other.samples {
            self.keep(sample);
        }
    }

    /// Keeps the newest sample alone: a pre-aggregate is to stay small.
    #[inline]
    pub fn for_pre_aggregate(mut self) -> Observed {
        self.samples.drain(..self.samples.len().saturating_sub(1));
        self.replaced_at_ms.clear();
        self.exemplars = self.exemplars.for_pre_aggregate();
        self
    }

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.bad_values);
        put_unsigned(out, self.skipped);
        put_unsigned(out, self.decoded.len() as u64);
        for (rows, flags) in self.decoded.iter().zip(&self.seen) {
            put_unsigned(out, *rows);
            put_unsigned(out, flags.len() as u64);
            flags.iter().for_each(|flag| put_bool(out, *flag));
        }
        Sample::encode_all(&self.samples, out);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Observed, CodecError> {
        let mut observed = Observed {
            bad_values: reader.unsigned()?,
            skipped: reader.unsigned()?,
            ..Observed::default()
        };
        for _ in 0..reader.count()? {
            observed.decoded.push(reader.unsigned()?);
            let flags = (0..reader.count()?).map(|_| reader.bool());
            observed.seen.push(flags.collect::<Result<_, _>>()?);
        }
        observed.samples = Sample::decode_all(reader)?;
        Ok(observed)
    }

    #[inline]
    pub fn encode_odd_values(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.repeated_times);
        put_unsigned(out, self.unconverted.count());
        put_bytes(out, self.unconverted.example().as_bytes());
        self.exemplars.encode(out);
    }

    pub fn decode_odd_values(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        self.repeated_times = reader.unsigned()?;
        (self.unconverted).note(
            reader.unsigned()?,
            &String::from_utf8_lossy(reader.bytes()?),
        );
        self.exemplars = Exemplars::decode(reader)?;
        Ok(())
    }
}
