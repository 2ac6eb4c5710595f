//! Statistics and samples of the records that a combiner has read. [`streamgauge_diagnostics`] uses
//! them to check that the records have the fields that the declaration names.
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

/// The maximum number of samples per input.
pub const SAMPLES_MAX: usize = 32;
/// The maximum total size of an input's samples. The newest sample alone may exceed it.
const SAMPLE_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a sampled record. Larger ones usually occur only in compressed batches.
const RECORD_BYTES_MAX: usize = 2 << 20;
/// The minimum interval between replacements, once an input's samples are at their limit.
const SAMPLE_INTERVAL_MS: i64 = 250;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The number of rows that were decoded, by input.
    pub decoded: Vec<u64>,
    /// Indexed by input and projection slot: true if some row had a non-NULL value in that slot.
    /// Missing entries count as false.
    pub seen: Vec<Vec<bool>>,
    /// Recent source records, the oldest first.
    pub samples: Vec<Sample>,
    /// The number of values that `bad_values: null` has made NULL.
    pub bad_values: u64,
    /// The number of records that yield no row: header lines, blank lines and empty lists. They
    /// also count as filtered.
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
    /// The rows kept and dropped by each condition. Not encoded in pre-aggregates. Counts for nodes
    /// are present only after a dry run or a query has added them.
    pub passages: BTreeMap<Place, Passage>,
    /// By input: when a sample was last dropped for a newer one.
    replaced_at_ms: Vec<Option<i64>>,
}

/// The part of a job in which an expression is evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// On the records of an input.
    Input(usize),
    /// On the records of a tree's changelog input, where a filtered record is sent as a deletion.
    Changelog(usize),
    /// On the rows of a tree's node. All that follows the joins of a flow is node 0.
    Node(usize),
}

/// The numbers of rows that a condition has kept and dropped.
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

/// Omits the samples, because they contain user data.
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

    /// Copies a record. Returns `None` for a tombstone or an oversized record.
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
    /// Updates the statistics with a decoded row.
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

    /// Marks a record as undecided, to be decoded individually, if its cells do not show whether it
    /// has a field that has not been seen yet.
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

    /// Updates the statistics with the range `records` of an input's decoded columns.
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

    /// Adds `rows` to the input's count, and returns its `seen` flags, extended to `slots`.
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

    /// Samples records until one replaces an older sample. Does nothing if one did so recently.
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

    /// Stores a sample. Returns true if older samples were evicted for it.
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

    /// Drops all samples but the newest, to keep a pre-aggregate small.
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
