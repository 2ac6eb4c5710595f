//! Serves a Kafka client that runs inside this broker, on behalf of a caller of the HTTP API.
//!
//! Its requests use the same handlers as those from a socket, so ACLs, quotas and the audit apply.
//! A request for another broker is sent over the inter-broker connection, with its caller.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_client::Transport;
use streamgauge_cluster::cluster::{ClusterAnswer, ClusterRequest};
use streamgauge_node::services::Broker;
use streamgauge_protocol::frame::FRAME_SIZE_BYTES;
use streamgauge_protocol::memory::{BUDGET, attach};
use streamgauge_security::Caller;

use super::{Peer, handle, is_for_controller};

/// The timeout for a request to another broker.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// The largest response that is copied without reserving working memory. A larger one consists of a
/// single large batch.
const UNRESERVED_BYTES_MAX: usize = 8 << 20;

struct InProcess {
    broker: Arc<Broker>,
    peer: Peer,
}

pub(crate) fn transport(broker: &Arc<Broker>, caller: Arc<Caller>) -> Arc<dyn Transport> {
    // Set a listener although this client ignores addresses: Metadata lists only the brokers that
    // have the client's listener.
    let listener = broker.node.config.advertised_listeners.first();
    let peer = Peer {
        listener: Arc::from(listener.map_or("", |it| &it.name)),
        ..Peer::without_connection(caller)
    };
    Arc::new(InProcess {
        broker: Arc::clone(broker),
        peer,
    })
}

impl Transport for InProcess {
    fn call(&self, broker: Option<i32>, request: Bytes) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            let is_other = |id: &i32| *id != self.broker.node.id() && !is_for_controller(&request);
            let frame = match broker.filter(is_other) {
                Some(other) => self.call_other(other, request).await?,
                None => self.call_here(request).await?,
            };
            Ok(frame.slice(FRAME_SIZE_BYTES.min(frame.len())..))
        })
    }
}

impl InProcess {
    async fn call_here(&self, request: Bytes) -> io::Result<Bytes> {
        let handling = handle(&self.broker, &self.peer, request, Arc::new(()));
        let answer = handling
            .map_err(io::Error::other)?
            .answer
            .await
            .map_err(io::Error::other)?;
        if !answer.pause.is_zero() {
            tokio::time::sleep(answer.pause).await;
        }
        let bytes = answer.pieces.iter().map(Bytes::len).sum();
        if bytes <= UNRESERVED_BYTES_MAX {
            return Ok(answer.pieces.concat().into());
        }
        let reserved =
            BUDGET
                .try_reserve(bytes)
                .map_err(|shortage| match shortage.is_temporary() {
                    true => io::Error::new(io::ErrorKind::OutOfMemory, shortage),
                    false => io::Error::other(shortage),
                })?;
        Ok(attach(answer.pieces.concat().into(), reserved))
    }

    async fn call_other(&self, other: i32, request: Bytes) -> io::Result<Bytes> {
        let request = ClusterRequest::Kafka(Caller::clone(&self.peer.caller), request);
        let answer = self
            .broker
            .node
            .cluster
            .ask(other, &request, REQUEST_TIME_MAX)
            .await;
        let answer = ClusterAnswer::decode(answer.map_err(io::Error::other)?);
        let unserved = || io::Error::other("it does not serve this request now");
        Ok(answer.ok_or_else(unserved)?.payload)
    }
}

impl fmt::Debug for InProcess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "InProcess({})", self.peer.caller.principal)
    }
}
