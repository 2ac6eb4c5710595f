//! Lets a client inside a broker reach its cluster without sockets.

use std::fmt::Debug;
use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// Delivers requests to brokers on behalf of an already authenticated principal.
pub trait Transport: Debug + Send + Sync {
    /// Sends a request to `broker`, or to any broker for `None`, and returns the response. Neither
    /// frame has a length prefix.
    fn call(&self, broker: Option<i32>, request: Bytes) -> BoxFuture<'_, io::Result<Bytes>>;
}
