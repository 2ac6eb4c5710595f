//! ShareFetch and ShareAcknowledge, versions 1 and 2. Version 2 adds a strict record limit
//! (KIP-1206) and the renewal of locks (KIP-1222). Its fields are in brackets:
//!
//! ```text
//! ShareFetch:        group id? │ member id? │ session epoch i32 │ max wait i32 │ min bytes i32
//!                    │ max bytes i32 │ max records i32 │ batch size i32
//!                    │ [acquire mode i8 │ renews bool] │ topics │ forgotten topics │ tags
//! ShareAcknowledge:  group id? │ member id? │ session epoch i32 │ [renews bool] │ topics │ tags
//!     response:      throttle time i32 │ error code i16 │ error message? │ [lock timeout i32]
//!                    │ topics │ endpoints │ tags
//! ```
//!
//! The structures in the arrays, and the response of ShareFetch, are those of version 1. The broker
//! writes that response with [`crate::share_fetch_response`].

use anyhow::{Result, ensure};
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
    ShareFetchResponse,
};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, Request};

use super::{
    Newer, array, encoded_size, flexible_messages, nullable_string, put_array, put_nullable_string,
    skip_tags,
};

/// The only version that the message crate has.
const CRATE_VERSION: i16 = 1;
const RENEWAL_VERSION: i16 = 2;

/// A ShareFetch request.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShareFetch {
    pub request: ShareFetchRequest,
    /// [`Self::BATCH_OPTIMIZED`] or [`Self::RECORD_LIMIT`]. Other values are not refused here.
    pub share_acquire_mode: i8,
    /// Whether some of the acknowledgements renew locks.
    pub is_renew_ack: bool,
}

impl ShareFetch {
    /// `max_records` may be exceeded up to the end of a batch. Version 1 has only this mode.
    pub const BATCH_OPTIMIZED: i8 = 0;
    /// No more than `max_records` are acquired.
    pub const RECORD_LIMIT: i8 = 1;
}

/// A ShareAcknowledge request.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShareAcknowledge {
    pub request: ShareAcknowledgeRequest,
    /// Whether some of the acknowledgements renew locks.
    pub is_renew_ack: bool,
}

/// A ShareAcknowledge response.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShareAcknowledged {
    pub response: ShareAcknowledgeResponse,
    /// Version 1 leaves it out.
    pub acquisition_lock_timeout_ms: i32,
}

flexible_messages!(ShareFetch, Newer<ShareFetchResponse>, 1, 2);
flexible_messages!(ShareAcknowledge, ShareAcknowledged, 1, 2);

impl Request for ShareFetch {
    const KEY: i16 = ShareFetchRequest::KEY;
    type Response = Newer<ShareFetchResponse>;
}

impl Request for ShareAcknowledge {
    const KEY: i16 = ShareAcknowledgeRequest::KEY;
    type Response = ShareAcknowledged;
}

impl Decodable for ShareFetch {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let request = ShareFetchRequest::default()
            .with_group_id(nullable_string(buf)?.map(GroupId))
            .with_member_id(nullable_string(buf)?)
            .with_share_session_epoch(buf.try_get_i32()?)
            .with_max_wait_ms(buf.try_get_i32()?)
            .with_min_bytes(buf.try_get_i32()?)
            .with_max_bytes(buf.try_get_i32()?)
            .with_max_records(buf.try_get_i32()?)
            .with_batch_size(buf.try_get_i32()?);
        let (share_acquire_mode, is_renew_ack) = match version >= RENEWAL_VERSION {
            true => (buf.try_get_i8()?, buf.try_get_u8()? != 0),
            false => (Self::BATCH_OPTIMIZED, false),
        };
        let request = request
            .with_topics(structures(buf)?)
            .with_forgotten_topics_data(structures(buf)?);
        skip_tags(buf)?;
        Ok(Self {
            request,
            share_acquire_mode,
            is_renew_ack,
        })
    }
}

