//! The marks in the header of a batch, beside its covers and requests.
//!
//! ```text
//! flush   id, 8 bytes | watermarks: count, each signed
//! floor   time signed | the broker's clock signed
//! rules   reported to signed | the broker's clock signed
//! ```

use crate::types::codec::{CodecError, Reader, put_signed, put_unsigned};

/// See the top of this file.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// True if more records are read right after this batch, so that tables need not be written.
    pub is_backlog: bool,
    /// Set if a stage of the job aligns the barriers of its senders.
    pub flush: Option<Flush>,
    /// Set if the job has a floor.
    pub floor: Option<FloorMark>,
    /// Set if the job's rules evaluate each group in its own time.
    pub rules: Option<RuleMark>,
}

/// The times at which the results of a batch have arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RuleMark {
    /// The windows that end by this time were evaluated before the batch.
    pub reported_to: i64,
    pub clock_ms: i64,
}

impl RuleMark {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_signed(out, self.reported_to);
        put_signed(out, self.clock_ms);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<RuleMark, CodecError> {
        Ok(RuleMark {
            reported_to: reader.signed()?,
            clock_ms: reader.signed()?,
        })
    }
}

/// The floor by which combine has classified the records of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FloorMark {
    pub floor: i64,
    pub clock_ms: i64,
}

impl FloorMark {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_signed(out, self.floor);
        put_signed(out, self.clock_ms);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<FloorMark, CodecError> {
        Ok(FloorMark {
            floor: reader.signed()?,
            clock_ms: reader.signed()?,
        })
    }
}

/// The marks that all batches of one flush share.
#[derive(Debug)]
pub(crate) struct Flush {
    /// Two batches have the same id only if their covers also end at the same offsets.
    pub id: u64,
    /// The watermarks at which the stragglers of any of the batches have arrived. Each partition
    /// reports at all of them.
    pub judged_at: Vec<i64>,
}

impl Flush {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_flush_id(out, self.id);
        put_unsigned(out, self.judged_at.len() as u64);
        self.judged_at.iter().for_each(|it| put_signed(out, *it));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Flush, CodecError> {
        let id = read_flush_id(reader)?;
        let judged_at = (0..reader.count()?).map(|_| reader.signed());
        Ok(Flush {
            id,
            judged_at: judged_at.collect::<Result<_, _>>()?,
        })
    }
}

pub(crate) fn put_flush_id(out: &mut Vec<u8>, id: u64) {
    out.extend_from_slice(&id.to_be_bytes());
}

pub(crate) fn read_flush_id(reader: &mut Reader<'_>) -> Result<u64, CodecError> {
    let bytes = reader.exact(size_of::<u64>())?.iter();
    Ok(bytes.fold(0, |id, byte| id << 8 | u64::from(*byte)))
}
