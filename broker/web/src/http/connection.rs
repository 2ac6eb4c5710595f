//! Serves HTTP/1 connections. Also passes each request, HTTP/1 or gRPC, through the guard and
//! authentication to its route.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use streamgauge_process::logging;
use streamgauge_registry::is_registry_path;
use streamgauge_security::Principal;
use streamgauge_transport::admission::Place;
use streamgauge_transport::tls::Stream;

use super::visitor::Visitor;
use super::{
    Body, HEAD_BYTES_MAX, Protocol, REQUEST_TIME_MAX, Shared, assets, from_answer, guard, ingest,
    ready, registry, route, session, text,
};
use crate::monitoring::Problem;

/// The state shared by all requests on one connection.
pub(super) struct Connection {
    pub shared: Arc<Shared>,
    pub visitor: Visitor,
    /// The protocol that the listener is configured for.
    pub listener: Protocol,
    admitted: Mutex<Admitted>,
}

impl Connection {
    pub fn new(
        shared: Arc<Shared>,
        visitor: Visitor,
        listener: Protocol,
        place: Place,
    ) -> Connection {
        let admitted = Mutex::new(Admitted {
            place,
            user: Principal::anonymous(),
            writes_records: false,
        });
        Connection {
            shared,
            visitor,
            listener,
            admitted,
        }
    }

    /// Authenticates and handles a request. Ingest requests are also counted in the metrics.
    pub async fn answer(
        &self,
        ingest: Option<ingest::Route>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let visitor = Visitor {
            authorization: request.headers().get(header::AUTHORIZATION).cloned(),
            session: session::id_in(&self.shared.broker, request.headers()),
            has_stale_cookie: Arc::default(),
            ..self.visitor.clone()
        };
        let has_stale_cookie = Arc::clone(&visitor.has_stale_cookie);
        let (shared, admitted) = (&self.shared, &self.admitted);
        let is_registry = is_registry_path(request.uri().path());
        let response = respond(shared, visitor, admitted, ingest.as_ref(), request).await;
        let mut response = response.unwrap_or_else(|problem| match &ingest {
            Some(route) => route.refusal(problem.into()),
            None if is_registry => from_answer(registry::refusal(problem)),
            None => from_answer(problem.into()),
        });
        if has_stale_cookie.load(Ordering::Relaxed) {
            session::clear_cookie(&shared.broker, &mut response);
        }
        if let Some(route) = ingest {
            let meters = &shared.broker.meters;
            meters.count_ingest(route.name(), response.status().as_u16());
        }
        response
    }
}

pub(super) async fn serve(connection: &Connection, stream: Stream) {
    let (mut stopping, host) = (connection.shared.stopping.clone(), connection.visitor.host);
    let service = service_fn(move |request: Request<Incoming>| async move {
        let ingest = ingest::Route::of(&request);
        let challenge = challenge_for(&request);
        let response = match connection.listener {
            Protocol::Http => connection.answer(ingest, request).await,
            Protocol::Grpc => ingest::refuse_http_1(ingest, request).await,
        };
        Ok::<_, Infallible>(finished(response, challenge))
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIME_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let served = tokio::select! {
        served = connection.as_mut() => Some(served),
        _ = stopping.wait_for(|stop| *stop) => None,
    };
    let served = match served {
        Some(served) => served,
        None => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        // Log only at debug level, because browsers often drop connections abruptly.
        logging::debug!(%host, %error, "HTTP connection lost");
    }
}

/// A connection's admission state: its connection slot, its user and whether it ingests.
struct Admitted {
    place: Place,
    /// The last authenticated user. A login is audited only when the user changes.
    user: Principal,
    writes_records: bool,
}

async fn respond(
    shared: &Arc<Shared>,
    visitor: Visitor,
    admitted: &Mutex<Admitted>,
    ingest: Option<&ingest::Route>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Problem> {
    // Probes skip the guard: they disclose nothing, and orchestrators may use any host name.
    match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/healthz") => return Ok(text(StatusCode::OK, "ok")),
        (&Method::GET | &Method::HEAD, "/readyz") => return Ok(ready(shared).await),
        _ => {}
    }
    shared.guard.check(&request)?;
    match (request.method(), request.uri().path()) {
        (&Method::POST, "/api/session") => {
            return session::sign_in(shared, &visitor, request).await;
        }
        (&Method::DELETE, "/api/session") => {
            return session::sign_out(&shared.broker, &visitor).await;
        }
        // Serve static files without a login: they hold no data, and include the sign-in form.
        (&Method::GET | &Method::HEAD, path)
            if visitor.authorization.is_none() && assets::exists(path) =>
        {
            return Ok(assets::respond(path, request.headers()));
        }
        _ => {}
    }
    let caller = visitor.identify(shared).await?;
    let is_anonymous = caller.principal == Principal::anonymous();
    {
        let mut admitted = admitted.lock().unwrap_or_else(PoisonError::into_inner);
        admitted.place.keep();
        if !is_anonymous && admitted.user != caller.principal {
            admitted.user = caller.principal.clone();
            shared.gate.admit(&shared.broker.node, &caller, "HTTP");
        }
    }
    let admit_writer = || {
        let mut admitted = admitted.lock().unwrap_or_else(PoisonError::into_inner);
        if !admitted.writes_records {
            let full = || Problem::unavailable("too many connections write records; retry later");
            admitted.place = shared.ingest_places.admit(visitor.host).ok_or_else(full)?;
            admitted.place.keep();
            admitted.writes_records = true;
        }
        Ok(())
    };
    let mut response = match ingest {
        Some(route) => {
            let (ingest, broker) = (&shared.ingest, &shared.broker);
            let responding = ingest.respond(broker, &caller, route, request, admit_writer);
            responding.await
        }
        None => route(shared, visitor, caller, request).await,
    };
    if is_anonymous && response.status() == StatusCode::FORBIDDEN {
        // Respond with 401 instead of 403, so that the client prompts for a password.
        *response.status_mut() = StatusCode::UNAUTHORIZED;
    }
    Ok(response)
}

/// Returns the `WWW-Authenticate` challenge for a request. The web UI gets Bearer, because Basic
/// would open the browser's login dialogue over the UI's own form.
fn challenge_for(request: &Request<Incoming>) -> HeaderValue {
    // Recognise `/api/stream` by its path, because an `EventSource` cannot set headers.
    let is_of_page =
        request.headers().contains_key("x-requested-with") || request.uri().path() == "/api/stream";
    HeaderValue::from_static(match is_of_page {
        true => r#"Bearer realm="Streamgauge""#,
        false => r#"Basic realm="Streamgauge", charset="UTF-8""#,
    })
}

fn finished(mut response: Response<Body>, challenge: HeaderValue) -> Response<Body> {
    if response.status() == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
    }
    for (name, value) in guard::HEADERS {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}
