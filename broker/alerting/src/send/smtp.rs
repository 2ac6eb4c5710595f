//! Sends an e-mail over SMTP. lettre's transport fails a mail for all recipients if one is
//! rejected, so this module drives lettre's connection directly and tracks each recipient.

use std::time::Duration;

use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::AsyncSmtpConnection as Connection;
use lettre::transport::smtp::commands::{Data, Mail, Rcpt, Starttls};
use lettre::transport::smtp::extension::{ClientId, Extension, MailParameter};
use streamgauge_process::logging;
use streamgauge_transport::tls::{Stream, web};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::attempt::{Attempt, Progress, REASON_BYTES_MAX, TIME_MAX, doubtful, part_of, refused};
use super::content::mail_markup;
use super::mail::{self, HOST};
use super::smtp_stream::SmtpStream;
use crate::alert::bounds::truncated;
use crate::alert::digest;
use crate::notification::Notification;
use crate::receivers::Email;
use crate::state::Failure;

const MECHANISMS: &[Mechanism] = &[Mechanism::Plain, Mechanism::Login];
/// The timeout for QUIT. It is short because the reply is irrelevant, and some servers send none.
const QUIT_TIME_MAX: Duration = Duration::from_secs(1);
/// The time limit for STARTTLS and its handshake, which leaves time for a fallback.
const STARTTLS_TIME_MAX: Duration = Duration::from_secs(10);

/// The server's verdict on each recipient address.
#[derive(Default)]
struct Recipients<'e> {
    accepted: Vec<&'e str>,
    /// The errors of temporarily rejected recipients (4xx), which are retried.
    deferred: Vec<String>,
    /// The errors of permanently rejected recipients (5xx).
    rejected: Vec<String>,
}

pub async fn send(
    email: &Email,
    message: &Notification,
    now_ms: i64,
    progress: &mut Progress,
) -> Attempt {
    let own = message.content(mail_markup);
    let composed = mail::addressed(email, &own)
        .and_then(|email| Ok((mail::compose(&email, message, &own, now_ms)?, email)));
    let (mail, email) = match composed {
        Ok(composed) => composed,
        Err(reason) => return refused(reason).into(),
    };
    let content = digest(&String::from_iter(message.alerts.iter().map(part_of)));
    let part = |to: &str| format!("{to} {content}");
    let pending = progress.pending(email.to.iter().map(String::as_str), part);
    if pending.is_empty() {
        return Attempt::delivered();
    }
    // For an `alertmanager.yml`, log in only if the server offers AUTH, as Alertmanager does.
    let needs_login = own.is_null();
    let recipients = match transfer(&email, &pending, &mail, needs_login).await {
        Ok(recipients) => recipients,
        Err(failure) => return failure.into(),
    };
    for to in recipients.accepted {
        progress.add(part(to));
    }
    let is_settled = recipients.deferred.is_empty() && !progress.is_empty();
    let reasons = [recipients.deferred, recipients.rejected].concat();
    let reasons = truncated(&reasons.join("; "), 4 * REASON_BYTES_MAX);
    if !is_settled {
        return refused(reasons).into();
    }
    let mut attempt = Attempt::delivered();
    attempt.feedback.rejected = Some(reasons).filter(|reasons| !reasons.is_empty());
    attempt
}

/// Runs one SMTP session. On success, the server has taken the mail for the accepted recipients.
async fn transfer<'e>(
    email: &Email,
    to: &[&'e str],
    mail: &[u8],
    needs_login: bool,
) -> Result<Recipients<'e>, Failure> {
    let deadline = Instant::now() + TIME_MAX;
    let silent = || format!("the mail server has not answered within {TIME_MAX:?}");
    let preparing = async {
        let (mut connection, without_tls) = connect(email).await?;
        let can_log_in = connection
            .server_info()
            .get_auth_mechanism(MECHANISMS)
            .is_some();
        if needs_login || can_log_in {
            connection = log_in(connection, email, without_tls).await?;
        }
        let recipients = send_envelope(&mut connection, email, to, !mail.is_ascii()).await?;
        Ok::<_, String>((connection, recipients))
    };
    let prepared = timeout_at(deadline, preparing).await;
    let (mut connection, recipients) = prepared
        .unwrap_or_else(|_| Err(silent()))
        .map_err(refused)?;
    if !recipients.accepted.is_empty() {
        let sent = timeout_at(deadline, connection.message(mail)).await;
        let sent = sent.map_err(|_| doubtful(silent()))?;
        sent.map_err(|error| Failure {
            is_doubtful: error.status().is_none(),
            reason: reason(error),
        })?;
    }
    drop(timeout(QUIT_TIME_MAX, connection.quit()).await);
    Ok(recipients)
}

