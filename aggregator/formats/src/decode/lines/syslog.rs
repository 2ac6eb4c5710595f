//! Syslog: RFC 5424, and the variants of the older RFC 3164 that senders and log files use.
//!
//! ```text
//! <38>1 2026-01-01T12:00:01Z web1 sshd 712 - [origin ip="192.0.2.7"] session opened
//! <38>Jan  1 12:00:01 web1 sshd[712]: session opened
//! 2026-01-01T12:00:01.250000+01:00 web1 sshd[712]: session opened
//! ```
//!
//! Over TCP, the length of a message may precede it (RFC 6587).

use std::sync::LazyLock;

use streamgauge_common::timestamp::{TimeReading, read_timestamp, timestamp_text};
use streamgauge_common::value::Value;

use super::framing::line_length;
use super::{
    BYTE_ORDER_MARK, Member, Token, begins_with_iso_time, is_printed_number, split_quoted,
    split_word, unescape_signs,
};

/// The field that holds the structured data, keyed by `id.name`.
pub(super) const DATA: &str = "data";

const NAMES: [&str; 9] = [
    "time",
    "host",
    "app",
    "pid",
    "msgid",
    "facility",
    "severity",
    "severity_code",
    "message",
];

const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv",
    "ftp", "ntp", "audit", "alert", "clock", "local0", "local1", "local2", "local3", "local4",
    "local5", "local6", "local7",
];
const SEVERITIES: [&str; 8] = [
    "emerg", "alert", "crit", "err", "warning", "notice", "info", "debug",
];
const MONTHS: [&[u8]; 12] = [
    b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec",
];

pub fn names() -> Vec<&'static str> {
    [&NAMES[..], &[DATA]].concat()
}

/// The parts of a message after its priority.
struct Message<'a> {
    /// The time, host, app, pid and msgid.
    header: [Token<'a>; 5],
    /// Well-formed elements of structured data.
    data: &'a [u8],
    text: &'a [u8],
}

/// Passes each field of a message to `take`. The record's timestamp `sent_ms` supplies a missing
/// year.
pub fn split<'a>(
    line: &'a [u8],
    sent_ms: i64,
    take: &mut impl FnMut(Member<'a>),
) -> Result<(), &'static str> {
    let (priority, message) = parse(line, sent_ms).ok_or(
        "syslog: the line begins neither with a priority such as <14> nor with a time and a host",
    )?;
    let name = |names: &[&'static str], at: usize| {
        (names.get(at)).map_or(Token::Null, |name| Token::plain(name.as_bytes()))
    };
    let of_priority = priority.map_or([Token::Null; 3], |it| {
        let code = Token::Number(&b"01234567"[it % 8..][..1]);
        [name(&FACILITIES, it / 8), name(&SEVERITIES, it % 8), code]
    });
    let text = (message.text.strip_prefix(BYTE_ORDER_MARK)).unwrap_or(message.text);
    // Python's syslog handler ends each message with NUL.
    let text = text.strip_suffix(b"\0").unwrap_or(text);
    let values = message.header.into_iter().chain(of_priority);
    for (name, value) in NAMES.iter().zip(values.chain([Token::plain(text)])) {
        take(Member::new(name.as_bytes(), value));
    }
    after_data(message.data, &mut |id, name, value| {
        let name = name.map_or_else(|| id.to_vec(), |name| [id, b".", name].concat());
        take(Member {
            parent: DATA,
            ..Member::new(name, value)
        });
    });
    Ok(())
}

/// The length of the first message, with any following lines that have no header (a stack trace).
pub(super) fn message_length(text: &[u8]) -> usize {
    if let Some((length, frame)) = split_length(text)
        && let Some(after) = frame.get(length..)
        && (after.first().is_none_or(|byte| b"\r\n".contains(byte))
            || split_length(after).is_some())
    {
        return text.len() - after.len();
    }
    let has_header = |line: &[u8]| {
        let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
        parse(line.trim_ascii(), 0).is_some()
    };
    let (first, rest) = text.split_at(line_length(text));
    if rest.len() <= 1 || !has_header(first) {
        return first.len();
    }
    let further = rest.split(|byte| *byte == b'\n').skip(1);
    let further = further.take_while(|line| !has_header(line));
    first.len() + further.map(|line| line.len() + 1).sum::<usize>()
}

