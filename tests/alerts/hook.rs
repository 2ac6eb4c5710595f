//! A web server that takes messages about alerts.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use serde_json::Value;

/// A message that was refused comes again after a pause, which may have grown to half a minute.
const TIME_MAX: Duration = Duration::from_secs(90);
const BODY_BYTES_MAX: usize = 1 << 20;

pub struct Hook {
    pub address: SocketAddr,
    messages: Receiver<Value>,
    is_down: Arc<AtomicBool>,
}

impl Hook {
    pub fn start() -> Hook {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (sender, messages) = channel();
        let is_down = Arc::new(AtomicBool::new(false));
        let state = Arc::clone(&is_down);
        // The thread ends with the process.
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A client that breaks off is not this server's problem.
                drop(serve(stream, &sender, &state));
            }
        });
        Hook {
            address,
            messages,
            is_down,
        }
    }

    /// From now on, messages are refused or taken.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::SeqCst);
    }

    /// The next message that was taken.
    pub fn next(&self) -> Value {
        let next = self.messages.recv_timeout(TIME_MAX);
        next.expect("a message comes in time")
    }

    /// The messages that were taken and not yet read.
    pub fn taken(&self) -> Vec<Value> {
        self.messages.try_iter().collect()
    }

    /// The next message, as `firing amber elm`.
    pub fn next_in_short(&self) -> String {
        let message = self.next();
        assert_eq!(message["version"], "4", "{message}");
        let mut short = message["status"].as_str().expect("a status").to_owned();
        for alert in message["alerts"].as_array().expect("alerts") {
            short.push(' ');
            short.push_str(alert["labels"]["shop"].as_str().expect("a shop"));
        }
        short
    }
}

fn serve(stream: TcpStream, messages: &Sender<Value>, is_down: &AtomicBool) -> std::io::Result<()> {
    stream.set_read_timeout(Some(TIME_MAX))?;
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let line = line.trim().to_ascii_lowercase();
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap_or(0);
        }
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; BODY_BYTES_MAX.min(length)];
    reader.read_exact(&mut body)?;
    let status = match is_down.load(Ordering::SeqCst) {
        true => "503 Service Unavailable",
        false => {
            let message = serde_json::from_slice(&body).expect("messages are JSON");
            // The test may have ended.
            drop(messages.send(message));
            "200 OK"
        }
    };
    let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 4\r\nconnection: close\r\n\r\nwell");
    reader.into_inner().write_all(answer.as_bytes())
}
