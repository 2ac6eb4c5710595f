//! SaslHandshake, versions 0 and 1.
//!
//! On a listener with SASL, `login` answers these requests. Elsewhere, a client that begins with
//! one gets an error, as in Kafka, and says what is wrong instead of trying for ever.

use streamgauge_protocol::error::ErrorCode;

use super::Context;
use super::kafka::{SaslHandshakeRequest, SaslHandshakeResponse};

pub async fn handle(_context: Context, _request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    SaslHandshakeResponse::default().with_error_code(ErrorCode::IllegalSaslState.code())
}
