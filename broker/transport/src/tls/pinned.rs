//! Trusts a server whose own certificate is in the trust store.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and rustls refuses a CA certificate
//! as a server certificate. OpenSSL, Java and Go accept it if it is in the trust store.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

#[derive(Debug)]
pub struct PinningVerifier {
    /// The standard verifier, for certificates that are not pinned and for all handshake
    /// signatures.
    pub chains: Arc<WebPkiServerVerifier>,
    pub pinned: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for PinningVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.pinned.iter().any(|pinned| pinned == certificate) {
            return check_pinned(certificate, name, now).map(|()| ServerCertVerified::assertion());
        }
        self.chains
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Checks that a pinned certificate, which needs no chain, is valid now and for `name`. Its common
/// name is used if it has no subject alternative names.
fn check_pinned(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let (_, certificate) = X509Certificate::from_der(der).or(Err(CertificateError::BadEncoding))?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let common_names = certificate.subject().iter_common_name();
    let mut common_names = common_names.filter_map(|common| common.as_str().ok());
    if matches!(certificate.subject_alternative_name(), Ok(None))
        && common_names.any(|common| common.eq_ignore_ascii_case(&name.to_str()))
    {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_pinned_certificate_is_valid_only_in_its_time_and_for_its_name() {
        let mut wanted = rcgen::CertificateParams::new(["mail".to_owned()]).unwrap();
        wanted.not_before = rcgen::date_time_ymd(1971, 1, 1);
        wanted.not_after = rcgen::date_time_ymd(1972, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = wanted.self_signed(&key).unwrap();
        for (name, day, is_valid) in [
            ("mail", 500, true),
            ("other", 500, false),
            ("mail", 100, false),
            ("mail", 900, false),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(day * 86_400));
            let checked = check_pinned(certificate.der(), &name.try_into().unwrap(), now);
            assert_eq!(checked.is_ok(), is_valid, "{name} on day {day}");
        }
    }
}
