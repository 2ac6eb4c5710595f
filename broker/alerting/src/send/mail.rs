//! Writes a message as an e-mail (RFC 5322 and MIME).

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use streamgauge_config::local_hostname;

use crate::alert::{Time, digest};
use crate::message::Message;
use crate::receivers::Email;

/// The name of this machine in e-mails.
pub static HOST: LazyLock<String> = LazyLock::new(local_hostname);

/// The longest line of encoded text.
const LINE_LETTERS: usize = 76;
/// The most bytes of a subject that one encoded word holds.
const WORD_BYTES: usize = 42;

/// All of it is ASCII, its lines end with CR LF, and none begins with a dot.
pub fn compose(email: &Email, message: &Message, now_ms: i64) -> String {
    let host = &*HOST;
    let thread = digest(&message.group_key());
    let now = UNIX_EPOCH + Duration::from_millis(Time::new(now_ms).milliseconds().unsigned_abs());
    let date = httpdate::fmt_http_date(now).replace("GMT", "+0000");
    let headers = [
        ("From", email.from.clone()),
        ("To", email.to.join(",\r\n ")),
        ("Subject", subject(&message.title())),
        ("Date", date),
        ("Message-ID", format!("<{thread}.{now_ms}@{host}>")),
        // Mail programs show the messages about a group as one conversation.
        ("References", format!("<{thread}@{host}>")),
        ("Auto-Submitted", "auto-generated".to_owned()),
        ("MIME-Version", "1.0".to_owned()),
        ("Content-Type", "text/plain; charset=utf-8".to_owned()),
        ("Content-Transfer-Encoding", "base64".to_owned()),
    ];
    let mut mail = String::new();
    for (name, value) in headers {
        mail.extend([name, ": ", &value, "\r\n"]);
    }
    mail.push_str("\r\n");
    let text = message.text().replace('\n', "\r\n");
    let mut encoded = STANDARD.encode(text);
    while !encoded.is_empty() {
        let rest = encoded.split_off(encoded.len().min(LINE_LETTERS));
        mail.extend([&encoded, "\r\n"]);
        encoded = rest;
    }
    mail
}

/// Encodes what is not plain ASCII, as words of RFC 2047.
fn subject(text: &str) -> String {
    let is_plain = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
    if text.bytes().all(is_plain) && !text.contains("=?") && text.len() <= LINE_LETTERS {
        return text.to_owned();
    }
    let mut words = Vec::new();
    let mut word = String::new();
    for letter in text.chars() {
        if word.len() + letter.len_utf8() > WORD_BYTES {
            words.push(std::mem::take(&mut word));
        }
        word.push(letter);
    }
    words.push(word);
    let words = words
        .iter()
        .map(|word| format!("=?utf-8?B?{}?=", STANDARD.encode(word)));
    words.collect::<Vec<_>>().join("\r\n ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::tests::message;
    use streamgauge_transport::tls::Trust;

    #[test]
    fn an_email_has_short_lines_and_one_header_each() {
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
            trust: Trust::System,
        };
        let mail = compose(&email, &message(&[(r"ämber\r\nBcc: x", true)]), 0);
        assert!(mail.is_ascii());
        let (head, body) = mail.split_once("\r\n\r\n").unwrap();
        assert!(!head.contains("\r\nBcc"), "{head}");
        assert!(
            head.contains("Date: Thu, 01 Jan 1970 00:00:00 +0000\r\n"),
            "{head}"
        );
        assert!(
            mail.lines()
                .all(|line| line.len() <= 100 && !line.starts_with('.'))
        );
        let body = STANDARD.decode(body.replace("\r\n", "")).unwrap();
        assert!(String::from_utf8(body).unwrap().contains("ämber"));
    }

    #[test]
    fn subjects_keep_their_letters() {
        assert_eq!(
            subject("RevenueDropped: 2 firing"),
            "RevenueDropped: 2 firing"
        );
        let long = "ü".repeat(50);
        let encoded = subject(&long);
        let words = encoded.split("\r\n ").map(|word| {
            assert!(word.len() <= 75, "{word}");
            let word = word.strip_prefix("=?utf-8?B?").unwrap();
            String::from_utf8(STANDARD.decode(word.strip_suffix("?=").unwrap()).unwrap()).unwrap()
        });
        assert_eq!(words.collect::<String>(), long);
    }
}
