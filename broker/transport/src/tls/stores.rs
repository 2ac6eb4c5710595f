//! Reads key stores and trust stores: PEM (KIP-651) and PKCS12.
//!
//! The format is detected from the content. Since Java 9, `keytool` writes PKCS12 even into files
//! called `.jks`, so most configurations that specify JKS work unchanged.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use p12_keystore::{KeyStore, KeyStoreEntry, Pkcs12ImportPolicy};
use pkcs8::EncryptedPrivateKeyInfoRef;
use streamgauge_config::security::{Store, Stores};
use streamgauge_security::Secret;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::remedy::{CONVERT_KEY, explained};

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];

type Certificates = Vec<CertificateDer<'static>>;

enum Content {
    Pem(String),
    Pkcs12(KeyStore),
}

/// Reads the certificate chain and the private key. `None` if no key store is configured.
pub fn identity(stores: &Stores) -> Result<Option<(Certificates, PrivateKeyDer<'static>)>, String> {
    let Some(store) = &stores.keys else {
        return Ok(None);
    };
    let read = || match read(store, &stores.keys_password, Pkcs12ImportPolicy::Strict)? {
        Content::Pem(text) if text.contains("DEK-Info:") => Err(format!(
            "the key is encrypted in OpenSSL's traditional format; {CONVERT_KEY}"
        )),
        Content::Pem(text) => Ok((
            pem_certificates(&text)?,
            pem_key(&text, &stores.key_password)?,
        )),
        Content::Pkcs12(store) => {
            let (_, chain) = store
                .private_key_chain()
                .ok_or("there is no private key in it")?;
            let key = PrivateKeyDer::Pkcs8(chain.key().as_der().to_vec().into());
            Ok((chain.certs().iter().map(der).collect(), key))
        }
    };
    read().map(Some).map_err(|reason| in_store(store, reason))
}

/// Reads the trust store, as root anchors and as certificates. `None` if none is configured.
pub fn authorities(stores: &Stores) -> Result<Option<(RootCertStore, Certificates)>, String> {
    let Some(store) = &stores.trusted else {
        return Ok(None);
    };
    let read = || {
        let certificates = match read(store, &stores.trusted_password, Pkcs12ImportPolicy::Relaxed)?
        {
            Content::Pem(text) => pem_certificates(&text)?,
            Content::Pkcs12(store) => {
                let certificates = store.entries().filter_map(|(_, entry)| match entry {
                    KeyStoreEntry::Certificate(certificate) => Some(der(certificate)),
                    _ => None,
                });
                certificates.collect()
            }
        };
        let mut roots = RootCertStore::empty();
        let certificates = some(certificates)?;
        for certificate in &certificates {
            let added = roots.add(certificate.clone());
            added.map_err(|error| explained(&error))?;
        }
        Ok(Some((roots, certificates)))
    };
    read().map_err(|reason| in_store(store, reason))
}

pub fn system_authorities() -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    match roots.is_empty() {
        true => Err(
            "this machine trusts no certificates; install ca-certificates, or name the \
                     authority's file"
                .to_owned(),
        ),
        false => Ok(roots),
    }
}

fn in_store(store: &Store, reason: String) -> String {
    match store {
        Store::File(path) => format!("{}: {reason}", path.display()),
        Store::Text(_) => reason,
    }
}

fn read(store: &Store, password: &Secret, policy: Pkcs12ImportPolicy) -> Result<Content, String> {
    let bytes = match store {
        Store::Text(text) => return Ok(Content::Pem(with_line_breaks(text.expose()))),
        Store::File(path) => std::fs::read(path).map_err(|error| error.to_string())?,
    };
    if bytes.starts_with(&JKS_MAGIC) {
        return Err(
            "the old format JKS is not read; convert it: keytool -importkeystore \
                    -srckeystore OLD -destkeystore NEW -deststoretype pkcs12"
                .to_owned(),
        );
    }
    match String::from_utf8(bytes) {
        Ok(text) => Ok(Content::Pem(text)),
        Err(binary) => KeyStore::from_pkcs12(binary.as_bytes(), password.expose(), policy)
            .map(Content::Pkcs12)
            .map_err(|error| format!("the password is wrong, or this is not PKCS12 ({error})")),
    }
}

/// Puts the PEM `BEGIN` and `END` markers on their own lines, since a setting may be a single line.
fn with_line_breaks(pem: &str) -> String {
    let parts = pem.split("-----").map(|part| {
        match part.starts_with("BEGIN ") || part.starts_with("END ") {
            true => format!("-----{part}-----\n"),
            false => part.split_whitespace().chain(["\n"]).collect(),
        }
    });
    parts.collect()
}

fn der(certificate: &p12_keystore::Certificate) -> CertificateDer<'static> {
    certificate.as_der().to_vec().into()
}

fn some(certificates: Certificates) -> Result<Certificates, String> {
    match certificates.is_empty() {
        true => Err("there is no certificate in it".to_owned()),
        false => Ok(certificates),
    }
}

// The errors of the PEM reader are not passed on: they can quote a line of a key.
fn pem_certificates(text: &str) -> Result<Certificates, String> {
    let certificates: Result<_, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    some(certificates.or(Err("this is not valid PEM"))?)
}

fn pem_key(text: &str, password: &Secret) -> Result<PrivateKeyDer<'static>, String> {
    let Some((_, encrypted)) = text.split_once("-----BEGIN ENCRYPTED PRIVATE KEY-----") else {
        return Ok(PrivateKeyDer::from_pem_slice(text.as_bytes())
            .or(Err("there is no private key in it"))?);
    };
    let decrypt = || {
        let encoded: String = encrypted.split('-').next()?.split_whitespace().collect();
        let bytes = BASE64_STANDARD.decode(encoded).ok()?;
        let key = EncryptedPrivateKeyInfoRef::try_from(&bytes[..]).ok()?;
        Some(key.decrypt(password.expose()).ok()?.as_bytes().to_vec())
    };
    let key = decrypt().ok_or_else(|| {
        format!(
            "ssl.key.password is wrong, or the key is not encrypted by PBES2; if it has an older \
             scheme such as PBE-SHA1-3DES, {CONVERT_KEY}"
        )
    })?;
    Ok(PrivateKeyDer::Pkcs8(key.into()))
}
