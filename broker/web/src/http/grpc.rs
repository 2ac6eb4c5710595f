//! Serves HTTP/2 connections for OTLP over gRPC. `ingest/grpc` handles the calls.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use streamgauge_process::logging;
use streamgauge_transport::tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::ingest::grpc::{finish, route};
use super::{Body, Protocol, REQUEST_TIME_MAX, Shared};

/// The maximum number of concurrent calls on a connection. Clients queue further ones.
const STREAMS_MAX: u32 = 4;
/// The flow control window of a stream: how much a client can send while its call waits for quota
/// or memory. The connection window covers all streams, so waiting calls do not block the others.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// A connection is closed after this long without a call. Exporters then reconnect.
const IDLE_TIME_MAX: Duration = Duration::from_secs(300);
/// The time that a client has to read its last responses and acknowledge GOAWAY.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);

/// Detects the client's protocol from its first bytes, so that a client at the wrong port gets an
/// error in its own protocol. Returns `None` if the connection should be closed.
pub(super) async fn spoken_protocol(
    shared: &Shared,
    stream: &Stream,
    listener: Protocol,
) -> Option<Protocol> {
    let Stream::Plain(stream) = stream else {
        return Some(listener);
    };
    let (mut first, mut stopping) = ([0; 3], shared.stopping.clone());
    let peeked = tokio::select! {
        peeked = timeout(REQUEST_TIME_MAX, stream.peek(&mut first)) => peeked.ok()?.ok()?,
        _ = stopping.wait_for(|stop| *stop) => return None,
    };
    Some(match &first {
        _ if peeked < first.len() => listener,
        // The HTTP/2 preface begins with `PRI`, which is not an HTTP/1 method.
        b"PRI" => Protocol::Grpc,
        _ => Protocol::Http,
    })
}

pub(super) async fn serve(connection: Connection, stream: Stream) {
    let (stopping, host) = (connection.shared.stopping.clone(), connection.visitor.host);
    let connection = Arc::new(connection);
    let answer = move |request: Request<Incoming>| {
        let connection = Arc::clone(&connection);
        async move {
            let response = match route(&request, connection.listener == Protocol::Grpc) {
                Ok(route) => connection.answer(Some(route), request).await,
                Err(response) => *response,
            };
            finish(response)
        }
    };
    if let Err(error) = serve_calls(stream, stopping, answer).await {
        logging::debug!(%host, %error, "gRPC connection lost");
    }
}

/// Serves calls until the client disconnects, the connection is idle, or the broker stops.
async fn serve_calls<F: Future<Output = Response<Body>> + Send + 'static>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    mut stopping: watch::Receiver<bool>,
    answer: impl Fn(Request<Incoming>) -> F,
) -> hyper::Result<()> {
    let (calls, mut open_calls) = watch::channel(0);
    let service = service_fn(move |request: Request<Incoming>| {
        let (answering, call) = (answer(request), OpenCall::new(&calls));
        async move {
            let response = answering.await;
            drop(call);
            Ok::<_, Infallible>(response)
        }
    });
    let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(STREAMS_MAX * STREAM_WINDOW_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(serving);
    let idle =
        async { while let Ok(Ok(())) = timeout(IDLE_TIME_MAX, open_calls.changed()).await {} };
    let served = tokio::select! {
        served = serving.as_mut() => Some(served),
        _ = stopping.wait_for(|stop| *stop) => None,
        () = idle => None,
    };
    match served {
        Some(served) => served,
        None => {
            serving.as_mut().graceful_shutdown();
            let drained = async {
                drop(open_calls.wait_for(|count| *count == 0).await);
                sleep(CLOSE_TIME_MAX).await;
            };
            tokio::select! {
                served = serving => served,
                () = drained => Ok(()),
            }
        }
    }
}

/// A guard that counts a call as open until it is completed or cancelled.
struct OpenCall(watch::Sender<usize>);

impl OpenCall {
    fn new(calls: &watch::Sender<usize>) -> OpenCall {
        calls.send_modify(|count| *count += 1);
        OpenCall(calls.clone())
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Empty};
    use hyper::client::conn::http2::handshake;
    use tokio::time::Instant;

    use super::*;

    fn nothing() -> Body {
        Empty::new().boxed_unsync()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_closed_when_idle_but_not_during_a_call() {
        for call_time in [Duration::ZERO, 2 * IDLE_TIME_MAX] {
            let (near, far) = tokio::io::duplex(1 << 16);
            let (_stop, stopping) = watch::channel(false);
            let server = tokio::spawn(serve_calls(far, stopping, move |_| async move {
                sleep(call_time).await;
                Response::new(nothing())
            }));
            let connecting = handshake(TokioExecutor::new(), TokioIo::new(near));
            let (mut client, connection) = connecting.await.unwrap();
            tokio::spawn(connection);

            sleep(IDLE_TIME_MAX - CLOSE_TIME_MAX).await;
            let began = Instant::now();
            let request = Request::post("http://localhost/").body(nothing()).unwrap();
            assert_eq!(client.send_request(request).await.unwrap().status(), 200);
            let closed = timeout(2 * IDLE_TIME_MAX, server).await;
            // The client may hang up before the last frame, which is an error of no consequence.
            drop(closed.expect("it is closed").unwrap());
            let due = call_time.max(IDLE_TIME_MAX);
            assert!((due..=due + 2 * CLOSE_TIME_MAX).contains(&began.elapsed()));
        }
    }
}
