//! Converts the stored rows of a join or a queue to the columns that a changed running total reads.
//! New columns are NULL.

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use streamgauge_common::value::Value;
use streamgauge_physical_plan::tree::{ColumnMap, Edge, JOINED_EVENT, Kind, Tree};

use crate::operators::rows::order::Ordered;
use crate::state::store::{Timers, put_time, read_time};

/// The column changes of one node. A map is `None` if its rows need no conversion.
#[derive(Debug)]
pub(super) enum ColumnChange {
    Join([Option<ColumnMap>; 2]),
    Queue {
        rows: Option<ColumnMap>,
        joined_events: Option<ColumnMap>,
    },
}

impl ColumnChange {
    /// Compares node `before` of `old` with `node` of `new`. `None` if no conversion is needed.
    pub fn of(old: &Tree, new: &Tree, (before, node): (usize, usize)) -> Option<ColumnChange> {
        let map = |side| new.column_map(Edge { node, side }, old, Edge { node: before, side });
        let change = match &new.nodes[node].kind {
            Kind::Join(join) if !join.bound.is_temporal() => ColumnChange::Join([map(0), map(1)]),
            Kind::Sort(_) => ColumnChange::Queue {
                rows: map(0),
                joined_events: new.joined_column_map(node, old),
            },
            _ => return None,
        };
        match change {
            ColumnChange::Join([None, None])
            | ColumnChange::Queue {
                rows: None,
                joined_events: None,
            } => None,
            change => Some(change),
        }
    }

    /// Rewrites a cell's snapshot item, given without its owner byte, with the new columns.
    pub fn apply(&self, item: &[u8]) -> Result<Vec<u8>, CodecError> {
        let (mut reader, mut out) = (Reader::new("item of a tree", item), Vec::new());
        put_bytes(&mut out, reader.bytes()?);
        put_unsigned(&mut out, reader.unsigned()?);
        match self {
            ColumnChange::Join(sides) => {
                Timers::decode(&mut reader)?.encode(&mut out);
                for map in sides {
                    for _ in 0..copy_count(&mut reader, &mut out)? {
                        Position::decode(&mut reader)?.encode(&mut out);
                        put_bytes(&mut out, &mapped(reader.bytes()?, map.as_ref()));
                        put_unsigned(&mut out, reader.unsigned()?);
                        put_bool(&mut out, reader.bool()?);
                    }
                }
            }
            ColumnChange::Queue {
                rows,
                joined_events,
            } => {
                for _ in 0..copy_count(&mut reader, &mut out)? {
                    let mut ordered = Ordered::decode(&mut reader)?;
                    let row = match ordered.row.split_first() {
                        Some((&JOINED_EVENT, row)) => {
                            [vec![JOINED_EVENT], mapped(row, joined_events.as_ref())].concat()
                        }
                        _ => mapped(&ordered.row, rows.as_ref()),
                    };
                    ordered.row = row.into();
                    ordered.encode(&mut out);
                    put_time(&mut out, read_time(&mut reader)?);
                }
            }
        }
        reader.finish().map(|()| out)
    }
}

fn copy_count(reader: &mut Reader<'_>, out: &mut Vec<u8>) -> Result<usize, CodecError> {
    let count = reader.count()?;
    put_unsigned(out, count as u64);
    Ok(count)
}

fn mapped(mut row: &[u8], map: Option<&ColumnMap>) -> Vec<u8> {
    let Some(map) = map else {
        return row.to_vec();
    };
    let columns = std::iter::from_fn(|| {
        let length = Value::encoded_length(row)?;
        row.split_off(..length)
    });
    let (columns, mut out) = (Vec::from_iter(columns), Vec::new());
    for place in map {
        match place.and_then(|place| columns.get(place)) {
            Some(column) => out.extend_from_slice(column),
            None => Value::Null.encode(&mut out),
        }
    }
    out
}
