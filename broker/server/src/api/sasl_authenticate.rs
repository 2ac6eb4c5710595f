//! SaslAuthenticate, versions 0 to 2: refused for the same reason as [`super::sasl_handshake`].

use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;

use super::Context;
use super::kafka::{SaslAuthenticateRequest, SaslAuthenticateResponse};

pub async fn handle(
    _context: Context,
    _request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse::default()
        .with_error_code(ErrorCode::IllegalSaslState.code())
        .with_error_message(Some(StrBytes::from_static_str(
            "no login is under way on this connection",
        )))
}
