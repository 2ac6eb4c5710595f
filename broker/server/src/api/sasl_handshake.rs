//! SaslHandshake, versions 0 and 1.
//!
//! On a SASL listener, `login` handles these requests. On any other, the client gets an error, as
//! in Kafka, so that it reports the problem instead of retrying for ever.

use streamgauge_protocol::error::ErrorCode;

use super::Context;
use super::kafka::{SaslHandshakeRequest, SaslHandshakeResponse};

pub async fn handle(_context: Context, _request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    SaslHandshakeResponse::default().with_error_code(ErrorCode::IllegalSaslState.code())
}
