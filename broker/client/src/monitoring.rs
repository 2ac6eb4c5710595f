//! Asks the broker's HTTP API over the connection of a Kafka client. Only Streamgauge can answer.

use std::io;

use bytes::Bytes;
use streamgauge_protocol::monitoring::MonitoringRequest;

use super::cluster::{ANY_VERSION, Client, text};
use super::error::ClientError;

/// What the HTTP API answered.
#[derive(Debug, Clone)]
pub struct MonitoringAnswer {
    /// As in HTTP.
    pub status: u16,
    /// JSON.
    pub body: Bytes,
}

impl MonitoringAnswer {
    pub fn is_ok(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

impl Client {
    /// Asks for `target`, such as `/api/jobs`. The body is JSON.
    pub async fn ask_monitoring(
        &mut self,
        method: &str,
        target: &str,
        body: Option<Bytes>,
    ) -> Result<MonitoringAnswer, ClientError> {
        let request = MonitoringRequest {
            method: text(method),
            target: text(target),
            body,
        };
        let mut retry = self.retry();
        let response = loop {
            match self.call_any(&request, ANY_VERSION).await {
                Ok(response) => break response,
                Err(ClientError::Io { address, source }) if is_closed(&source) => {
                    let reason = "closed the connection when asked a question of Streamgauge; \
                                  is it Streamgauge, and as new as this program?";
                    return Err(ClientError::Protocol {
                        address,
                        reason: reason.to_owned(),
                    });
                }
                Err(error) => retry.after(error).await?,
            }
        };
        Ok(MonitoringAnswer {
            status: response.status.cast_unsigned(),
            body: response.body.unwrap_or_default(),
        })
    }
}

/// Kafka closes the connection after a request that it does not know.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}
