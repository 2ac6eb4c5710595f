//! Length validation: walks a message body before the `kafka_protocol` crate decodes it, and checks
//! that every length fits in the remaining bytes.
//!
//! The crate calls `Vec::with_capacity` with the count from the wire, so eight hostile bytes would
//! abort the process. After this walk, decoding allocates no more than a small multiple of the
//! frame, and for a response at most [`RESPONSE_MEMORY_BYTES_MAX`]. Bytes after the body are
//! tolerated, as in Kafka.

#[cfg(test)]
mod response_tests;
mod responses;
mod schema;
#[cfg(test)]
mod tests;

use kafka_protocol::protocol::StrBytes;

use crate::varint;
use crate::versions::Api;
use schema::{Field, Kind, array, blob, fixed, numbers, text, texts};

/// The maximum total number of array elements and tagged fields in one request.
pub const ELEMENTS_MAX: usize = 250_000;
/// The number of unknown tagged fields (from newer clients) allowed in a request of any size.
const UNKNOWN_TAGS_FREE: usize = 64;
/// A request may have one more unknown tagged field per this many body bytes. `kafka_protocol`
/// stores them in a map whose first entry allocates 408 bytes, the worst memory amplification of
/// any field. A partition in a Fetch request is longer than this, so newer clients may add a field
/// to each.
const UNKNOWN_TAG_BODY_BYTES: usize = 16;

/// The most memory that decoding one response may allocate. Strings and records are slices of the
/// frame and do not count. This is enough for about a million partitions, topics or config entries.
pub const RESPONSE_MEMORY_BYTES_MAX: usize = 256 << 20;
/// Upper bound on the size of a decoded structure, apart from untagged structures that it embeds.
const STRUCTURE_MEMORY_BYTES: usize = 256;
/// The size of one node of the map in which `kafka_protocol` stores unknown tagged fields.
const UNKNOWN_TAG_MEMORY_BYTES: usize = 408;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    #[error("length or count {0} does not fit the bytes that remain")]
    Length(i64),
    #[error("a text of {0} bytes, more than 32767")]
    Text(i64),
    #[error("message ends inside a field")]
    Truncated,
    #[error("more than {ELEMENTS_MAX} elements")]
    Elements,
    #[error("decoding could take more than {RESPONSE_MEMORY_BYTES_MAX} bytes of memory")]
    Memory,
    #[error("a varint is longer than 5 bytes")]
    Varint,
    #[error("tagged field {0} does not fill its size")]
    Tag(u32),
    #[error("more unknown tagged fields than a message of this size may have")]
    UnknownTags,
    #[error("no layout for api key {0}")]
    NoLayout(i16),
}

/// Validates the lengths in a request body. `version` is the version from the request header. The
/// caller must have checked that it is supported.
pub fn check_request(api: &Api, version: i16, body: &[u8]) -> Result<(), GuardError> {
    let fields = schema::fields(api.key).ok_or(GuardError::NoLayout(api.key))?;
    let mut walk = Walk {
        version,
        flexible: api.is_flexible(version),
        budget: Budget::of_request(body),
        rest: body,
    };
    walk.structure(fields)
}

/// Checks the body of a response, and returns an upper bound on the bytes that decoding allocates.
/// `version` must be served.
pub fn check_response(api: &Api, version: i16, body: &[u8]) -> Result<usize, GuardError> {
    let fields = responses::fields(api.name).ok_or(GuardError::NoLayout(api.key))?;
    let mut walk = Walk {
        version,
        flexible: api.is_flexible(version),
        budget: Budget::RESPONSE,
        rest: body,
    };
    walk.structure(fields)?;
    Ok(RESPONSE_MEMORY_BYTES_MAX - walk.budget.memory_bytes)
}

