//! Reads an export request from a Kafka record's value, as the Collector's Kafka exporter writes
//! it. No route or header gives the signal and the encoding, so they are detected from the value.

use super::json::{from_json, signal_of_json};
use super::sink::Sink;
use super::wire::{Message, Value};
use super::{Rejected, Signal, read};
use crate::Error;
use crate::batches::Record;

/// The flat records of one request, with the same keys as over HTTP or gRPC.
#[derive(Debug, Default)]
pub struct Flattened {
    pub keys: Vec<Option<Vec<u8>>>,
    pub values: Vec<Vec<u8>>,
    pub rejected: Option<Rejected>,
    /// False if an item had no time and was given the Kafka record's timestamp.
    pub has_times: bool,
}

struct Collector {
    flattened: Flattened,
    timestamp: i64,
    bytes: usize,
    bytes_max: usize,
}

/// Converts an export request to flat records of at most `bytes_max` bytes in total. Returns `None`
/// if `value` is not an export request.
pub fn flatten(value: &[u8], timestamp: i64, bytes_max: usize) -> Option<Result<Flattened, Error>> {
    let (mut rejected, converted);
    let (request, signal) = match signal_of_protobuf(value) {
        Some(signal) => {
            rejected = None;
            (value, signal)
        }
        None => {
            let signal = signal_of_json(value)?;
            let json = crate::text::utf8(value).and_then(|it| from_json(it, signal, bytes_max));
            (converted, rejected) = match json {
                Ok(both) => both,
                Err(error) => return Some(Err(error)),
            };
            (&converted[..], signal)
        }
    };
    let mut collector = Collector {
        flattened: Flattened::default(),
        timestamp,
        bytes: 0,
        bytes_max,
    };
    let has_times = read(request, signal, &mut collector, &mut rejected);
    Some(has_times.map(|has_times| Flattened {
        rejected,
        has_times,
        ..collector.flattened
    }))
}

/// Detects the signal from the first item, since requests differ only in their items. Field 1 is a
/// time in a log record, and bytes in a span or metric. Of those two, only a span has numbers in
/// fields 7 and 8.
fn signal_of_protobuf(value: &[u8]) -> Option<Signal> {
    // A request begins with 0x0a, the tag of field 1. That is also a line feed, with which JSON may
    // begin, so the value must parse too.
    let request = Message::parse(value)
        .ok()
        .filter(|_| value.starts_with(b"\x0a"))?;
    let scopes = request.messages(1).flatten().flat_map(|it| it.messages(2));
    let Some(item) = scopes.flatten().flat_map(|it| it.messages(2)).next() else {
        return Some(Signal::Logs);
    };
    let item = item.ok()?;
    let is_number = |field| matches!(item.get(field), Some(Value::Number(_)));
    Some(match item.get(1) {
        Some(Value::Bytes(_)) if is_number(7) || is_number(8) => Signal::Traces,
        Some(Value::Bytes(_)) => Signal::Metrics,
        // A span without a trace id. Field 5 cannot decide: it is a span's name or a log's body.
        None if is_number(7) && is_number(8) && !is_number(11) => Signal::Traces,
        _ => Signal::Logs,
    })
}

impl Sink for Collector {
    fn now_ms(&self) -> i64 {
        self.timestamp.clamp(0, i64::MAX / 1_000_000)
    }

    fn needs_keys(&self) -> bool {
        false
    }

    fn count_discarded(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        self.check_size(0)
    }

    fn check_size(&self, bytes: usize) -> Result<(), Error> {
        let bytes_max = self.bytes_max;
        match self.bytes + bytes > bytes_max {
            true => Err(Error::Expanded { bytes_max }),
            false => Ok(()),
        }
    }

    fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        let value = record.value.unwrap_or_default();
        self.count_discarded(
            value.len() + record.key.map_or(0, <[u8]>::len) + 2 * size_of::<Vec<u8>>(),
        )?;
        self.flattened.keys.push(record.key.map(<[u8]>::to_vec));
        self.flattened.values.push(value.to_vec());
        Ok(())
    }
}
