//! The connections of a broker that is not a member of a cluster yet, such as one whose data
//! directory is empty.
//!
//! A joining peer sends [`DIRECTORY_ID`] in its handshake. It may send one request per connection,
//! and no Raft messages. It accepts no connections, so the other brokers count it as down.

use std::time::Duration;

use bytes::Bytes;
use streamgauge_transport::tls::PeerTls;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use uuid::Uuid;

use super::acceptor::hear_hello;
use super::connection::{ConnectionError, FrameReader, FrameWriter};
use super::dialer::greet;
use super::frame::{Answer, Frame};
use super::handshake::{Hello, Identity, Protocol, Received, Verdict};
use super::{Inbox, Limits};

/// The reserved directory id of all joining peers.
pub const DIRECTORY_ID: Uuid = Uuid::max();

/// The retry interval after a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A broker that has not opened its data directory yet.
pub struct JoiningPeer<'a> {
    identity: Identity,
    tls: Option<&'a PeerTls>,
    limits: Limits,
}

/// How another broker has responded to a joining peer.
#[derive(Debug)]
pub enum Response {
    Answered(Bytes),
    /// The other broker is a joining peer too, or its settings conflict with this broker's.
    Refused(String),
    /// The other broker knows the node id, and runs a release without support for joining peers.
    Disowned(String),
}

impl<'a> JoiningPeer<'a> {
    /// Creates a joining peer. `cluster_id` comes from the broker's settings.
    pub fn new(node_id: i32, cluster_id: Option<String>, tls: Option<&'a PeerTls>) -> Self {
        let identity = Identity {
            node_id,
            directory_id: DIRECTORY_ID,
            cluster_id,
        };
        Self {
            identity,
            tls,
            limits: Limits::default(),
        }
    }

    /// Sends a request on a new connection.
    pub async fn ask(
        &self,
        peer: i32,
        address: &str,
        protocol: Protocol,
        payload: Bytes,
    ) -> Result<Response, ConnectionError> {
        let hello = Hello {
            sender: self.identity.clone(),
            target: peer,
            protocol,
        };
        let time_max = self.limits.connect_time_max;
        let greeted = timeout(time_max, greet(&hello, address, self.tls, &self.limits)).await;
        let (mut reader, mut writer, verdict) =
            greeted.map_err(|_| ConnectionError::NotOpened(time_max))??;
        match verdict {
            Verdict::Accepted => {}
            Verdict::Refused(reason) => return Ok(Response::Refused(reason)),
            Verdict::Disowned(reason) => return Ok(Response::Disowned(reason)),
        }
        let request = Frame::Request {
            correlation_id: 0,
            payload,
        };
        writer.write(&[request]).await?;
        match reader.next().await? {
            Frame::Answer {
                answer: Answer::Done(answer),
                ..
            } => Ok(Response::Answered(answer)),
            _ => Err(ConnectionError::Closed),
        }
    }

    /// Refuses the next connection. Returns the dialling broker, if it has sent a handshake.
    pub async fn refuse_next(&self, listener: &TcpListener) -> Option<Identity> {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            return None;
        };
        let refused = timeout(self.limits.connect_time_max, self.refuse(stream)).await;
        match refused {
            Ok(Ok(Received::Known(hello))) => Some(hello.sender),
            _ => None,
        }
    }

    async fn refuse(&self, stream: TcpStream) -> Result<Received<Hello>, ConnectionError> {
        let (_reader, mut writer, hello) = hear_hello(stream, self.tls, &self.limits).await?;
        let verdict = Verdict::Refused("its data directory is still empty".to_owned());
        writer
            .write_pieces([verdict.encode(hello.protocol())].into())
            .await?;
        Ok(hello)
    }
}

/// Answers the one request of a joining peer.
pub(super) async fn serve(
    mut reader: FrameReader,
    mut writer: FrameWriter,
    from: i32,
    inbox: &dyn Inbox,
) -> Result<(), ConnectionError> {
    let Frame::Request {
        correlation_id,
        payload,
    } = reader.next().await?
    else {
        return Err(ConnectionError::Direction("frames other than requests"));
    };
    let answer = Frame::Answer {
        correlation_id,
        answer: Answer::Done(inbox.request(from, payload).await),
    };
    writer.write(&[answer]).await
}