/// Validates a consumer's subscription, which responses carry as opaque bytes. `body` starts after
/// the version field (0 to 3).
pub fn check_subscription(version: i16, body: &[u8]) -> Result<(), GuardError> {
    const FIELDS: &[Field] = &[
        texts(),                   // topics
        blob(),                    // user_data
        TOPIC_PARTITIONS.since(1), // owned_partitions
        fixed(4).since(2),         // generation_id
        text().since(3),           // rack_id
    ];
    check_embedded(FIELDS, version, body)
}

/// Like [`check_subscription`], for a consumer's assignment.
pub fn check_assignment(version: i16, body: &[u8]) -> Result<(), GuardError> {
    const FIELDS: &[Field] = &[TOPIC_PARTITIONS, blob()];
    check_embedded(FIELDS, version, body)
}

const TOPIC_PARTITIONS: Field = array(&[text(), numbers(4)]);

fn check_embedded(fields: &'static [Field], version: i16, body: &[u8]) -> Result<(), GuardError> {
    let mut walk = Walk {
        version,
        flexible: false,
        budget: Budget::RESPONSE,
        rest: body,
    };
    walk.structure(fields)
}

/// Checks the tagged fields of a header; returns how many bytes they take.
pub fn check_tags(bytes: &[u8]) -> Result<usize, GuardError> {
    let mut walk = Walk {
        version: 0,
        flexible: true,
        budget: Budget::of_request(bytes),
        rest: bytes,
    };
    walk.structure(&[])?;
    Ok(bytes.len() - walk.rest.len())
}

struct Walk<'a> {
    version: i16,
    flexible: bool,
    budget: Budget,
    rest: &'a [u8],
}

/// The limits that remain for the rest of a message.
struct Budget {
    elements: usize,
    unknown_tags: usize,
    memory_bytes: usize,
    /// The maximum length of each string.
    text_bytes_max: i64,
}

impl Budget {
    /// A response is limited only by memory: it may list a whole cluster, or a long config value.
    const RESPONSE: Budget = Budget {
        elements: usize::MAX,
        unknown_tags: usize::MAX,
        memory_bytes: RESPONSE_MEMORY_BYTES_MAX,
        text_bytes_max: i64::MAX,
    };

    fn of_request(body: &[u8]) -> Budget {
        Budget {
            elements: ELEMENTS_MAX,
            unknown_tags: UNKNOWN_TAGS_FREE + body.len() / UNKNOWN_TAG_BODY_BYTES,
            memory_bytes: usize::MAX,
            // Kafka's limit on strings, although the compact encoding could express longer ones.
            text_bytes_max: i64::from(i16::MAX),
        }
    }

    fn spend_elements(&mut self, count: usize) -> Result<(), GuardError> {
        let left = self.elements.checked_sub(count);
        self.elements = left.ok_or(GuardError::Elements)?;
        Ok(())
    }

    fn spend_unknown_tag(&mut self) -> Result<(), GuardError> {
        let left = self.unknown_tags.checked_sub(1);
        self.unknown_tags = left.ok_or(GuardError::UnknownTags)?;
        self.spend_memory(UNKNOWN_TAG_MEMORY_BYTES)
    }

    fn spend_memory(&mut self, bytes: usize) -> Result<(), GuardError> {
        let left = self.memory_bytes.checked_sub(bytes);
        self.memory_bytes = left.ok_or(GuardError::Memory)?;
        Ok(())
    }
}

