//! The handshake that opens a connection between two brokers.
//!
//! ```text
//! hello   length u32 │ magic u32 │ version u8 │ crc u32 │ sender i32 │ target i32 │
//!         directory id 16 bytes │ cluster id
//! answer  length u32 │ magic u32 │ version u8 │ crc u32 │ verdict u8 │ why not
//! ```
//!
//! The verdict is 0 for refused, 1 for accepted, 2 for disowned. Numbers are big-endian. The length
//! and the CRC-32 each cover the bytes after them, and a string extends to the end of the message.
//! The fields before the checksum are the same in all versions, so that brokers can always detect a
//! version mismatch.
//!
//! Versions 2 and 3 have the same fields. Version 3 distinguishes this release from earlier ones,
//! which a broker accepts only conditionally; see [`super::Inbox::check_earlier`]. A broker dials
//! with version 3, and retries with version 2 if the response has that version.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use uuid::Uuid;

use super::directory::replacement_epoch;
use super::joining;

/// "SGPR".
const MAGIC: u32 = 0x5347_5052;
const VERSION: u8 = Protocol::Current as u8;

/// The versions of the inter-broker protocol that this broker supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// The version of all earlier releases except the first.
    Earlier = 2,
    Current = 3,
}

/// The hint for a peer with protocol version 1, which only the first release uses.
const FULL_RESTART: &str = "a rolling upgrade from that release is not possible: stop all brokers, \
    then start all with the new program (see docs/operations/upgrading.md)";

/// The size limit of a handshake. It is small because the peer is not verified yet.
pub const HANDSHAKE_BYTES_MAX: usize = 4 * 1024;

/// Longer strings in a handshake are truncated. A generated cluster id has 22 characters.
const TEXT_BYTES_MAX: usize = 1024;

/// An error in decoding a handshake message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    #[error("it does not speak the protocol between brokers")]
    Magic,
    #[error("its handshake ends early")]
    Short,
    #[error("its handshake's checksum does not fit")]
    Checksum,
    #[error("its handshake holds a text that is not UTF-8")]
    Text,
}

/// The identity of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub node_id: i32,
    /// The id of the broker's log directory. It reveals that a broker's disk was wiped.
    pub directory_id: Uuid,
    /// `None` until the broker has learned it.
    pub cluster_id: Option<String>,
}

/// The first message, sent by the broker that dials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    pub sender: Identity,
    /// The id of the broker that the sender intends to reach.
    pub target: i32,
    pub protocol: Protocol,
}

/// A received handshake message: decoded, or of an unsupported protocol version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Received<T> {
    Known(T),
    OtherVersion(u8),
}

/// The answer to a hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Accepted,
    Refused(String),
    /// The sender is refused permanently: its id is registered with another directory, or its
    /// release is too old.
    Disowned(String),
}

/// Why a hello is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "this broker speaks version {VERSION} of the protocol between brokers, not {0}{remedy}",
        remedy = remedy(*.0)
    )]
    Version(u8),
    #[error("this is broker {own}, not {target}")]
    WrongTarget { own: i32, target: i32 },
    #[error("{0} is this broker's own id")]
    OwnId(i32),
    #[error("{0} is not the id of a broker")]
    NoId(i32),
    #[error("this broker is of cluster '{own}', not '{other}'")]
    OtherCluster { own: String, other: String },
    #[error(
        "broker {0} is known with another data directory, or has lost its meta.properties; start \
         it on that directory, or on an empty one to rebuild its replicas"
    )]
    OtherDirectory(i32),
}

