//! Asks a broker over HTTP.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::process::{latest_output, poll};

/// The HTTP port opens only after the recovery of all logs.
const START_TIME_MAX: Duration = Duration::from_secs(120);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(300);

pub struct Answer {
    /// Status line and headers.
    pub head: String,
    pub body: String,
}

/// The address of a broker's HTTP port, by the broker's log. The default port may be taken, so that
/// the broker uses another one. Waits until the process that was started last has logged its own.
pub fn address(log: &Path) -> SocketAddr {
    let told = poll(START_TIME_MAX, || {
        let log = latest_output(log);
        let (_, address) = log.rsplit_once("the page is at http://")?;
        address.split_whitespace().next()?.parse().ok()
    });
    told.expect("the broker tells where its page is")
}

/// Sends `GET path` and panics if that does not succeed. Each of `headers` is a line.
pub fn get(address: SocketAddr, path: &str, headers: &[&str]) -> Answer {
    let (status, answer) = send(address, "GET", path, headers, b"");
    assert_eq!(status, 200, "GET {path}: {}\n{}", answer.head, answer.body);
    answer
}

/// Sends a request and returns the status too. `Host` is the address unless `headers` has one.
pub fn send(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &[u8],
) -> (u16, Answer) {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream
        .set_read_timeout(Some(ANSWER_TIME_MAX))
        .expect("a time-out can be set");
    let mut lines: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
    if !headers.iter().any(|line| line.starts_with("Host:")) {
        lines += &format!("Host: {address}\r\n");
    }
    // In this version of HTTP, the server closes the connection behind its answer.
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n{lines}\r\n");
    stream
        .write_all(&[head.as_bytes(), body].concat())
        .expect("the request can be sent");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("an answer comes");
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let answer = Answer {
        head: head.to_owned(),
        body: body.to_owned(),
    };
    (status.expect("a status line"), answer)
}

/// Like [`get`], for an answer in JSON.
pub fn get_json(address: SocketAddr, path: &str) -> Value {
    let answer = get(address, path, &[]);
    serde_json::from_str(&answer.body).unwrap_or_else(|error| panic!("{error}: {}", answer.body))
}
