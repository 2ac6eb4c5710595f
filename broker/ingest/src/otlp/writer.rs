//! Writes the JSON of flat records: the fields and the attribute values that all signals share.

use std::io::Write;

use base64::Engine;
use crc_fast::{CrcAlgorithm, checksum};
use serde::Serialize;

use super::Signal;
use super::rejected::{Place, Rejected};
use super::sink::Sink;
use super::wire::{Message, Value};
use crate::Error;
use crate::batches::Record;
use crate::error::Fault;
use crate::json::BASE64;

/// The deepest nesting of lists and maps in an attribute or a log body.
pub(super) const DEPTH_MAX: usize = 32;

type Result<T = (), E = Fault> = std::result::Result<T, E>;

/// The fields that all records of one resource and scope share.
#[derive(Default)]
pub(super) struct Origin<'b> {
    /// The attribute `service.name`.
    service: &'b [u8],
    /// The resource's attributes as a JSON object.
    resource: Vec<u8>,
    pub resource_hash: u64,
    resource_error: Option<Error>,
    scope: &'b [u8],
    pub scope_hash: u64,
    scope_error: Option<Error>,
}

/// Writes flat records as JSON. Every value is followed by a comma, and closing a container
/// replaces the last one.
pub(super) struct Writer<'w> {
    sink: &'w mut dyn Sink,
    signal: Signal,
    rejected: &'w mut Option<Rejected>,
    out: Vec<u8>,
    /// The number of items processed so far, whether stored or rejected.
    items: usize,
    /// False once an item without a timestamp has been seen.
    pub has_times: bool,
}