/// Checks whether to accept a hello. `known` returns the directory id that is registered for a
/// broker id. A broker without a cluster id may connect to any other, since that is how it learns
/// the id.
///
/// A broker with a different directory has lost its votes and the entries that it acknowledged, so
/// a majority that includes it could lose those entries too. It is therefore refused, unless it is
/// a joining peer, or the controller has assigned it a newer directory than the registered one.
pub fn check_peer(
    hello: &Received<Hello>,
    own: &Identity,
    known: impl FnOnce(i32) -> Option<Uuid>,
) -> Result<(), Refusal> {
    let hello = match hello {
        Received::Known(hello) => hello,
        Received::OtherVersion(version) => return Err(Refusal::Version(*version)),
    };
    if hello.target != own.node_id {
        return Err(Refusal::WrongTarget {
            own: own.node_id,
            target: hello.target,
        });
    }
    if hello.sender.node_id == own.node_id {
        return Err(Refusal::OwnId(own.node_id));
    }
    if hello.sender.node_id < 0 {
        return Err(Refusal::NoId(hello.sender.node_id));
    }
    if let (Some(own), Some(other)) = (&own.cluster_id, &hello.sender.cluster_id)
        && own != other
    {
        return Err(Refusal::OtherCluster {
            own: own.clone(),
            other: other.clone(),
        });
    }
    let claimed = hello.sender.directory_id;
    match known(hello.sender.node_id).filter(|_| claimed != joining::DIRECTORY_ID) {
        Some(known)
            if known != claimed && replacement_epoch(claimed) <= replacement_epoch(known) =>
        {
            Err(Refusal::OtherDirectory(hello.sender.node_id))
        }
        _ => Ok(()),
    }
}

impl Hello {
    /// Encodes the hello, including its length prefix.
    pub fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        body.put_i32(self.sender.node_id);
        body.put_i32(self.target);
        body.put_slice(self.sender.directory_id.as_bytes());
        put_text(&mut body, self.sender.cluster_id.as_deref().unwrap_or(""));
        seal(self.protocol, &body)
    }

    /// Decodes a hello from the bytes after its length prefix.
    pub fn decode(bytes: Bytes) -> Result<Received<Hello>, HandshakeError> {
        let (protocol, mut body) = match open(bytes)? {
            Received::Known(opened) => opened,
            Received::OtherVersion(version) => return Ok(Received::OtherVersion(version)),
        };
        let short = |_| HandshakeError::Short;
        let node_id = body.try_get_i32().map_err(short)?;
        let target = body.try_get_i32().map_err(short)?;
        let directory_id = Uuid::from_u128(body.try_get_u128().map_err(short)?);
        let cluster_id = text(&body)?;
        Ok(Received::Known(Hello {
            sender: Identity {
                node_id,
                directory_id,
                cluster_id: (!cluster_id.is_empty()).then_some(cluster_id),
            },
            target,
            protocol,
        }))
    }
}

impl Received<Hello> {
    /// The protocol in which to answer.
    pub fn protocol(&self) -> Protocol {
        match self {
            Received::Known(hello) => hello.protocol,
            Received::OtherVersion(_) => Protocol::Current,
        }
    }
}

impl Verdict {
    /// Encodes the verdict, including its length prefix.
    pub fn encode(&self, protocol: Protocol) -> Bytes {
        let mut body = BytesMut::new();
        match self {
            Verdict::Accepted => body.put_u8(1),
            Verdict::Refused(reason) => {
                body.put_u8(0);
                put_text(&mut body, reason);
            }
            Verdict::Disowned(reason) => {
                body.put_u8(2);
                put_text(&mut body, reason);
            }
        }
        seal(protocol, &body)
    }

    /// Decodes the verdict from the bytes after its length prefix. `spoken` is the hello's version.
    pub fn decode(bytes: Bytes, spoken: Protocol) -> Result<Received<Verdict>, HandshakeError> {
        let mut body = match open(bytes)? {
            Received::Known((protocol, body)) if protocol == spoken => body,
            Received::Known((protocol, _)) => return Ok(Received::OtherVersion(protocol as u8)),
            Received::OtherVersion(version) => return Ok(Received::OtherVersion(version)),
        };
        let verdict = body.try_get_u8().map_err(|_| HandshakeError::Short)?;
        // Escape the reason, so that the peer cannot forge lines in this broker's log.
        let reason = text(&body)?.escape_debug().to_string();
        Ok(Received::Known(match verdict {
            1 => Verdict::Accepted,
            2 => Verdict::Disowned(reason),
            _ => Verdict::Refused(reason),
        }))
    }
}

