//! ApiVersions 5 (KIP-1242): the client says which broker it means to reach. The response is that
//! of version 4.
//!
//! ```text
//! software name │ software version │ cluster id? │ node id i32 │ tags
//! ```

use anyhow::Result;
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};

use super::{Newer, nullable_string, skip_tags, string};

/// The last version that the message crate has.
const CRATE_MAX: i16 = 4;
const NO_NODE: i32 = -1;

/// An ApiVersions request, with the ids that the client expects of the broker, if it knows them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AddressedApiVersions {
    pub request: ApiVersionsRequest,
    pub cluster_id: Option<StrBytes>,
    pub node_id: Option<i32>,
}

impl Decodable for AddressedApiVersions {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version <= CRATE_MAX {
            return Ok(Self {
                request: ApiVersionsRequest::decode(buf, version)?,
                ..Self::default()
            });
        }
        let addressed = Self {
            request: ApiVersionsRequest::default()
                .with_client_software_name(string(buf)?)
                .with_client_software_version(string(buf)?),
            cluster_id: nullable_string(buf)?,
            node_id: Some(buf.try_get_i32()?).filter(|id| *id != NO_NODE),
        };
        skip_tags(buf)?;
        Ok(addressed)
    }
}

impl HeaderVersion for Newer<ApiVersionsResponse> {
    fn header_version(version: i16) -> i16 {
        ApiVersionsResponse::header_version(version.min(CRATE_MAX))
    }
}

impl Encodable for Newer<ApiVersionsResponse> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        self.0.encode(buf, version.min(CRATE_MAX))
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        self.0.compute_size(version.min(CRATE_MAX))
    }
}