impl<'w> Writer<'w> {
    pub fn new(
        sink: &'w mut dyn Sink,
        signal: Signal,
        rejected: &'w mut Option<Rejected>,
    ) -> Writer<'w> {
        Writer {
            sink,
            signal,
            rejected,
            out: Vec::new(),
            items: 0,
            has_times: true,
        }
    }

    /// The number of the current item, from 1.
    pub fn position(&self) -> usize {
        self.items + 1
    }

    pub fn origin<'b>(&mut self, resource: &Message<'b>) -> Result<Origin<'b>, Error> {
        let mut origin = Origin::default();
        for attribute in resource.messages(1) {
            let attribute = attribute?;
            if attribute.bytes(1)? == b"service.name" {
                origin.service = attribute.message(2)?.bytes(1)?;
            }
        }
        self.out.clear();
        let written = self.map(resource, 1, 0).and_then(|hash| {
            self.sink.check_size(self.out.len())?;
            (origin.resource, origin.resource_hash) = (self.out.clone(), hash);
            Ok(())
        });
        origin.resource_error = Fault::split(written)?;
        Ok(origin)
    }

    pub fn set_scope<'b>(&self, origin: &mut Origin<'b>, name: &'b [u8]) -> Result<(), Error> {
        (origin.scope, origin.scope_hash) = (name, hash_of(name));
        let fits = self.sink.check_size(name.len());
        origin.scope_error = Fault::split(fits.map_err(Fault::from))?;
        Ok(())
    }

    /// Runs `write` to add one item's record. Rejects the item if that fails, or if its resource or
    /// scope is invalid.
    pub fn item(
        &mut self,
        origin: &Origin<'_>,
        write: impl FnOnce(&mut Self) -> Result,
    ) -> Result<(), Error> {
        if let Some(error) = &origin.resource_error {
            self.reject(Some("resource"), error);
        } else if let Some(error) = &origin.scope_error {
            self.reject(Some("scope"), error);
        } else if let Some(error) = Fault::split(write(self))? {
            self.sink.count_discarded(self.out.len())?;
            self.reject(None, &error);
        }
        self.items += 1;
        Ok(())
    }

    fn reject(&mut self, shared: Option<&'static str>, error: &Error) {
        let place = Place {
            signal: self.signal,
            position: self.position(),
            shared,
        };
        Rejected::add(self.rejected, 1, &place, error);
    }

    /// Begins a record, and returns its timestamp. A time of 0 is unknown, and becomes the time of
    /// the request.
    pub fn begin(&mut self, time_ns: u64, origin: &Origin<'_>) -> Result<i64> {
        self.has_times &= time_ns != 0;
        let time_ns = match time_ns {
            0 => self.sink.now_ms().unsigned_abs() * 1_000_000,
            known => known,
        };
        self.out.clear();
        self.out.push(b'{');
        self.time("time", time_ns);
        self.text("service", origin.service)?;
        Ok((time_ns / 1_000_000).cast_signed())
    }

    pub fn finish(&mut self, origin: &Origin<'_>, timestamp: i64, key: Option<&[u8]>) -> Result {
        if key.is_none() && self.sink.needs_keys() {
            return Err(Fault::invalid_item(
                "has no trace id, which a compacted topic needs as the key; send one, or set the \
                 topic's cleanup.policy to delete",
            ));
        }
        self.text("scope", origin.scope)?;
        self.name("resource");
        self.out.extend_from_slice(&origin.resource);
        self.close(b'}');
        self.out.pop();
        self.sink.push(&Record {
            key,
            timestamp: Some(timestamp),
            ..Record::of(&self.out)
        })?;
        Ok(())
    }

    #[inline]
    pub fn name(&mut self, name: &'static str) {
        for part in ["\"", name, "\":"] {
            self.out.extend_from_slice(part.as_bytes());
        }
    }

    /// Writes a number, a boolean or a string. JSON has no NaN or infinity, so they become null.
    pub fn scalar(&mut self, value: impl Serialize) {
        // Writing to a `Vec` cannot fail.
        drop(serde_json::to_writer(&mut self.out, &value));
        self.out.push(b',');
    }

    pub fn field(&mut self, name: &'static str, value: impl Serialize) {
        self.name(name);
        self.scalar(value);
    }

    fn string(&mut self, bytes: &[u8]) -> Result {
        self.sink.check_size(self.out.len() + bytes.len())?;
        let is_plain = |byte: &u8| (b' '..0x7f).contains(byte) & (*byte != b'"') & (*byte != b'\\');
        match bytes.iter().fold(true, |all, it| all & is_plain(it)) {
            true => self.quoted(bytes),
            false => self.scalar(String::from_utf8_lossy(bytes)),
        }
        Ok(())
    }

    /// Writes a string that needs no escapes.
    fn quoted(&mut self, bytes: &[u8]) {
        self.out.push(b'"');
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\",");
    }

    /// Writes a string field unless it is empty.
    pub fn text(&mut self, name: &'static str, bytes: &[u8]) -> Result {
        if bytes.is_empty() {
            return Ok(());
        }
        self.name(name);
        self.string(bytes)
    }

    /// Writes a time in RFC 3339 unless it is 0.
    pub fn time(&mut self, name: &'static str, time_ns: u64) {
        if let Ok(time) = jiff::Timestamp::from_nanosecond(time_ns.into())
            && time_ns != 0
        {
            self.name(name);
            drop(write!(self.out, "\"{time:.9}\","));
        }
    }

    /// Writes a trace or span id unless it is empty or all zeros, which means that there is none.
    pub fn id(&mut self, name: &'static str, id: &[u8]) -> Result {
        if let Some(hex) = hex_id(id)? {
            self.hex(name, &hex);
        }
        Ok(())
    }

    pub fn hex(&mut self, name: &'static str, hex: &Hex) {
        self.name(name);
        self.quoted(hex.as_bytes());
    }

    /// Writes the attributes in a field of a message. For a metric, returns a hash that ignores
    /// their order.
    pub fn attributes(&mut self, message: &Message<'_>, field: u32) -> Result<u64> {
        self.name("attributes");
        self.map(message, field, 0)
    }

    pub fn object(&mut self, members: impl FnOnce(&mut Self) -> Result) -> Result {
        self.out.push(b'{');
        members(self)?;
        self.close(b'}');
        Ok(())
    }

    pub fn array<T, E: Into<Fault>>(
        &mut self,
        elements: impl Iterator<Item = Result<T, E>>,
        mut write: impl FnMut(&mut Self, T) -> Result,
    ) -> Result {
        self.out.push(b'[');
        for element in elements {
            self.sink.check_size(self.out.len())?;
            write(self, element.map_err(Into::into)?)?;
        }
        self.close(b']');
        Ok(())
    }

    fn close(&mut self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.extend_from_slice(&[bracket, b',']);
    }

    fn map(&mut self, message: &Message<'_>, field: u32, depth: usize) -> Result<u64> {
        let mut hash = 0u64;
        self.object(|writer| {
            for pair in message.messages_below::<3>(field) {
                let (pair, start) = (pair?, writer.out.len());
                writer.string(pair.bytes(1)?)?;
                writer.out.pop();
                writer.out.push(b':');
                writer.any(&Message::<8>::parse_below(pair.bytes(2)?)?, depth)?;
                if depth == 0 && writer.signal == Signal::Metrics {
                    hash = hash.wrapping_add(hash_of(&writer.out[start..]));
                }
            }
            Ok(())
        })?;
        Ok(hash)
    }

    /// Writes an `AnyValue`. Bytes become base64.
    pub fn any<const FIELDS: usize>(
        &mut self,
        value: &Message<'_, FIELDS>,
        depth: usize,
    ) -> Result {
        if depth > DEPTH_MAX {
            return Err(Fault::invalid_item(format!(
                "has a value that is nested more than {DEPTH_MAX} levels deep; flatten it, or \
                 send it as a string"
            )));
        }
        match (1..=7).find_map(|field| Some((field, value.get(field)?))) {
            Some((1, Value::Bytes(text))) => self.string(text)?,
            Some((2, Value::Number(truth))) => self.scalar(truth != 0),
            Some((3, Value::Number(bits))) => self.scalar(bits.cast_signed()),
            Some((4, Value::Number(bits))) => self.scalar(f64::from_bits(bits)),
            Some((5, _)) => {
                let elements = value.message(5)?.messages(1);
                self.array(elements, |writer, element| writer.any(&element, depth + 1))?;
            }
            Some((6, _)) => drop(self.map(&value.message(6)?, 1, depth + 1)?),
            Some((7, Value::Bytes(bytes))) => {
                self.sink.check_size(bytes.len())?;
                self.string(BASE64.encode(bytes).as_bytes())?;
            }
            Some(_) => return Err(super::wire::Malformed.into()),
            None => self.scalar(()),
        }
        Ok(())
    }
}

/// Hashes bytes. Record keys contain the result, so it must not change between releases.
pub(crate) fn hash_of(bytes: &[u8]) -> u64 {
    // Mix the CRC with SplitMix64's finaliser: a CRC is linear, so sums of CRCs would collide.
    let mut hash = checksum(CrcAlgorithm::Crc64Nvme, bytes);
    hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

/// An id in hexadecimal: a buffer of digits, and how many of them are used.
pub(super) struct Hex([u8; 32], usize);

impl Hex {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

pub(super) fn hex_id(id: &[u8]) -> Result<Option<Hex>> {
    if id.len() > 16 {
        return Err(Fault::invalid_item(
            "has an id of more than 16 bytes; send 16 bytes as a trace id, and 8 as a span id",
        ));
    }
    let mut hex = Hex([0; 32], 2 * id.len());
    for (digits, byte) in hex.0.as_chunks_mut::<2>().0.iter_mut().zip(id) {
        digits.copy_from_slice(
            &[byte >> 4, byte & 15].map(|it| b"0123456789abcdef"[usize::from(it)]),
        );
    }
    Ok(id.iter().any(|it| *it != 0).then_some(hex))
}
