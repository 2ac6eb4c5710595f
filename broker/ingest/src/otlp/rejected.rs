//! The items of a request that cannot be stored, and the `partial_success` that reports them.
//!
//! An invalid value rejects the log record, span or data point that contains it. In a resource,
//! scope or metric, it rejects all items that share the value. The whole request fails only if it
//! cannot be split into items, or exceeds a request-level limit.

use std::fmt;

use serde_json::json;

use super::wire::{Malformed, VARINT, put_bytes, put_tag, put_varint};
use super::{Encoding, Signal};
use crate::error::{Error, Fault};

/// The items of a request that were left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// The number of rejected items. 0 for a warning that the request has no known OTLP field.
    pub items: usize,
    /// The error of the first rejected item: its position, the reason, and how to fix it.
    pub cause: Error,
}

impl Fault {
    /// Returns an item's error as `Ok(Some(_))`, and one that fails the request as `Err`.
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
    /// The 1-based position of the first affected item.
    pub position: usize,
    /// "resource", "scope" or "metric" if the error is in that shared part. `None` if in the item.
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
    /// Adds `items` to the count in `all`. Only the first error is kept as the cause.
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
