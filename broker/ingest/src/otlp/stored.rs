//! An export request as the value of a Kafka record, which the Collector's Kafka exporter writes.
//! No route or header names its signal and its encoding, so they follow from the value.

use super::json::{from_json, signal_of_json};
use super::sink::Sink;
use super::wire::{Message, Value};
use super::{Rejected, Signal, read};
use crate::Error;
use crate::batches::Record;

/// The flat records of one request, with the keys that the routes give them.
#[derive(Debug, Default)]
pub struct Flattened {
    pub keys: Vec<Option<Vec<u8>>>,
    pub values: Vec<Vec<u8>>,
    pub rejected: Option<Rejected>,
    /// False if an item has got the record's timestamp, for lack of a time.
    pub has_times: bool,
}

struct Collector {
    flattened: Flattened,
    timestamp: i64,
    bytes: usize,
    bytes_max: usize,
}

/// `None` if the value is no export request. The records may take `bytes_max` together.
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

/// The signals differ only in their items. A log record begins with a time, and the others with
/// bytes. Of those, only a span has numbers in the fields 7 and 8.
fn signal_of_protobuf(value: &[u8]) -> Option<Signal> {
    // This is the tag of field 1, and also a line feed that JSON may begin with.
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
        // A span may lack its trace id. The field 5 is its name, or the body of a log record.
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
