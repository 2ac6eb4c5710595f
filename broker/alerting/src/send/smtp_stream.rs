//! The byte stream under lettre's SMTP client.
//!
//! lettre's own TLS cannot use the broker's [`Trust`](streamgauge_transport::tls::Trust), so it
//! gets a stream that is already encrypted. This also bounds what a server can send, and repairs
//! the replies that lettre cannot parse.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use lettre::transport::smtp::client::AsyncTokioStream;
use streamgauge_transport::tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum number of bytes that a server may send in one session.
const SESSION_BYTES_MAX: usize = 1 << 20;
const CODE_DIGITS: usize = 3;

#[derive(Debug)]
pub struct SmtpStream {
    stream: Stream,
    /// Received bytes that the client has not read yet.
    unread: VecDeque<u8>,
    line_bytes: usize,
    session_bytes: usize,
}

impl SmtpStream {
    pub fn new(stream: Stream) -> SmtpStream {
        SmtpStream {
            stream,
            unread: VecDeque::new(),
            line_bytes: 0,
            session_bytes: 0,
        }
    }

    /// Wraps a stream after STARTTLS, and injects a greeting. A new lettre client waits for one,
    /// but the server does not send it again.
    pub fn after_starttls(stream: Stream) -> SmtpStream {
        SmtpStream {
            unread: VecDeque::from(*b"220 TLS\r\n"),
            ..SmtpStream::new(stream)
        }
    }

    /// Buffers a received byte in a form that lettre can parse: adds a space after a reply code
    /// without text, and replaces non-ASCII bytes, which may be invalid UTF-8.
    fn take_in(&mut self, byte: u8) {
        if byte == b'\r' && self.line_bytes == CODE_DIGITS {
            self.unread.push_back(b' ');
        }
        self.unread
            .push_back(if byte.is_ascii() { byte } else { b'?' });
        self.line_bytes = if byte == b'\n' {
            0
        } else {
            self.line_bytes + 1
        };
        self.session_bytes += 1;
    }
}

impl AsyncTokioStream for SmtpStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        // Only lettre's own TLS, which is not used, needs the peer address.
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl AsyncRead for SmtpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.session_bytes > SESSION_BYTES_MAX {
            return Poll::Ready(Err(io::Error::other("the replies are too long")));
        }
        if self.unread.is_empty() {
            let mut space = [0; 1_024];
            let mut received = ReadBuf::new(&mut space);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut received))?;
            received
                .filled()
                .iter()
                .for_each(|byte| self.take_in(*byte));
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&Vec::from_iter(self.unread.drain(..count)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SmtpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
