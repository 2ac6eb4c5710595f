//! Hands an e-mail to a mail server (RFC 5321), with STARTTLS (RFC 3207) and AUTH (RFC 4954).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use streamgauge_process::logging;
use streamgauge_transport::tls::web;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::mail::HOST;
use super::post::{Stream, doubtful, refused};
use crate::receivers::Email;
use crate::state::Failure;

/// The port on which TLS begins at once.
const TLS_PORT: u16 = 465;
/// The longest reply of a server, in bytes.
const REPLY_BYTES_MAX: u64 = 16 << 10;

/// `mail` is as [`super::mail::compose`] writes it.
pub async fn send(email: &Email, mail: &str) -> Result<(), Failure> {
    let stream = web::connect(&email.host, email.port)
        .await
        .map_err(refused)?;
    if email.port == TLS_PORT {
        let mut session = Session::new(secured(email, stream).await?);
        session.expect(220).await?;
        return session.deliver(email, mail, true).await;
    }
    let mut session = Session::new(stream);
    session.expect(220).await?;
    let offers = session.hello().await?;
    if offers.iter().any(|offer| offer == "STARTTLS") {
        session.command("STARTTLS", 220).await?;
        // What came before TLS could be from anybody, so nothing of it may be left.
        if !session.stream.buffer().is_empty() {
            return Err(refused("the mail server speaks before TLS has begun"));
        }
        let stream = session.stream.into_inner();
        let session = Session::new(secured(email, stream).await?);
        return session.deliver(email, mail, true).await;
    }
    if email.require_tls {
        return Err(refused(
            "the mail server offers no STARTTLS; to do without it, set require_tls: false",
        ));
    }
    session.deliver(email, mail, false).await
}

async fn secured(email: &Email, stream: TcpStream) -> Result<Box<dyn Stream>, Failure> {
    let secured = email.trust.secure(&email.host, stream).await;
    Ok(Box::new(secured.map_err(refused)?))
}

struct Session<S> {
    stream: BufReader<S>,
}

impl<S: Stream> Session<S> {
    fn new(stream: S) -> Self {
        Session {
            stream: BufReader::new(stream),
        }
    }

    async fn deliver(mut self, email: &Email, mail: &str, is_secure: bool) -> Result<(), Failure> {
        let preparing = self.prepare(email, is_secure).await;
        // The server has no mail yet, even if the connection is lost.
        preparing.map_err(|failure| refused(failure.reason))?;
        self.command(&format!("{mail}."), 250).await?;
        // The mail has been taken, whatever the server says now.
        drop(self.command("QUIT", 221).await);
        Ok(())
    }

    /// Greets the server, logs in and names the addresses.
    async fn prepare(&mut self, email: &Email, is_secure: bool) -> Result<(), Failure> {
        let offers = self.hello().await?;
        if let Some((user, password)) = &email.login {
            let is_local = matches!(email.host.as_str(), "localhost" | "127.0.0.1" | "::1");
            if !is_secure && !is_local {
                return Err(refused("a password is sent only over TLS"));
            }
            self.log_in(&offers, user, password).await?;
        }
        self.command(&format!("MAIL FROM:<{}>", email.from), 250)
            .await?;
        let mut taken = 0;
        let mut refusal = None;
        for to in &email.to {
            match self.command(&format!("RCPT TO:<{to}>"), 250).await {
                Ok(_) => taken += 1,
                Err(failure) => {
                    logging::warn!(
                        to,
                        reason = failure.reason,
                        "an address does not hear of an alert"
                    );
                    refusal = Some(failure);
                }
            }
        }
        if let Some(refusal) = refusal.filter(|_| taken == 0) {
            return Err(refusal);
        }
        self.command("DATA", 354).await?;
        Ok(())
    }

    /// Returns what the server offers, in capitals.
    async fn hello(&mut self) -> Result<Vec<String>, Failure> {
        let lines = self.command(&format!("EHLO {}", *HOST), 250).await?;
        let offers = lines.iter().map(|line| line.trim().to_ascii_uppercase());
        Ok(offers.collect())
    }

    async fn log_in(
        &mut self,
        offers: &[String],
        user: &str,
        password: &str,
    ) -> Result<(), Failure> {
        let ways = offers.iter().find_map(|offer| offer.strip_prefix("AUTH "));
        let ways: Vec<&str> = ways.unwrap_or_default().split(' ').collect();
        if ways.contains(&"PLAIN") {
            let login = STANDARD.encode(format!("\0{user}\0{password}"));
            self.command(&format!("AUTH PLAIN {login}"), 235).await?;
        } else if ways.contains(&"LOGIN") {
            self.command("AUTH LOGIN", 334).await?;
            self.command(&STANDARD.encode(user), 334).await?;
            self.command(&STANDARD.encode(password), 235).await?;
        } else {
            return Err(refused(
                "the mail server takes neither AUTH PLAIN nor LOGIN",
            ));
        }
        Ok(())
    }

    async fn command(&mut self, line: &str, expected: u16) -> Result<Vec<String>, Failure> {
        let writing = async {
            self.stream.write_all(line.as_bytes()).await?;
            self.stream.write_all(b"\r\n").await?;
            self.stream.flush().await
        };
        writing.await.map_err(|error| lost(&error))?;
        self.expect(expected).await
    }

    /// Reads a reply, and returns its lines without the code.
    async fn expect(&mut self, expected: u16) -> Result<Vec<String>, Failure> {
        let mut reply = (&mut self.stream).take(REPLY_BYTES_MAX);
        let mut lines = Vec::new();
        loop {
            let mut line = Vec::new();
            let read = reply.read_until(b'\n', &mut line).await;
            read.map_err(|error| lost(&error))?;
            if !line.ends_with(b"\n") {
                return Err(doubtful("the mail server broke off"));
            }
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            let (code, rest) = line.split_at_checked(3).unwrap_or((&line, ""));
            let goes_on = rest.starts_with('-');
            lines.push(rest.get(1..).unwrap_or_default().to_owned());
            if !goes_on {
                // The first digit says whether it went well.
                return match code.parse::<u16>() {
                    Ok(code) if code / 100 == expected / 100 => Ok(lines),
                    _ => Err(refused(format!("the mail server answered: {line}"))),
                };
            }
        }
    }
}

fn lost(error: &std::io::Error) -> Failure {
    doubtful(format!(
        "the connection to the mail server is lost: {error}"
    ))
}
