//! A small certificate authority in a directory:
//!
//! ```text
//! ca.pem             the authority's certificate, for everybody
//! ca.key             its key, which only whoever issues certificates needs
//! broker-1.pem       key and certificate of broker 1
//! client-alice.pem   key and certificate of the user CN=alice
//! ```

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

pub const AUTHORITY_FILE: &str = "ca.pem";
const KEY_FILE: &str = "ca.key";
const AUTHORITY_DAYS: u16 = 3_650;
const DAY: Duration = Duration::from_secs(86_400);

pub fn broker_file(node_id: i32) -> String {
    format!("broker-{node_id}.pem")
}

/// The DNS name that identifies a certificate as a broker's. It is never resolved.
pub fn broker_name(node_id: i32) -> String {
    format!("broker-{node_id}.streamgauge.internal")
}

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Certificate(#[from] rcgen::Error),
}

pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Opens the authority of a directory, or creates one there.
    pub fn open(directory: &Path) -> Result<Self, AuthorityError> {
        let (certificate, key) = (directory.join(AUTHORITY_FILE), directory.join(KEY_FILE));
        if !certificate.exists() && !key.exists() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)
                .map_err(at(directory))?;
            let name = format!(
                "Streamgauge CA {}",
                streamgauge_process::ids::to_base64(streamgauge_process::ids::new_id())
            );
            let mut wanted = parameters(&name, Vec::new(), AUTHORITY_DAYS)?;
            wanted.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            let pair = KeyPair::generate()?;
            write(&key, &pair.serialize_pem())?;
            write(&certificate, &wanted.self_signed(&pair)?.pem())?;
        }
        let read = |path: &Path| fs::read_to_string(path).map_err(at(path));
        let issuer =
            Issuer::from_ca_cert_pem(&read(&certificate)?, KeyPair::from_pem(&read(&key)?)?)?;
        Ok(Self {
            directory: directory.to_owned(),
            issuer,
        })
    }

    /// Issues a certificate for a broker that clients reach under these names and addresses.
    pub fn broker(
        &self,
        node_id: i32,
        hosts: &[String],
        days: u16,
    ) -> Result<PathBuf, AuthorityError> {
        let names = [hosts, &[broker_name(node_id)]].concat();
        let mut wanted = parameters(&format!("broker-{node_id}"), names, days)?;
        wanted.extended_key_usages = vec![ServerAuth, ClientAuth];
        self.issue(&broker_file(node_id), &wanted)
    }

    pub fn client(&self, name: &str, days: u16) -> Result<PathBuf, AuthorityError> {
        let mut wanted = parameters(name, Vec::new(), days)?;
        wanted.extended_key_usages = vec![ClientAuth];
        self.issue(&format!("client-{name}.pem"), &wanted)
    }

    fn issue(&self, file: &str, wanted: &CertificateParams) -> Result<PathBuf, AuthorityError> {
        let (path, pair) = (self.directory.join(file), KeyPair::generate()?);
        let certificate = wanted.signed_by(&pair, &self.issuer)?;
        write(&path, &(pair.serialize_pem() + &certificate.pem()))?;
        Ok(path)
    }
}

fn parameters(
    name: &str,
    hosts: Vec<String>,
    days: u16,
) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.use_authority_key_identifier_extension = true;
    // Backdate by a day, since the clocks of other machines may be behind.
    parameters.not_before = (SystemTime::now() - DAY).into();
    parameters.not_after = (SystemTime::now() + DAY * u32::from(days)).into();
    Ok(parameters)
}

/// Replaces a file atomically, with access for its owner only. A concurrent reader gets the old or
/// the new content.
fn write(path: &Path, text: &str) -> Result<(), AuthorityError> {
    let new = path.with_extension(format!("{}.new", std::process::id()));
    let writing = || {
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    writing().map_err(at(path))
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> AuthorityError {
    |source| AuthorityError::Io {
        path: path.to_owned(),
        source,
    }
}
