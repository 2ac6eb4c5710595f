//! Monitoring, version 0: Streamgauge's own Kafka API. It tunnels a request to the broker's HTTP
//! API, so that a command connected as a Kafka client can make the same requests as the web UI.
//!
//! ```text
//! request:   method string │ target string │ body nullable bytes │ tags
//! response:  status i16 │ body nullable bytes │ tags
//! ```
//!
//! Method, target and status are as in HTTP, such as `GET /api/jobs` and 200. Bodies are JSON. Add
//! new operations as new targets: a second message version would be hard to introduce, because
//! ApiVersions responses do not list this API.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, StrBytes, VersionRange,
};

use crate::varint;
use crate::versions::MONITORING;

const ONLY_VERSION: VersionRange = VersionRange { min: 0, max: 0 };
/// An upper bound on a message's size without its strings and body. It only sizes buffers.
const REST_BYTES_MAX: usize = 18;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct MonitoringRequest {
    pub method: StrBytes,
    /// The URL path and query string.
    pub target: StrBytes,
    pub body: Option<Bytes>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct MonitoringResponse {
    pub status: i16,
    pub body: Option<Bytes>,
}

impl Message for MonitoringRequest {
    const VERSIONS: VersionRange = ONLY_VERSION;
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl Message for MonitoringResponse {
    const VERSIONS: VersionRange = ONLY_VERSION;
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl Request for MonitoringRequest {
    const KEY: i16 = MONITORING;
    type Response = MonitoringResponse;
}

impl HeaderVersion for MonitoringRequest {
    fn header_version(_: i16) -> i16 {
        2
    }
}

impl HeaderVersion for MonitoringResponse {
    fn header_version(_: i16) -> i16 {
        1
    }
}

impl Decodable for MonitoringRequest {
    fn decode<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
        let method = string(buf)?;
        let target = string(buf)?;
        let body = nullable_bytes(buf)?;
        skip_tags(buf)?;
        Ok(Self {
            method,
            target,
            body,
        })
    }
}

impl Encodable for MonitoringRequest {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _: i16) -> Result<()> {
        put_nullable(buf, Some(self.method.as_bytes()))?;
        put_nullable(buf, Some(self.target.as_bytes()))?;
        put_nullable(buf, self.body.as_deref())?;
        buf.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, _: i16) -> Result<usize> {
        let body = self.body.as_ref().map_or(0, Bytes::len);
        Ok(self.method.len() + self.target.len() + body + REST_BYTES_MAX)
    }
}

impl Decodable for MonitoringResponse {
    fn decode<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
        let status = buf.try_get_i16()?;
        let body = nullable_bytes(buf)?;
        skip_tags(buf)?;
        Ok(Self { status, body })
    }
}

impl Encodable for MonitoringResponse {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _: i16) -> Result<()> {
        buf.put_i16(self.status);
        put_nullable(buf, self.body.as_deref())?;
        buf.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, _: i16) -> Result<usize> {
        Ok(self.body.as_ref().map_or(0, Bytes::len) + REST_BYTES_MAX)
    }
}

fn unsigned_varint<B: ByteBuf>(buf: &mut B) -> Result<usize> {
    let value = varint::read(|| buf.try_get_u8())?.and_then(|it| u32::try_from(it).ok());
    Ok(value.context("a varint has more than 32 bits")? as usize)
}

/// Skips all tagged fields, since these messages define none.
fn skip_tags<B: ByteBuf>(buf: &mut B) -> Result<()> {
    for _ in 0..unsigned_varint(buf)? {
        let _tag = unsigned_varint(buf)?;
        let size = unsigned_varint(buf)?;
        buf.try_get_bytes(size)?;
    }
    Ok(())
}

/// Reads a compact string. Null is read as the empty string.
fn string<B: ByteBuf>(buf: &mut B) -> Result<StrBytes> {
    Ok(StrBytes::from_utf8(
        nullable_bytes(buf)?.unwrap_or_default(),
    )?)
}

fn nullable_bytes<B: ByteBuf>(buf: &mut B) -> Result<Option<Bytes>> {
    let length = unsigned_varint(buf)?.checked_sub(1);
    length
        .map(|length| Ok(buf.try_get_bytes(length)?))
        .transpose()
}

/// Writes compact bytes or a compact string.
fn put_nullable<B: ByteBufMut>(buf: &mut B, bytes: Option<&[u8]>) -> Result<()> {
    let Some(bytes) = bytes else {
        buf.put_u8(0);
        return Ok(());
    };
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    ensure!(length < i32::MAX as u32, "{length} bytes are too many");
    varint::put(buf, u64::from(length) + 1);
    buf.put_slice(bytes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_cuts<M: Decodable + Encodable + PartialEq + std::fmt::Debug>(message: &M) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes, 0).unwrap();
        assert!(message.compute_size(0).unwrap() >= bytes.len());
        let bytes = Bytes::from(bytes);
        assert_eq!(M::decode(&mut bytes.clone(), 0).unwrap(), *message);
        for length in 0..bytes.len() {
            let mut cut = bytes.slice(..length);
            assert!(M::decode(&mut cut, 0).is_err(), "{length}");
        }
    }

    #[test]
    fn messages_read_back_as_they_were_written_and_cuts_are_refused() {
        for body in [None, Some(Bytes::from(vec![b'x'; 300]))] {
            check_cuts(&MonitoringRequest {
                method: StrBytes::from_static_str("GET"),
                target: StrBytes::from_static_str("/api/jobs"),
                body: body.clone(),
            });
            check_cuts(&MonitoringResponse { status: 200, body });
        }
    }
}
