//! Mutual TLS between brokers.
//!
//! Brokers trust each other fully, so a certificate from the right CA is not enough: clients may
//! have one too. A broker's certificate has a name that includes its node id (see [`broker_name`]),
//! and both sides check that name.

use std::io;
use std::path::Path;

use streamgauge_config::security::{ClientAuth, Store, Stores, TlsConfig};
use tokio::net::TcpStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::authority::{AUTHORITY_FILE, broker_file, broker_name};
use super::{Acceptor, Renewing, Stream, client_config, connect};

#[derive(Clone)]
pub struct PeerTls {
    pub acceptor: Acceptor,
    dialing: Renewing<ClientConfig>,
}

impl PeerTls {
    /// Reads the files that `streamgauge certs` has made, and so may block.
    pub fn new(directory: &Path, node_id: i32) -> Result<Self, String> {
        let stores = Stores {
            keys: Some(Store::File(directory.join(broker_file(node_id)))),
            trusted: Some(Store::File(directory.join(AUTHORITY_FILE))),
            ..Stores::default()
        };
        let acceptor = Acceptor::new(&TlsConfig {
            stores: stores.clone(),
            client_auth: ClientAuth::Required,
            versions: vec!["TLSv1.3".to_owned()],
            cipher_suites: Vec::new(),
            mapping_rules: Default::default(),
        })?;
        let dialing = Renewing::new(stores.files(), move || client_config(&stores))?;
        Ok(Self { acceptor, dialing })
    }

    pub async fn connect(&self, node_id: i32, stream: TcpStream) -> io::Result<Stream> {
        connect(self.dialing.current().await, &broker_name(node_id), stream).await
    }

    /// Whether a verified certificate belongs to the broker `node_id`.
    pub fn is_of_broker(certificate: &CertificateDer<'_>, node_id: i32) -> bool {
        let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
            return false;
        };
        let wanted = broker_name(node_id);
        let names = certificate.subject_alternative_name().ok().flatten();
        names.is_some_and(|names| {
            names
                .value
                .general_names
                .contains(&GeneralName::DNSName(&wanted))
        })
    }
}
