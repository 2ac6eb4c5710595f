//! The items of a request that cannot be stored, and the `partial_success` that reports them.
//!
//! A value that cannot be stored rejects the log record, span or data point that has it. In a
//! resource, scope or metric, it rejects all items that share it. The whole request fails only if
//! it cannot be taken apart into items, or exceeds a limit of requests.

use std::fmt;

use serde_json::json;

use super::wire::{Malformed, VARINT, put_bytes, put_tag, put_varint};
use super::{Encoding, Signal};
use crate::error::{Error, Fault};

/// The items of a request that were left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// Zero if the request has nothing that OTLP knows.
    pub items: usize,
    /// The position of one of them, why it was rejected, and the remedy.
    pub cause: Error,
}

impl Fault {
    /// Separates the error that rejects items from the one that fails the request.
    pub(super) fn split(result: Result<(), Fault>) -> Result<Option<Error>, Error> {
        match result {
            Ok(()) => Ok(None),
            Err(Fault::Item(error)) => Ok(Some(error)),
            Err(Fault::Request(error)) => Err(error),
            Err(Fault::Malformed) => Err(Malformed.into()),
        }
    }
}

/// The part of a request that has an error.
pub(super) struct Place {
    pub signal: Signal,
    /// The number of the first item that it affects, from 1.
    pub position: usize,
    /// The resource, scope or metric, unless the error is in the item itself.
    pub shared: Option<&'static str>,
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(shared) = self.shared {
            write!(formatter, "the {shared} of ")?;
        }
        write!(formatter, "{} {}", self.signal.item(), self.position)
    }
}

impl Rejected {
    /// Counts items, and keeps the first cause.
    pub(super) fn add(all: &mut Option<Rejected>, items: usize, place: &Place, error: &Error) {
        match all {
            _ if items == 0 => {}
            Some(all) => all.items += items,
            None => {
                let cause = error.clone().at(place);
                *all = Some(Rejected { items, cause });
            }
        }
    }

    /// The export response with `partial_success`.
    pub fn response(&self, signal: Signal, encoding: Encoding) -> Vec<u8> {
        let Rejected { items, cause } = self;
        let message = match items {
            0 | 1 => cause.to_string(),
            _ => format!(
                "{items} {}s were rejected; for example, {cause}",
                signal.item()
            ),
        };
        match encoding {
            Encoding::Json => {
                let count = match signal {
                    Signal::Logs => "rejectedLogRecords",
                    Signal::Traces => "rejectedSpans",
                    Signal::Metrics => "rejectedDataPoints",
                };
                // Protobuf's JSON mapping writes 64-bit integers as strings.
                let partial = json!({ count: items.to_string(), "errorMessage": message });
                format!("{}\n", json!({ "partialSuccess": partial })).into_bytes()
            }
            Encoding::Protobuf => {
                let (mut partial, mut response) = (Vec::new(), Vec::new());
                put_tag(&mut partial, 1, VARINT);
                put_varint(&mut partial, *items as u64);
                put_bytes(&mut partial, 2, message.as_bytes());
                put_bytes(&mut response, 1, &partial);
                response
            }
        }
    }
}
