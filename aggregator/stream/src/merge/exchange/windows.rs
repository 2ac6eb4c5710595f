//! Sends window results to the writer tasks, if the windows are sharded among more tasks than may
//! write results.
//!
//! ```text
//! columns of a row   group key bytes | key bytes | value optional bytes | any counts
//! ```

use bytes::Bytes;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_optional_bytes};
use streamgauge_protocol::partitioner::partition_for_key;

use super::Exchange;
use crate::operators::exchange::format::{Item, Row};

/// A window result that is sent to the task that writes it.
#[derive(Debug)]
pub struct WindowResult {
    /// Determines the partition of the derived topic.
    pub group_key: Bytes,
    pub key: Bytes,
    pub value: Option<Bytes>,
    /// See [`streamgauge_physical_plan::plan::COUNTS_HEADER`].
    pub counts: Option<Bytes>,
    pub timestamp: i64,
}

impl WindowResult {
    pub fn decode(row: &Row<'_>) -> Result<WindowResult, CodecError> {
        let columns = Bytes::copy_from_slice(row.columns);
        let mut reader = Reader::new("gathered result", &columns);
        Ok(WindowResult {
            group_key: columns.slice_ref(reader.bytes()?),
            key: columns.slice_ref(reader.bytes()?),
            value: reader.optional_bytes()?.map(|it| columns.slice_ref(it)),
            counts: (!reader.is_empty())
                .then(|| columns.slice(columns.len() - reader.remaining()..)),
            timestamp: row.position.event_time,
        })
    }
}

impl Exchange {
    /// Sends a window result to its writer task. Returns false if this task writes it itself.
    #[inline]
    pub fn send_result(
        &mut self,
        group_key: &[u8],
        (key, value, counts): (&[u8], Option<&[u8]>, Option<&[u8]>),
        position: Position,
    ) -> bool {
        if self.stages.gathered_windows().is_none() {
            return false;
        }
        let (layout, mut columns) = (&self.stages.layout, Vec::new());
        put_bytes(&mut columns, group_key);
        put_bytes(&mut columns, key);
        put_optional_bytes(&mut columns, value);
        columns.extend_from_slice(counts.unwrap_or_default());
        let row = Row {
            node: 0,
            side: 0,
            position,
            retracted_at: None,
            columns: &columns,
        };
        let (writers, target) = (
            layout.writers(),
            partition_for_key(group_key, layout.targets),
        );
        let writer = writers.start + target % (writers.end - writers.start);
        self.outbox.send(writer, &Item::Row(row));
        true
    }
}
