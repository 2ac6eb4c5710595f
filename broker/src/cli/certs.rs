//! `certs`: issues certificates for brokers and clients, see
//! [`streamgauge_transport::tls::authority`].

use std::path::PathBuf;

use clap::Args;
use streamgauge_transport::tls::authority::{AUTHORITY_FILE, Authority, AuthorityError};

use super::error::CommandError;
use super::terminal::print;

#[derive(Debug, Args)]
pub(super) struct CertsArgs {
    /// The directory of the certificate authority. A new authority is created if there is none.
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Issue a broker certificate for this node id, and for the host names and addresses that
    /// clients connect to (default: loopback). Can be repeated.
    #[arg(long, value_name = "ID[=HOST,…]", value_parser = broker)]
    broker: Vec<(i32, Vec<String>)>,
    /// Issue a client certificate for the principal User:CN=NAME. Can be repeated.
    #[arg(long, value_name = "NAME", value_parser = client)]
    client: Vec<String>,
    /// The validity of the certificates in days. To renew them, run the command again, which
    /// overwrites their files and keys, but never those of the authority.
    #[arg(long, default_value_t = 365)]
    days: u16,
}

fn broker(text: &str) -> Result<(i32, Vec<String>), String> {
    let (id, hosts) = text
        .split_once('=')
        .unwrap_or((text, "localhost,127.0.0.1,::1"));
    let id = id
        .parse()
        .ok()
        .filter(|id| *id >= 0)
        .ok_or("expected a node id, as in 1=kafka1.example.com")?;
    Ok((
        id,
        hosts
            .split(',')
            .map(|host| host.trim().to_owned())
            .collect(),
    ))
}

fn client(name: &str) -> Result<String, String> {
    match name.is_empty() || name.contains('/') {
        true => Err("the name must be a valid file name".to_owned()),
        false => Ok(name.to_owned()),
    }
}

pub(super) fn run(args: &CertsArgs) -> Result<(), CommandError> {
    let files = issue(args).map_err(|error| CommandError::Refused(error.to_string()))?;
    files
        .iter()
        .try_for_each(|file| print(&format!("{}\n", file.display())))
}

fn issue(args: &CertsArgs) -> Result<Vec<PathBuf>, AuthorityError> {
    let authority = Authority::open(&args.dir)?;
    let brokers = args
        .broker
        .iter()
        .map(|(id, hosts)| authority.broker(*id, hosts, args.days));
    let clients = args
        .client
        .iter()
        .map(|name| authority.client(name, args.days));
    [Ok(args.dir.join(AUTHORITY_FILE))]
        .into_iter()
        .chain(brokers)
        .chain(clients)
        .collect()
}
