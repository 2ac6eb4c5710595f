//! Writes a message as an e-mail (RFC 5322 and MIME).

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use lettre::Address;
use lettre::message::header::{
    self, ContentTransferEncoding, ContentType, HeaderName, HeaderValue,
};
use lettre::message::{Body, Mailbox, Mailboxes, MultiPart, SinglePart};
use serde_json::Value;
use streamgauge_config::local_hostname;

use super::content;
use super::formats::LINE_BYTES_MAX;
use crate::alert::bounds::truncated;
use crate::alert::{Time, digest};
use crate::notification::Notification;
use crate::receivers::Email;

/// The name of this machine in e-mails.
pub static HOST: LazyLock<String> = LazyLock::new(local_hostname);

/// Returns `email` with the sender and recipients from `own`, the rendered settings of an
/// `alertmanager.yml`. If `own` is null, `email` is unchanged.
pub fn addressed(email: &Email, own: &Value) -> Result<Email, String> {
    let mut email = email.clone();
    if !own.is_null() {
        let [from, to] = ["from", "to"].map(|name| {
            let wrong = || format!("{name}: {} is not an address such as name@host", own[name]);
            let all = mailboxes(&own[name]).ok_or_else(wrong)?;
            Ok::<_, String>(Vec::from_iter(all.iter().map(|it| it.email.to_string())))
        });
        (email.from, email.to) = (from?.join(","), to?);
    }
    Ok(email)
}

fn mailboxes(setting: &Value) -> Option<Mailboxes> {
    let all: Mailboxes = setting.as_str()?.trim().trim_matches(',').parse().ok()?;
    Some(all).filter(|all| all.iter().next().is_some())
}

/// Formats the message as an e-mail. The result is ASCII, unless an address is not.
pub fn compose(
    email: &Email,
    message: &Notification,
    own: &Value,
    now_ms: i64,
) -> Result<Vec<u8>, String> {
    let host = &*HOST;
    let thread = digest(&message.group_key());
    let now = UNIX_EPOCH + Duration::from_millis(Time::new(now_ms).milliseconds().unsigned_abs());
    // Skip invalid recipients here. The SMTP session reports each of them.
    let to = email.to.iter().filter_map(|to| address(to).ok());
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let from = mailboxes(&own["from"]).and_then(Mailboxes::into_single);
    let to = mailboxes(&own["to"]).unwrap_or_else(|| to.map(Mailbox::from).collect());
    let title = content::text(&own["subject"]).map_or_else(|| message.title(), str::to_owned);
    let mut mail = lettre::Message::builder()
        .from(from.unwrap_or(address(&email.from)?.into()))
        .header(header::To::from(to))
        .subject(subject(&title))
        .date(now)
        .message_id(Some(format!("<{thread}.{now_ms}@{host}>")))
        // A shared `References` header makes mail clients thread a group's messages.
        .references(format!("<{thread}@{host}>"))
        .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()))
        .header(header::MIME_VERSION_1_0);
    for (name, value) in own["headers"].as_object().into_iter().flatten() {
        let other = HeaderName::new_from_ascii(name.clone())
            .ok()
            .zip(content::text(value));
        mail = match (name.to_ascii_lowercase().as_str(), mailboxes(value), other) {
            ("from", Some(all), _) => mail.header(header::From::from(all)),
            ("to", Some(all), _) => mail.header(header::To::from(all)),
            // Ignore an invalid `From` or `To`, with which lettre would not build the mail.
            ("from" | "to", ..) | (.., None) => mail,
            (.., Some((name, text))) => mail.raw_header(HeaderValue::new(name, subject(text))),
        };
    }
    let encoded = |text: String| {
        Body::new_with_encoding(text, ContentTransferEncoding::Base64)
            .or(Err("the text cannot be encoded"))
    };
    let text = encoded(content::text(&own["text"]).map_or_else(|| message.text(), str::to_owned))?;
    let mail = match content::text(&own["html"]) {
        Some(html) => {
            let parts = MultiPart::alternative().singlepart(SinglePart::plain(text));
            mail.multipart(parts.singlepart(SinglePart::html(encoded(html.to_owned())?)))
        }
        None => mail.header(ContentType::TEXT_PLAIN).body(text),
    };
    let mail = mail.map_err(|error| format!("check the addresses in from and to: {error}"))?;
    Ok(mail.formatted())
}

pub fn address(text: &str) -> Result<Address, String> {
    let parsed = text.parse();
    parsed.map_err(|error| format!("{text} is not a valid address ({error})"))
}

/// Sanitises text for a mail header. lettre encodes only non-ASCII words, so a zero-width space is
/// inserted into `=?` to force encoding of text that a client would decode as an encoded word.
fn subject(title: &str) -> String {
    let line = truncated(title.trim(), LINE_BYTES_MAX).replace(char::is_control, " ");
    line.replace("=?", "=\u{200b}?")
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use streamgauge_transport::tls::Trust;

    use super::*;
    use crate::notification::tests::message;

    /// The head and the body of the mail about a shop.
    fn mail(shop: &str) -> (String, String) {
        let email = Email {
            host: "mail".to_owned(),
            port: 25,
            from: "gauge@shop.example".to_owned(),
            to: vec![
                "mara@shop.example".to_owned(),
                "ole@shop.example".to_owned(),
            ],
            login: None,
            require_tls: true,
            implicit_tls: false,
            hello: None,
            trust: Trust::System,
        };
        let mail = compose(&email, &message(&[(shop, true)]), &Value::Null, 0).unwrap();
        assert!(mail.is_ascii());
        let mail = String::from_utf8(mail).unwrap();
        assert!(
            mail.lines()
                .all(|line| line.len() <= 100 && !line.starts_with('.'))
        );
        let (head, body) = mail.split_once("\r\n\r\n").unwrap();
        (head.to_owned(), body.to_owned())
    }

    #[test]
    fn an_email_has_short_lines_and_one_header_each() {
        let (head, body) = mail(r"ämber\r\nBcc: x");
        assert!(!head.contains("\r\nBcc"), "{head}");
        assert!(
            head.contains("Date: Thu, 01 Jan 1970 00:00:00 +0000\r\n"),
            "{head}"
        );
        let body = STANDARD.decode(body.replace("\r\n", "")).unwrap();
        assert!(String::from_utf8(body).unwrap().contains("ämber"));
    }

    #[test]
    fn subjects_keep_their_letters() {
        let (head, _) = mail("amber");
        assert!(head.contains("Subject: RevenueDropped (shop amber) is firing\r\n"));
        assert!(!mail("=?utf-8?q?a?=").0.contains("=?utf-8?q?"));
        let long = "ü".repeat(50);
        let (head, _) = mail(&long);
        let words = head.lines().filter_map(|line| {
            let (word, _) = line.split_once("=?utf-8?b?")?.1.split_once("?=")?;
            assert!(line.len() <= 76, "{line}");
            String::from_utf8(STANDARD.decode(word).unwrap()).ok()
        });
        assert_eq!(words.collect::<String>(), long + ")");
    }
}
