//! Protects the HTTP port from cross-site requests and DNS rebinding.
//!
//! By default the port needs no login, and listens on localhost. But any site that is open in a
//! browser on the same machine can send requests to it. Two rules block those requests:
//!
//! - **Host.** A page can let its own name point to 127.0.0.1 and then read our answers as its own
//!   (DNS rebinding). The browser still sends that name as `Host`. So only addresses, `localhost`,
//!   this machine's name, its advertised names and those in `http.allowed.hosts` are served.
//! - **Origin.** A page may send requests to other sites without reading the answers. For requests
//!   that change something, browsers send the page's `Origin`, which must be ours. Programs that
//!   are no browsers send none.
//!
//! Telemetry senders drop their data after a 421. Their POST may therefore have any `Host` if it
//! has no `Origin`, which shows that it is not from a browser.

use std::net::IpAddr;

use hyper::header::{HOST, HeaderMap, HeaderName, ORIGIN};
use hyper::{Method, Request, StatusCode};
use streamgauge_config::local_hostname;

use crate::monitoring::Problem;

/// Security headers for every response. They allow scripts and styles only from this origin, forbid
/// framing, and suppress the referrer.
pub const HEADERS: [(HeaderName, &str); 4] = [
    (
        hyper::header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (hyper::header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (hyper::header::REFERRER_POLICY, "no-referrer"),
    (hyper::header::X_FRAME_OPTIONS, "DENY"),
];

const SENDER_PATHS: [&str; 6] = [
    "api/v1/write",
    "api/v1/alerts",
    "api/v2/alerts",
    "v1/logs",
    "v1/metrics",
    "v1/traces",
];

pub struct Guard {
    allowed_hosts: Vec<String>,
}

impl Guard {
    pub fn new(allowed_hosts: &[String]) -> Guard {
        let own = ["localhost".to_owned(), local_hostname()];
        let allowed = own.iter().chain(allowed_hosts);
        Guard {
            allowed_hosts: allowed.map(|host| host.to_ascii_lowercase()).collect(),
        }
    }

    pub fn check<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        if !is_from_sender(request) {
            self.check_host(request)?;
        }
        let host = host_of(request);
        if matches!(*request.method(), Method::GET | Method::HEAD) {
            return Ok(());
        }
        let origin = text(request.headers(), &ORIGIN);
        let is_ours = |origin: &str| {
            let address = origin.split_once("://").map(|(_, address)| address);
            address.is_some_and(|address| address.eq_ignore_ascii_case(host))
        };
        let site = text(
            request.headers(),
            &HeaderName::from_static("sec-fetch-site"),
        );
        let is_foreign = matches!(site, Some("cross-site" | "same-site"));
        if is_foreign || origin.is_some_and(|origin| !is_ours(origin)) {
            return Err(Problem {
                status: StatusCode::FORBIDDEN,
                reason: "a page of another site may not change anything here".to_owned(),
            });
        }
        Ok(())
    }

    /// Checks the `Host` rule. Unlike `check`, it makes no exception for telemetry senders.
    pub(super) fn check_host<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        let host = host_of(request);
        if self.is_allowed(host) {
            return Ok(());
        }
        Err(Problem {
            status: StatusCode::MISDIRECTED_REQUEST,
            reason: format!(
                "this broker is not known as {host:?}; if it should be, \
                 add the name to the setting http.allowed.hosts"
            ),
        })
    }

    /// Whether `host`, which may include a port, is an IP address or an allowed name.
    fn is_allowed(&self, host: &str) -> bool {
        let without_port = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        };
        let bare = without_port
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let name = bare.unwrap_or(without_port).to_ascii_lowercase();
        name.parse::<IpAddr>().is_ok() || self.allowed_hosts.contains(&name)
    }
}

fn host_of<B>(request: &Request<B>) -> &str {
    let named = request.uri().authority().map(|it| it.as_str());
    text(request.headers(), &HOST).or(named).unwrap_or_default()
}

fn is_from_sender<B>(request: &Request<B>) -> bool {
    let path = request.uri().path().trim_matches('/');
    let is_telemetry = SENDER_PATHS.contains(&path) || path.starts_with("opentelemetry.proto.");
    is_telemetry && request.method() == Method::POST && !request.headers().contains_key(ORIGIN)
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(method: &str, headers: &[(&str, &str)]) -> u16 {
        let mut request = Request::builder().method(method).uri("/api/jobs");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let guard = Guard::new(&["Gauge.shop.example".to_owned()]);
        let checked = guard.check(&request.body(()).unwrap());
        checked.map_or_else(|problem| problem.status.as_u16(), |()| 200)
    }

    #[test]
    fn only_our_own_names_and_addresses_are_served() {
        for host in [
            "localhost:9644",
            "127.0.0.1:9644",
            "127.0.0.1",
            "[::1]:9644",
            "10.0.4.11:80",
            "gauge.shop.example",
            "GAUGE.shop.example:443",
        ] {
            assert_eq!(status("GET", &[("host", host)]), 200, "{host}");
        }
        for host in [
            "evil.example:9644",
            "localhost.evil.example",
            "",
            "127.0.0.1.nip.io",
        ] {
            assert_eq!(status("GET", &[("host", host)]), 421, "{host}");
        }
        assert_eq!(status("GET", &[]), 421);
    }

    #[test]
    fn other_pages_cannot_change_anything() {
        let host = ("host", "localhost:9644");
        assert_eq!(status("POST", &[host]), 200);
        assert_eq!(status("DELETE", &[host]), 200);
        let ours = ("origin", "http://localhost:9644");
        assert_eq!(status("POST", &[host, ours]), 200);
        for origin in ["http://evil.example", "http://localhost:8080", "null"] {
            assert_eq!(status("POST", &[host, ("origin", origin)]), 403, "{origin}");
        }
        assert_eq!(
            status("POST", &[host, ("sec-fetch-site", "cross-site")]),
            403
        );
    }
}
