//! When the certificates of a key store or a trust store expire.

use streamgauge_security::subject::subject_of;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The maximum number of certificates reported per store. A trust store may have hundreds.
const CERTIFICATES_MAX: usize = 16;

/// The end of a certificate's validity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    /// `keystore` for a certificate that is served, `truststore` for one that verifies peers.
    pub store: &'static str,
    pub subject: String,
    /// The serial number in hexadecimal, which distinguishes renewed certificates with the same
    /// subject.
    pub serial: String,
    /// In milliseconds since the epoch.
    pub not_after_ms: i64,
}

/// Returns the expiries of up to [`CERTIFICATES_MAX`] certificates, the earliest first.
pub(super) fn earliest(store: &'static str, certificates: &[CertificateDer<'_>]) -> Vec<Expiry> {
    let expiries = certificates.iter().filter_map(|der| {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let not_after = certificate.validity().not_after.timestamp();
        Some(Expiry {
            store,
            subject: subject_of(der).unwrap_or_default(),
            serial: certificate.raw_serial_as_string().replace(':', ""),
            not_after_ms: not_after.saturating_mul(1_000),
        })
    });
    let mut expiries: Vec<Expiry> = expiries.collect();
    expiries.sort_by_key(|it| (it.not_after_ms, it.subject.clone(), it.serial.clone()));
    expiries.dedup_by(|one, other| (&one.subject, &one.serial) == (&other.subject, &other.serial));
    expiries.truncate(CERTIFICATES_MAX);
    expiries
}