/// Splits `57 <38>…` into 57 and the frame.
fn split_length(text: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = split_number(text, 9)?;
    let frame = rest.strip_prefix(b" ")?;
    split_priority(frame).map(|_| (length, frame))
}

fn split_priority(text: &[u8]) -> Option<(usize, &[u8])> {
    let (priority, rest) = split_number(text.strip_prefix(b"<")?, 3)?;
    (priority / 8 < FACILITIES.len()).then_some((priority, rest.strip_prefix(b">")?))
}

fn split_number(text: &[u8], digits_max: usize) -> Option<(usize, &[u8])> {
    let digits = text.iter().take(digits_max);
    let (digits, rest) = text.split_at(digits.take_while(|it| it.is_ascii_digit()).count());
    Some((std::str::from_utf8(digits).ok()?.parse().ok()?, rest))
}

fn parse(line: &[u8], sent_ms: i64) -> Option<(Option<usize>, Message<'_>)> {
    let line = split_length(line).map_or(line, |(_, frame)| frame);
    let (priority, rest) = split_priority(line).map_or((None, line), |it| (Some(it.0), it.1));
    let message = rfc_5424(rest, priority.is_some())
        .or_else(|| rfc_3164(rest.trim_ascii_start(), priority.is_some(), sent_ms))?;
    Some((priority, message))
}

fn rfc_5424(text: &[u8], has_priority: bool) -> Option<Message<'_>> {
    let mut rest = text.strip_prefix(b"1 ")?;
    if !(begins_with_iso_time(rest) || has_priority && rest.starts_with(b"- ")) {
        return None;
    }
    let [time, host, app, pid, id] = [(); 5].map(|()| {
        let (word, after) = split_word(rest);
        rest = after.trim_ascii_start();
        word
    });
    // The structured data is optional here, because Heroku omits it.
    let after = (rest.strip_prefix(b"-")).or_else(|| after_data(rest, &mut |_, _, _| {}));
    let (data, text) = match after {
        Some([]) => (rest, &[][..]),
        Some([b' ', text @ ..]) => (&rest[..rest.len() - text.len()], text),
        _ => (&[][..], rest),
    };
    let header = [word(time), word(host), word(app), process(pid), word(id)];
    Some(Message { header, data, text })
}

/// Parses structured data, and returns the text after it. Calls `take` with the id, name and value
/// of each parameter. An element without parameters has no name, and the value true.
fn after_data<'a>(
    text: &'a [u8],
    take: &mut impl FnMut(&'a [u8], Option<&'a [u8]>, Token<'a>),
) -> Option<&'a [u8]> {
    /// Limits ids and names (RFC 5424 allows 32), since the id is copied for each parameter.
    const NAME_BYTES_MAX: usize = 128;
    let split_name = |text: &'a [u8]| {
        let end = text.iter().position(|byte| b" =]\"".contains(byte))?;
        (1..=NAME_BYTES_MAX)
            .contains(&end)
            .then(|| text.split_at(end))
    };
    let mut rest = text;
    loop {
        let id;
        (id, rest) = split_name(rest.strip_prefix(b"[")?)?;
        if rest.starts_with(b"]") {
            take(id, None, Token::Bool(true));
        }
        while let Some(parameter) = rest.strip_prefix(b" ") {
            let (name, after) = split_name(parameter)?;
            let value;
            (value, rest) = split_quoted(after.strip_prefix(b"=")?)?;
            let unescape = |text: &[u8]| unescape_signs(text, b"\"\\]");
            take(id, Some(name), Token::Text(value, unescape));
        }
        rest = rest.strip_prefix(b"]")?;
        if !rest.starts_with(b"[") {
            return Some(rest);
        }
    }
}

