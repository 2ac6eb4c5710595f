//! Client-side TLS, for connections to alert receivers and token issuers, and for CLI commands.

use std::io;
use std::sync::{Arc, OnceLock};

use streamgauge_config::security::{Store, Stores};
use streamgauge_security::Secret;
use tokio::net::TcpStream;
use tokio_rustls::rustls::ClientConfig;

use super::{Stream, client_config, connect};

/// The certificate authorities that a TLS client trusts.
#[derive(Debug, Clone)]
pub enum Trust {
    /// The certificate authorities in the system's trust store.
    System,
    Only(Arc<ClientConfig>),
}

impl Trust {
    /// Trusts only the certificate authorities in `pem`.
    pub fn only(pem: &str) -> Result<Trust, String> {
        Self::of(&Stores {
            trusted: Some(Store::Text(Secret::new(pem))),
            ..Stores::default()
        })
    }

    /// Trusts the given trust store, and presents the key store's certificate if there is one.
    pub fn of(stores: &Stores) -> Result<Trust, String> {
        Ok(Trust::Only(Arc::new(client_config(stores)?)))
    }

    /// Performs the TLS handshake on a connection to `host`.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<Stream> {
        let config = self.config().await.map_err(io::Error::other)?;
        connect(config, host, stream).await
    }

    pub(super) async fn config(&self) -> Result<Arc<ClientConfig>, String> {
        match self {
            Self::Only(config) => Ok(Arc::clone(config)),
            Self::System => {
                let read = tokio::task::spawn_blocking(system_config).await;
                read.map_err(|error| error.to_string())?
            }
        }
    }

    /// Like [`Trust::connect`], but returns a user-facing error message.
    pub async fn secure(&self, host: &str, stream: TcpStream) -> Result<Stream, String> {
        let secured = self.connect(host, stream).await;
        secured.map_err(|error| format!("no TLS with {host}: {error}"))
    }
}

/// Returns the client config for the system's trust store, which is loaded once and cached.
fn system_config() -> Result<Arc<ClientConfig>, String> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    if let Some(config) = CONFIG.get() {
        return Ok(Arc::clone(config));
    }
    let config = client_config(&Stores::default())?;
    Ok(Arc::clone(CONFIG.get_or_init(|| Arc::new(config))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_certificates_is_refused() {
        for text in [
            "",
            "hello",
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        ] {
            assert!(Trust::only(text).is_err(), "{text}");
        }
    }
}