/// Connects to the mail server, with TLS if possible. Without TLS, also returns the reason.
async fn connect(email: &Email) -> Result<(Connection, Option<String>), String> {
    let socket = web::connect(&email.host, email.port).await?;
    if email.implicit_tls {
        let stream = email.trust.secure(&email.host, socket).await?;
        return Ok((greet(email, SmtpStream::new(stream)).await?, None));
    }
    let (socket, for_tls) = duplicate(socket).map_err(|error| error.to_string())?;
    let mut plain = greet(email, SmtpStream::new(Stream::Plain(socket))).await?;
    if !plain.can_starttls() {
        let cause = "the mail server offers no STARTTLS";
        allow_plain(email, cause)?;
        return Ok((plain, Some(cause.to_owned())));
    }
    let securing = async move {
        plain.command(Starttls).await.map_err(reason)?;
        // Discard any input buffered before the handshake, which an attacker could have injected.
        drop(plain);
        email.trust.secure(&email.host, for_tls).await
    };
    let secured = timeout(STARTTLS_TIME_MAX, securing).await;
    let (stream, cause) = match secured.unwrap_or_else(|_| Err("STARTTLS has timed out".to_owned()))
    {
        Ok(stream) => (SmtpStream::after_starttls(stream), None),
        Err(reason) => {
            allow_plain(email, &reason)?;
            logging::warn!(
                reason,
                "sending an e-mail without TLS, as require_tls allows"
            );
            let socket = web::connect(&email.host, email.port).await?;
            (SmtpStream::new(Stream::Plain(socket)), Some(reason))
        }
    };
    Ok((greet(email, stream).await?, cause))
}

/// Duplicates a socket for use after STARTTLS, because lettre does not return its handle.
fn duplicate(socket: TcpStream) -> std::io::Result<(TcpStream, TcpStream)> {
    let socket = socket.into_std()?;
    let copy = socket.try_clone()?;
    Ok((TcpStream::from_std(socket)?, TcpStream::from_std(copy)?))
}

/// Fails if `require_tls` is set. `cause` is the reason why TLS is unavailable.
fn allow_plain(email: &Email, cause: &str) -> Result<(), String> {
    match email.require_tls {
        true => Err(format!(
            "{cause}; to do without TLS, set require_tls: false"
        )),
        false => Ok(()),
    }
}

async fn greet(email: &Email, stream: SmtpStream) -> Result<Connection, String> {
    let name = ClientId::Domain(email.hello.as_ref().unwrap_or(&HOST).clone());
    let greeted = Connection::connect_with_transport(Box::new(stream), &name).await;
    greeted.map_err(reason)
}

async fn log_in(
    mut connection: Connection,
    email: &Email,
    without_tls: Option<String>,
) -> Result<Connection, String> {
    let Some((user, password)) = email.login.clone() else {
        return Ok(connection);
    };
    let is_local = matches!(email.host.as_str(), "localhost" | "127.0.0.1" | "::1");
    if let Some(cause) = without_tls.filter(|_| !is_local) {
        return Err(format!("{cause}; a password is sent only over TLS"));
    }
    if connection
        .server_info()
        .get_auth_mechanism(MECHANISMS)
        .is_none()
    {
        return Err("the mail server takes neither AUTH PLAIN nor LOGIN".to_owned());
    }
    let credentials = Credentials::new(user, password);
    connection
        .auth(MECHANISMS, &credentials)
        .await
        .map_err(reason)?;
    Ok(connection)
}

/// Sends `MAIL FROM` and each `RCPT TO`, and then `DATA` if any recipient was accepted.
async fn send_envelope<'e>(
    connection: &mut Connection,
    email: &Email,
    to: &[&'e str],
    needs_utf8: bool,
) -> Result<Recipients<'e>, String> {
    if needs_utf8
        && !connection
            .server_info()
            .supports_feature(Extension::SmtpUtfEight)
    {
        let reason = "the mail server offers no SMTPUTF8; use ASCII addresses in from and to";
        return Err(reason.to_owned());
    }
    let options = Vec::from_iter(needs_utf8.then_some(MailParameter::SmtpUtfEight));
    let from = Mail::new(Some(mail::address(&email.from)?), options);
    connection.command(from).await.map_err(reason)?;
    let mut recipients = Recipients::default();
    for &text in to {
        let address = match mail::address(text) {
            Ok(address) => address,
            Err(reason) => {
                recipients.rejected.push(reason);
                continue;
            }
        };
        let Err(error) = connection.command(Rcpt::new(address, Vec::new())).await else {
            recipients.accepted.push(text);
            continue;
        };
        let reasons = match (error.is_transient(), error.is_permanent()) {
            (true, _) => &mut recipients.deferred,
            (_, true) => &mut recipients.rejected,
            _ => return Err(reason(error)),
        };
        reasons.push(format!("{text}: {}", reason(error)));
    }
    if !recipients.accepted.is_empty() {
        connection.command(Data).await.map_err(reason)?;
    }
    Ok(recipients)
}

fn reason(error: Error) -> String {
    let cause = std::error::Error::source(&error).map(ToString::to_string);
    let text = match error.status() {
        Some(code) => format!(
            "the mail server answered: {code} {}",
            cause.unwrap_or_default()
        ),
        None => format!("the session with the mail server failed: {error}"),
    };
    truncated(&text, REASON_BYTES_MAX)
}
