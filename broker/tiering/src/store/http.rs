//! Sends the requests of `object_store` with the broker's HTTP client. An upload may run for as
//! long as the connection keeps accepting data.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, Error};
use streamgauge_transport::tls::http::cause;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A request fails after this long without progress. It allows for a socket buffer of several MiB
/// to drain.
const STALL_MAX: Duration = Duration::from_secs(120);
const FRAME_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Clone)]
pub struct Pool(pub reqwest::Client);

/// A request body that signals `progress` each time a frame is read from it.
pub(super) struct Watched {
    body: HttpRequestBody,
    unsent: Bytes,
    progress: Arc<Notify>,
}

impl HttpConnector for Pool {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient, Error> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Pool {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        let (head, body) = request.into_parts();
        Box::pin(unless_stalled(body, move |body| async move {
            let request = hyper::Request::from_parts(head, reqwest::Body::wrap(body));
            let response = self
                .0
                .execute(request.try_into().map_err(http_error)?)
                .await;
            let response = hyper::Response::<reqwest::Body>::from(response.map_err(http_error)?);
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(http_error))))
        }))
    }
}

pub(super) async fn unless_stalled<T, F>(
    body: HttpRequestBody,
    send: impl FnOnce(Watched) -> F,
) -> Result<T, HttpError>
where
    F: Future<Output = Result<T, HttpError>>,
{
    let progress = Arc::new(Notify::new());
    let sending = send(Watched {
        body,
        unsent: Bytes::new(),
        progress: Arc::clone(&progress),
    });
    let stalled = async { while timeout(STALL_MAX, progress.notified()).await.is_ok() {} };
    tokio::select! {
        biased;
        response = sending => response,
        () = stalled => {
            let reason = format!("the store has taken no data for {} s", STALL_MAX.as_secs());
            Err(HttpError::new_boxed(HttpErrorKind::Timeout, reason.into()))
        }
    }
}

impl Body for Watched {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.unsent = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
        }
        self.progress.notify_one();
        let count = self.unsent.len().min(FRAME_BYTES_MAX);
        Poll::Ready(Some(Ok(Frame::data(self.unsent.split_to(count)))))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.unsent.len() as u64)
    }
}

/// Converts an error to a kind that `object_store` retries, since all our requests are idempotent.
fn http_error(error: reqwest::Error) -> HttpError {
    let kind = match error.is_connect() {
        true => HttpErrorKind::Connect,
        false => HttpErrorKind::Request,
    };
    HttpError::new_boxed(kind, cause(error).into())
}