impl Walk<'_> {
    /// Validates a structure. The recursion depth is bounded by the schema, not by the input.
    fn structure(&mut self, fields: &'static [Field]) -> Result<(), GuardError> {
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                self.value(&field.kind)?;
            }
        }
        if self.flexible {
            self.tags(fields)
        } else {
            Ok(())
        }
    }

    fn value(&mut self, kind: &Kind) -> Result<(), GuardError> {
        match *kind {
            Kind::Fixed(bytes) => self.skip(bytes),
            Kind::Text => {
                let length = if self.flexible {
                    self.compact()?
                } else {
                    i64::from(i16::from_be_bytes(self.take()?))
                };
                if length > self.budget.text_bytes_max {
                    return Err(GuardError::Text(length));
                }
                self.skip_length(length)
            }
            Kind::Blob => {
                let length = self.length()?;
                self.skip_length(length)
            }
            Kind::Array(fields) => {
                let count = self.count(1, STRUCTURE_MEMORY_BYTES)?;
                (0..count).try_for_each(|_| self.structure(fields))
            }
            Kind::Texts => {
                let count = self.count(1, size_of::<StrBytes>())?;
                (0..count).try_for_each(|_| self.value(&Kind::Text))
            }
            Kind::Numbers(bytes) => {
                let count = self.count(bytes, bytes)?;
                self.skip(count * bytes)
            }
            Kind::Structure(fields) => {
                self.budget.spend_memory(STRUCTURE_MEMORY_BYTES)?;
                self.structure(fields)
            }
            Kind::NullableStructure(fields) => match i8::from_be_bytes(self.take()?) {
                1 => self.structure(fields),
                // Unlike Kafka, `kafka_protocol` reads any marker other than 1 as null.
                _ => Ok(()),
            },
        }
    }

    /// Reads the count of an array and charges it to the budget. Both sizes are per element.
    fn count(&mut self, wire_bytes_min: usize, memory_bytes: usize) -> Result<usize, GuardError> {
        let length = self.length()?;
        // -1 is null. The decoder checks whether null is allowed.
        let count = match usize::try_from(length) {
            Ok(count) => count,
            Err(_) if length == -1 => return Ok(0),
            Err(_) => return Err(GuardError::Length(length)),
        };
        if count > self.rest.len() / wire_bytes_min {
            return Err(GuardError::Length(length));
        }
        self.budget.spend_elements(count)?;
        self.budget
            .spend_memory(count.saturating_mul(memory_bytes))?;
        Ok(count)
    }

    fn tags(&mut self, fields: &'static [Field]) -> Result<(), GuardError> {
        let count = self.unsigned()?;
        // A tagged field takes two bytes at least.
        if count as usize > self.rest.len() / 2 {
            return Err(GuardError::Length(i64::from(count)));
        }
        self.budget.spend_elements(count as usize)?;
        for _ in 0..count {
            let tag = self.unsigned()?;
            let size = self.unsigned()?;
            let (value, after) = self
                .rest
                .split_at_checked(size as usize)
                .ok_or(GuardError::Length(i64::from(size)))?;
            // The decoder reads a known tag by its type and ignores its size field, so check that
            // the value has exactly that size.
            if let Some(field) = fields
                .iter()
                .find(|field| field.tag == Some(tag) && field.is_in(self.version))
            {
                self.rest = value;
                self.value(&field.kind)?;
                if !self.rest.is_empty() {
                    return Err(GuardError::Tag(tag));
                }
            } else {
                self.budget.spend_unknown_tag()?;
            }
            self.rest = after;
        }
        Ok(())
    }

    /// Reads the length prefix of a bytes field or an array. Null is -1.
    fn length(&mut self) -> Result<i64, GuardError> {
        if self.flexible {
            self.compact()
        } else {
            Ok(i64::from(i32::from_be_bytes(self.take()?)))
        }
    }

    fn compact(&mut self) -> Result<i64, GuardError> {
        Ok(i64::from(self.unsigned()?) - 1)
    }

    fn unsigned(&mut self) -> Result<u32, GuardError> {
        let error = match self.rest.len() {
            ..5 => GuardError::Truncated,
            _ => GuardError::Varint,
        };
        varint::take32(&mut self.rest).ok_or(error)
    }

    fn skip_length(&mut self, length: i64) -> Result<(), GuardError> {
        match usize::try_from(length) {
            Ok(bytes) => self.skip(bytes).map_err(|_| GuardError::Length(length)),
            Err(_) if length == -1 => Ok(()),
            Err(_) => Err(GuardError::Length(length)),
        }
    }

    fn skip(&mut self, bytes: usize) -> Result<(), GuardError> {
        self.rest = self.rest.get(bytes..).ok_or(GuardError::Truncated)?;
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], GuardError> {
        let (taken, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(GuardError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }
}
