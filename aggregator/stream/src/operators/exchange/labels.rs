//! Labels the partials of a running total that pass between two stages. Each stage converts its
//! state at the fence in its own log, so partials of an earlier declaration can arrive after a
//! change in place. Each accumulator therefore carries a label that identifies its aggregate call.
//!
//! ```text
//! accumulators   until the end, each: the call's label, 4 bytes | the accumulator, bytes
//! ```

use streamgauge_aggregates::accumulator::{Accumulator, AggregateFunction};
use streamgauge_common::codec::{CodecError, Reader, put_bytes};
use streamgauge_physical_plan::alert::hash::{HASH_START, hash_text};
use streamgauge_physical_plan::tree::Tree;

type Label = [u8; 4];

/// The aggregates of a running total, in their order.
#[derive(Debug)]
pub struct Labels {
    pub node: usize,
    calls: Vec<(Label, AggregateFunction)>,
}

impl Labels {
    /// `None` unless the results of the tree are a running total.
    pub fn of(tree: &Tree) -> Option<Labels> {
        let aggregation = &tree.running_total()?.aggregation;
        let labels = aggregation.aggregate_texts.iter().map(|it| label_of(it));
        Some(Labels {
            node: tree.nodes.len() - 1,
            calls: labels.zip(aggregation.functions.iter().copied()).collect(),
        })
    }

    /// Appends the accumulators of a partial with their labels.
    pub fn add(&self, accumulators: &[u8], out: &mut Vec<u8>) -> Result<(), CodecError> {
        let mut reader = Reader::new("accumulators", accumulators);
        for (label, function) in &self.calls {
            let mut start = reader.clone();
            Accumulator::decode(*function, &mut reader)?;
            out.extend_from_slice(label);
            put_bytes(out, start.exact(start.remaining() - reader.remaining())?);
        }
        reader.finish()
    }

    /// Strips the labels, and appends one accumulator per call: an empty one if the sender lacked
    /// it.
    pub fn remove(&self, labelled: &[u8], out: &mut Vec<u8>) -> Result<(), CodecError> {
        let all = Reader::new("labelled accumulators", labelled);
        let mut next = all.clone();
        for (label, function) in &self.calls {
            // Try the next accumulator first: it matches unless the declaration has changed.
            let found = match find(&mut next, label)? {
                None => find(&mut all.clone(), label)?,
                found => found,
            };
            match found {
                Some(accumulator) => out.extend_from_slice(accumulator),
                None => Accumulator::new(*function).encode(out),
            }
        }
        Ok(())
    }
}

/// Advances `reader` to the accumulator with this label, and returns it.
fn find<'a>(reader: &mut Reader<'a>, label: &Label) -> Result<Option<&'a [u8]>, CodecError> {
    while !reader.is_empty() {
        let (own, accumulator) = (reader.exact(label.len())?, reader.bytes()?);
        if own == label {
            return Ok(Some(accumulator));
        }
    }
    Ok(None)
}

/// Hashes the text of a call. Labels are stored in the internal log, so this must not change.
fn label_of(call: &str) -> Label {
    let hash = hash_text(HASH_START, call);
    ((hash ^ (hash >> 32)) as u32).to_le_bytes()
}