/// The hint to append to a version mismatch error. Empty unless `version` is too old.
pub(super) fn remedy(version: u8) -> String {
    match version < Protocol::Earlier as u8 {
        true => format!("; {FULL_RESTART}"),
        false => String::new(),
    }
}

fn seal(protocol: Protocol, body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(13 + body.len());
    // The cast cannot overflow, because the strings in `body` are truncated.
    out.put_u32((9 + body.len()) as u32);
    out.put_u32(MAGIC);
    out.put_u8(protocol as u8);
    out.put_u32(crc32fast::hash(body));
    out.put_slice(body);
    out.freeze()
}

fn open(mut bytes: Bytes) -> Result<Received<(Protocol, Bytes)>, HandshakeError> {
    if bytes.try_get_u32().map_err(|_| HandshakeError::Magic)? != MAGIC {
        return Err(HandshakeError::Magic);
    }
    let version = bytes.try_get_u8().map_err(|_| HandshakeError::Short)?;
    let mut known = [Protocol::Earlier, Protocol::Current].into_iter();
    let Some(protocol) = known.find(|it| *it as u8 == version) else {
        return Ok(Received::OtherVersion(version));
    };
    let crc = bytes.try_get_u32().map_err(|_| HandshakeError::Short)?;
    match crc32fast::hash(&bytes) == crc {
        true => Ok(Received::Known((protocol, bytes))),
        false => Err(HandshakeError::Checksum),
    }
}