/// Parses an RFC 3164 message. If it had a priority, all parts of its header are optional.
fn rfc_3164(text: &[u8], has_priority: bool, sent_ms: i64) -> Option<Message<'_>> {
    let is_iso = begins_with_iso_time(text);
    let (time, rest) = match split_bsd_time(text) {
        Some((time, rest)) => (Token::BsdTime(time, sent_ms), rest),
        None if is_iso => (word(split_word(text).0), split_word(text).1),
        None if has_priority => (Token::Null, text),
        None => return None,
    };
    let rest = rest.trim_ascii_start();
    // Messages to a local socket have no host, so the first word may be the tag. A word that ends
    // with two colons is an IPv6 address, not a tag.
    let (first, after) = split_word(rest);
    let is_tag = first.contains(&b'[') || first.ends_with(b":") && !first.ends_with(b"::");
    let (host, rest) = match is_tag || matches!(time, Token::Null) {
        true => (Token::Null, rest),
        false => (word(first), after.trim_ascii_start()),
    };
    let (app, pid, text) = match split_tag(rest) {
        Some(tagged) => tagged,
        // Reject a line with neither priority nor tag: many other logs also begin with an ISO time.
        None if is_iso && !has_priority => return None,
        None => (Token::Null, Token::Null, rest),
    };
    let (header, data) = ([time, host, app, pid, Token::Null], &[][..]);
    Some(Message { header, data, text })
}

/// Splits off a leading time like `Jan  1 12:00:01`. Also accepts what some devices add: a
/// fraction, a year before or after the time of day, and a trailing colon.
fn split_bsd_time(text: &[u8]) -> Option<(&[u8], &[u8])> {
    fn after_year(text: &[u8]) -> &[u8] {
        match split_word(text.trim_ascii_start()) {
            ([b'2', b'0', b'0'..=b'9', b'0'..=b'9'], rest) => rest,
            _ => text,
        }
    }
    let (month, rest) = split_word(text);
    let (_day, rest) =
        split_number(rest.trim_ascii_start(), 2).filter(|_| MONTHS.contains(&month))?;
    let (_hour, rest) = split_number(after_year(rest).trim_ascii_start(), 2)?;
    let (_minute, rest) = split_number(rest.strip_prefix(b":")?, 2)?;
    let (_second, rest) = split_number(rest.strip_prefix(b":")?, 2)?;
    let fraction = rest.strip_prefix(b".").and_then(|it| split_number(it, 9));
    let rest = after_year(fraction.map_or(rest, |(_, rest)| rest));
    let time = &text[..text.len() - rest.len()];
    Some((time, rest.strip_prefix(b":").unwrap_or(rest)))
}

/// Splits `sshd[712]: text` or `kernel: text` into app, pid and text.
fn split_tag(text: &[u8]) -> Option<(Token<'_>, Token<'_>, &[u8])> {
    let is_end = |byte: &u8| b"[:".contains(byte) || byte.is_ascii_whitespace();
    let (app, rest) = text.split_at(text.iter().position(is_end).filter(|at| *at > 0)?);
    let (pid, rest) = match rest {
        [b':', rest @ ..] if !rest.starts_with(b"//") => (Token::Null, rest),
        [b'[', rest @ ..] => {
            let end = split_word(rest).0.iter().position(|byte| *byte == b']')?;
            let after = rest.get(end + 1..)?;
            let after = after.strip_prefix(b":").unwrap_or(after);
            (process(rest.get(..end)?), after)
        }
        _ => return None,
    };
    Some((word(app), pid, rest.strip_prefix(b" ").unwrap_or(rest)))
}

fn word(text: &[u8]) -> Token<'_> {
    match text {
        b"" | b"-" => Token::Null,
        _ => Token::plain(text),
    }
}

fn process(id: &[u8]) -> Token<'_> {
    match is_printed_number(id) {
        true => Token::Number(id),
        false => word(id),
    }
}

/// Converts a [`split_bsd_time`] time to ISO-8601 without a zone, so that `time.time_zone` applies.
pub(super) fn iso_time(text: &[u8], sent_ms: i64) -> Option<String> {
    static YEARLESS: LazyLock<[Option<TimeReading>; 2]> = LazyLock::new(|| {
        ["MMM d HH:mm:ss", "MMM d HH:mm:ss.SSS"]
            .map(|it| TimeReading::new(None, Some(it), None).ok())
    });
    let text = std::str::from_utf8(text).ok()?;
    let yearless = YEARLESS[usize::from(text.contains('.'))].as_ref()?;
    let time = yearless.read(&Value::String(text.into()), sent_ms).ok();
    let mut iso = timestamp_text(time.or_else(|| read_timestamp(text))?);
    iso.pop().filter(|zone| *zone == 'Z').map(|_| iso)
}
