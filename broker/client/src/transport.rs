//! Lets a client inside a broker reach its cluster without sockets.

use std::fmt::Debug;
use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// Carries requests to brokers, as a caller that is already authenticated.
pub trait Transport: Debug + Send + Sync {
    /// Returns the response to a request. Neither has a length prefix. `None` is any broker.
    fn call(&self, broker: Option<i32>, request: Bytes) -> BoxFuture<'_, io::Result<Bytes>>;
}
