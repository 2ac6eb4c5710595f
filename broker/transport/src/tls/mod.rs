//! TLS for listeners, between brokers, and to the servers that a broker calls.
//!
//! `stores` reads keys and certificates. [`Renewing`] reads them again when their files change, so
//! certificates are renewed without a restart. Open connections keep the ones that they began with.

pub mod authority;
mod expiry;
pub mod http;
mod peer;
mod pinned;
mod remedy;
mod renewing;
mod stores;
mod stream;
mod trust;
pub mod web;

use std::io;
use std::sync::Arc;

pub use expiry::Expiry;
pub use peer::PeerTls;
use pinned::PinningVerifier;
pub use renewing::Renewing;
pub use stream::Stream;
use streamgauge_config::security::{ClientAuth, Stores, TlsConfig};
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, ServerConfig, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};
pub use trust::Trust;

/// The server's side of TLS.
#[derive(Clone)]
pub struct Acceptor(Renewing<Server>);

struct Server {
    config: Arc<ServerConfig>,
    /// Like `config`, but with HTTP/2 as the only application protocol (ALPN).
    http2: Arc<ServerConfig>,
    expiries: Vec<Expiry>,
}

impl Acceptor {
    /// Reads the key store and the trust store, and so may block.
    pub fn new(config: &TlsConfig) -> Result<Self, String> {
        let config = config.clone();
        Renewing::new(config.stores.files(), move || server(&config)).map(Self)
    }

    /// The expiry times of the certificates that new connections use. They differ from those in the
    /// files if a change to the files was rejected.
    pub async fn expiries(&self) -> Vec<Expiry> {
        self.0.current().await.expiries.clone()
    }

    pub async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        let config = Arc::clone(&self.0.current().await.config);
        accept(config, stream).await
    }

    /// Like [`Acceptor::accept`], and negotiates HTTP/2, as gRPC clients require.
    pub async fn accept_http2(&self, stream: TcpStream) -> io::Result<Stream> {
        let config = Arc::clone(&self.0.current().await.http2);
        accept(config, stream).await
    }
}

async fn accept(config: Arc<ServerConfig>, stream: TcpStream) -> io::Result<Stream> {
    let accepted = TlsAcceptor::from(config).accept(stream).await;
    let accepted = accepted.map_err(remedy::of_handshake)?;
    Ok(Stream::Tls(Box::new(accepted.into())))
}

/// Performs the TLS handshake with a server whose certificate must be valid for `name`.
async fn connect(config: Arc<ClientConfig>, name: &str, stream: TcpStream) -> io::Result<Stream> {
    let name =
        ServerName::try_from(name.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
    let connected = TlsConnector::from(config).connect(name, stream).await;
    let connected = connected.map_err(remedy::of_handshake)?;
    Ok(Stream::Tls(Box::new(connected.into())))
}

fn provider() -> CryptoProvider {
    // Use `ring`. The alternative, aws-lc-rs, has post-quantum key exchanges, but takes several
    // times as long to build.
    #[expect(deprecated)]
    ring::default_provider()
}

fn server(config: &TlsConfig) -> Result<Server, String> {
    let mut provider = provider();
    provider.cipher_suites.retain(|suite| {
        let name = suite
            .suite()
            .as_str()
            .unwrap_or_default()
            .replace("TLS13_", "TLS_");
        config.cipher_suites.is_empty() || config.cipher_suites.contains(&name)
    });
    let provider = Arc::new(provider);
    let versions = config
        .versions
        .iter()
        .filter_map(|name| match name.as_str() {
            "TLSv1.2" => Some(&version::TLS12),
            "TLSv1.3" => Some(&version::TLS13),
            _ => None,
        });
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions.collect::<Vec<_>>())
        .map_err(|error| format!("ssl.enabled.protocols and ssl.cipher.suites: {error}"))?;
    let mut expiries = Vec::new();
    let verifier = match config.client_auth {
        ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
        client_auth => {
            let roots = stores::authorities(&config.stores)?;
            let (roots, trusted) = roots.ok_or("ssl.client.auth needs ssl.truststore.location")?;
            expiries.extend(expiry::earliest("truststore", &trusted));
            let mut verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
            if client_auth == ClientAuth::Requested {
                verifier = verifier.allow_unauthenticated();
            }
            verifier.build().map_err(|error| error.to_string())?
        }
    };
    let (chain, key) =
        stores::identity(&config.stores)?.ok_or("TLS needs ssl.keystore.location")?;
    expiries.extend(expiry::earliest("keystore", &chain));
    let mut built = builder
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(unfit)?;
    if config.client_auth != ClientAuth::None {
        // Disable session resumption: it skips the client certificate, so an expired one would keep
        // working.
        built.session_storage = Arc::new(tokio_rustls::rustls::server::NoServerSessionStorage {});
        built.send_tls13_tickets = 0;
    }
    let mut http2 = built.clone();
    http2.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Server {
        config: Arc::new(built),
        http2: Arc::new(http2),
        expiries,
    })
}

/// Builds a TLS client config. Without a trust store, it trusts the system's CA certificates.
fn client_config(stores: &Stores) -> Result<ClientConfig, String> {
    let (roots, pinned) = match stores::authorities(stores)? {
        Some(trusted) => trusted,
        None => (stores::system_authorities()?, Vec::new()),
    };
    let provider = Arc::new(provider());
    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let chains = chains.build().map_err(|error| error.to_string())?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinningVerifier { chains, pinned }));
    match stores::identity(stores)? {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(unfit),
        None => Ok(builder.with_no_client_auth()),
    }
}

fn unfit(error: tokio_rustls::rustls::Error) -> String {
    let error = remedy::explained(&error);
    format!("the key and the certificate of the key store cannot be used: {error}")
}