impl Encodable for ShareFetch {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let request = &self.request;
        put_nullable_string(buf, request.group_id.as_ref().map(|id| id.as_str()))?;
        put_nullable_string(buf, request.member_id.as_deref())?;
        buf.put_i32(request.share_session_epoch);
        buf.put_i32(request.max_wait_ms);
        buf.put_i32(request.min_bytes);
        buf.put_i32(request.max_bytes);
        buf.put_i32(request.max_records);
        buf.put_i32(request.batch_size);
        if version >= RENEWAL_VERSION {
            buf.put_i8(self.share_acquire_mode);
        }
        put_renewal(buf, self.is_renew_ack, version)?;
        put_array(buf, &request.topics, CRATE_VERSION)?;
        put_array(buf, &request.forgotten_topics_data, CRATE_VERSION)?;
        buf.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}

impl Decodable for Newer<ShareFetchResponse> {
    fn decode<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
        ShareFetchResponse::decode(buf, CRATE_VERSION).map(Newer)
    }
}

impl Encodable for Newer<ShareFetchResponse> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _: i16) -> Result<()> {
        self.0.encode(buf, CRATE_VERSION)
    }

    fn compute_size(&self, _: i16) -> Result<usize> {
        self.0.compute_size(CRATE_VERSION)
    }
}

impl Decodable for ShareAcknowledge {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(nullable_string(buf)?.map(GroupId))
            .with_member_id(nullable_string(buf)?)
            .with_share_session_epoch(buf.try_get_i32()?);
        let is_renew_ack = version >= RENEWAL_VERSION && buf.try_get_u8()? != 0;
        let request = request.with_topics(structures(buf)?);
        skip_tags(buf)?;
        Ok(Self {
            request,
            is_renew_ack,
        })
    }
}

impl Encodable for ShareAcknowledge {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let request = &self.request;
        put_nullable_string(buf, request.group_id.as_ref().map(|id| id.as_str()))?;
        put_nullable_string(buf, request.member_id.as_deref())?;
        buf.put_i32(request.share_session_epoch);
        put_renewal(buf, self.is_renew_ack, version)?;
        put_array(buf, &request.topics, CRATE_VERSION)?;
        buf.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}

impl Decodable for ShareAcknowledged {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let response = ShareAcknowledgeResponse::default()
            .with_throttle_time_ms(buf.try_get_i32()?)
            .with_error_code(buf.try_get_i16()?)
            .with_error_message(nullable_string(buf)?);
        let acquisition_lock_timeout_ms = match version >= RENEWAL_VERSION {
            true => buf.try_get_i32()?,
            false => 0,
        };
        let response = response
            .with_responses(structures(buf)?)
            .with_node_endpoints(structures(buf)?);
        skip_tags(buf)?;
        Ok(Self {
            response,
            acquisition_lock_timeout_ms,
        })
    }
}

impl Encodable for ShareAcknowledged {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let response = &self.response;
        buf.put_i32(response.throttle_time_ms);
        buf.put_i16(response.error_code);
        put_nullable_string(buf, response.error_message.as_deref())?;
        if version >= RENEWAL_VERSION {
            buf.put_i32(self.acquisition_lock_timeout_ms);
        }
        put_array(buf, &response.responses, CRATE_VERSION)?;
        put_array(buf, &response.node_endpoints, CRATE_VERSION)?;
        buf.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        let timeout_bytes = if version >= RENEWAL_VERSION { 4 } else { 0 };
        Ok(self.response.compute_size(CRATE_VERSION)? + timeout_bytes)
    }
}

fn structures<T: Decodable, B: ByteBuf>(buf: &mut B) -> Result<Vec<T>> {
    array(buf, |buf| T::decode(buf, CRATE_VERSION))
}

fn put_renewal<B: ByteBufMut>(buf: &mut B, is_renew_ack: bool, version: i16) -> Result<()> {
    match version >= RENEWAL_VERSION {
        true => buf.put_u8(u8::from(is_renew_ack)),
        false => ensure!(!is_renew_ack, "version {version} cannot renew locks"),
    }
    Ok(())
}
