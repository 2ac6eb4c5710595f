//! DeleteGroups 3. The request is that of version 2, and each result has an error message.
//!
//! ```text
//! response: throttle time i32 │ results │ tags
//!     result: group id │ error code i16 │ error message? │ tags
//! ```

use anyhow::Result;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

use super::{Newer, encoded_size, put_length, put_nullable_string, put_unsigned_varint};
use crate::error::{ErrorCode, ParseResponseErrorCode};

/// The last version that the message crate has.
const CRATE_MAX: i16 = 2;

impl Decodable for Newer<DeleteGroupsRequest> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        DeleteGroupsRequest::decode(buf, version.min(CRATE_MAX)).map(Newer)
    }
}

impl HeaderVersion for Newer<DeleteGroupsResponse> {
    fn header_version(version: i16) -> i16 {
        DeleteGroupsResponse::header_version(version.min(CRATE_MAX))
    }
}

impl Encodable for Newer<DeleteGroupsResponse> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        if version <= CRATE_MAX {
            return self.0.encode(buf, version);
        }
        buf.put_i32(self.0.throttle_time_ms);
        put_length(buf, self.0.results.len())?;
        for result in &self.0.results {
            put_length(buf, result.group_id.len())?;
            buf.put_slice(result.group_id.as_bytes());
            buf.put_i16(result.error_code);
            put_nullable_string(buf, result.error_code.err().and_then(message))?;
            put_unsigned_varint(buf, 0);
        }
        put_unsigned_varint(buf, 0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}

/// Without a message, clients show their own text for the code.
fn message(error: ErrorCode) -> Option<&'static str> {
    (error == ErrorCode::NonEmptyGroup).then_some("The group is not empty. Stop its members first.")
}