fn put_text(body: &mut BytesMut, text: &str) {
    body.put_slice(&text.as_bytes()[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
}

fn text(bytes: &[u8]) -> Result<String, HandshakeError> {
    let text = std::str::from_utf8(bytes).map_err(|_| HandshakeError::Text)?;
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_of_the_first_release_is_met_with_the_way_to_upgrade() {
        let answer = [&MAGIC.to_be_bytes()[..], &[1]].concat();
        let read = Verdict::decode(answer.into(), Protocol::Current);
        assert_eq!(read, Ok(Received::OtherVersion(1)));
        let reason = super::super::connection::ConnectionError::Version(1).to_string();
        assert!(reason.contains("stop all brokers"), "{reason}");
        assert!(Refusal::Version(1).to_string().contains("stop all brokers"));
        assert!(!Refusal::Version(VERSION + 1).to_string().contains("stop"));
    }

    fn identity(node_id: i32, cluster_id: Option<&str>) -> Identity {
        Identity {
            node_id,
            directory_id: Uuid::from_u128(5),
            cluster_id: cluster_id.map(str::to_owned),
        }
    }

    fn hello(sender: i32, target: i32, cluster_id: Option<&str>) -> Hello {
        Hello {
            sender: identity(sender, cluster_id),
            target,
            protocol: Protocol::Current,
        }
    }

    #[test]
    fn handshakes_read_back() {
        for cluster_id in [None, Some("a cluster")] {
            let hello = hello(1, 2, cluster_id);
            let read = Hello::decode(hello.encode().slice(4..));
            assert_eq!(read, Ok(Received::Known(hello)));
        }
        for verdict in [
            Verdict::Accepted,
            Verdict::Refused("no".to_owned()),
            Verdict::Disowned("not you".to_owned()),
        ] {
            let bytes = verdict.encode(Protocol::Earlier).slice(4..);
            let read = |spoken| Verdict::decode(bytes.clone(), spoken);
            assert_eq!(read(Protocol::Current), Ok(Received::OtherVersion(2)));
            assert_eq!(read(Protocol::Earlier), Ok(Received::Known(verdict)));
        }
    }

    #[test]
    fn cut_or_changed_handshakes_are_errors() {
        let bytes = hello(1, 2, Some("a cluster")).encode().slice(4..);
        for length in 0..bytes.len() {
            assert!(Hello::decode(bytes.slice(..length)).is_err());
        }
        for place in (0..bytes.len()).filter(|place| *place != 4) {
            let mut changed = bytes.to_vec();
            changed[place] ^= 1;
            assert!(Hello::decode(changed.into()).is_err());
        }
    }

    #[test]
    fn long_texts_are_cut_to_fit() {
        let verdict = Verdict::Refused("ü".repeat(10_000)).encode(Protocol::Current);
        assert!(verdict.len() <= HANDSHAKE_BYTES_MAX);
        assert!(Verdict::decode(verdict.slice(4..), Protocol::Current).is_ok());
    }

    #[test]
    fn a_hello_is_checked_by_its_ids() {
        let own = identity(2, Some("ours"));
        let verdict_of = |hello: Hello| check_peer(&Received::Known(hello), &own, |_| None);
        assert_eq!(verdict_of(hello(1, 2, Some("ours"))), Ok(()));
        assert_eq!(verdict_of(hello(1, 2, None)), Ok(()));
        assert_eq!(
            verdict_of(hello(1, 3, Some("ours"))),
            Err(Refusal::WrongTarget { own: 2, target: 3 })
        );
        assert_eq!(verdict_of(hello(2, 2, None)), Err(Refusal::OwnId(2)));
        assert_eq!(verdict_of(hello(-1, 2, None)), Err(Refusal::NoId(-1)));
        assert!(matches!(
            verdict_of(hello(1, 2, Some("theirs"))),
            Err(Refusal::OtherCluster { .. })
        ));
        assert_eq!(
            check_peer(&Received::OtherVersion(9), &own, |_| None),
            Err(Refusal::Version(9))
        );
        let unknowing = identity(2, None);
        let theirs = Received::Known(hello(1, 2, Some("theirs")));
        assert_eq!(check_peer(&theirs, &unknowing, |_| None), Ok(()));
    }

    #[test]
    fn a_broker_with_another_directory_than_it_is_known_with_is_refused() {
        let known = |broker| (broker == 1).then_some(Uuid::from_u128(5));
        let own = identity(2, Some("ours"));
        let verdict_of = |sender, directory| {
            let mut hello = hello(sender, 2, None);
            hello.sender.directory_id = Uuid::from_u128(directory);
            check_peer(&Received::Known(hello), &own, known)
        };
        assert_eq!(verdict_of(1, 5), Ok(()));
        assert_eq!(verdict_of(1, 6), Err(Refusal::OtherDirectory(1)));
        assert_eq!(verdict_of(3, 6), Ok(()), "a new broker");
    }

    #[test]
    fn a_joining_peer_and_a_later_directory_are_accepted_and_an_earlier_one_is_not() {
        let at = |epoch| crate::peers::directory::replacement(Uuid::new_v4(), epoch);
        let is_accepted = |claimed, known| {
            let mut hello = hello(1, 2, None);
            hello.sender.directory_id = claimed;
            check_peer(&Received::Known(hello), &identity(2, None), |_| Some(known)).is_ok()
        };
        let first = Uuid::new_v4();
        assert!(
            is_accepted(joining::DIRECTORY_ID, first) && is_accepted(joining::DIRECTORY_ID, at(4))
        );
        assert!(is_accepted(at(4), first) && is_accepted(at(6), at(4)));
        for claimed in [first, at(4), at(6)] {
            assert!(!is_accepted(claimed, at(6)));
        }
    }

    #[test]
    fn another_version_is_told_apart_from_garbage() {
        let mut bytes = hello(1, 2, None).encode().slice(4..).to_vec();
        bytes[4] = 9;
        bytes.truncate(6);
        let read = Hello::decode(bytes.into());
        assert_eq!(read, Ok(Received::OtherVersion(9)));
    }
}
