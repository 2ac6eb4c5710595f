//! The common and the combined log format of nginx and Apache.
//!
//! ```text
//! 192.0.2.7 - ada [01/Jan/2026:12:00:01 +0000] "GET /a?b=1 HTTP/1.1" 200 512 "-" "curl/8" 0.003
//! client      user time                         request           status bytes referer    extra
//! ```
//!
//! `-` is NULL. If the request is not `METHOD URL PROTOCOL`, as with a TLS handshake on a plain
//! port, these three fields are NULL, but the line is still valid.

use super::{Member, Token, is_printed_number, split_quoted, split_word, unescape_quoted};

/// The field that lists all values after the standard fields.
pub(super) const EXTRA: &str = "extra";
/// The field that holds the extra values of the form `name=value`, by name.
const NAMED: &str = "named";
pub(super) const PARENTS: [&str; 2] = [EXTRA, NAMED];

/// The names of the standard fields, in order.
const NAMES: [&str; 15] = [
    "host",
    "client",
    "ident",
    "user",
    "time",
    "request",
    "method",
    "url",
    "path",
    "query",
    "protocol",
    "status",
    "bytes",
    "referer",
    "user_agent",
];

pub fn names() -> Vec<&'static str> {
    [&NAMES[..], &PARENTS].concat()
}

pub fn split<'a>(line: &'a [u8], take: &mut impl FnMut(Member<'a>)) -> Result<(), &'static str> {
    let (values, rest) = standard_fields(line)
        .ok_or("access_log: the line has neither the common nor the combined format")?;
    for (name, value) in NAMES.iter().zip(values) {
        take(Member::new(name.as_bytes(), value));
    }
    extra_fields(rest, take);
    Ok(())
}

fn standard_fields(line: &[u8]) -> Option<([Token<'_>; 15], &[u8])> {
    // Find the end of the time by `] "`: a user name may contain brackets, but its quotes are
    // escaped.
    let time_end = line.windows(3).position(|bytes| bytes == b"] \"")?;
    let (head, rest) = line.split_at(time_end);
    let time_start = head.iter().rposition(|byte| *byte == b'[')?;
    let [host, client, ident, user] = sender(head[..time_start].trim_ascii_end())?;
    let time = &head[time_start + 1..];
    let (request, rest) = split_quoted(&rest[2..])?;
    let [method, url, path, query, protocol] = request_parts(request).unwrap_or([Token::Null; 5]);
    let (status, rest) = split_word(rest.trim_ascii_start());
    let (bytes, rest) = split_word(rest.trim_ascii_start());
    let combined = split_quoted(rest.trim_ascii_start()).and_then(|(referer, rest)| {
        let rest = rest.trim_ascii_start();
        // Accept a user agent without its closing quote, because log shippers truncate long lines.
        let (agent, rest) =
            split_quoted(rest).or_else(|| Some((rest.strip_prefix(b"\"")?, &[])))?;
        Some((text(referer), text(agent), rest))
    });
    let (referer, agent, rest) = combined.unwrap_or((Token::Null, Token::Null, rest));
    let (time, request, status, bytes) = (text(time), text(request), count(status)?, count(bytes)?);
    let values = [
        host, client, ident, user, time, request, method, url, path, query, protocol, status,
        bytes, referer, agent,
    ];
    Some((values, rest))
}

/// Parses the virtual host (only in Apache's `vhost_combined`), client, ident and user.
fn sender(head: &[u8]) -> Option<[Token<'_>; 4]> {
    let word = |text| {
        let (word, rest) = split_word(text);
        (word, rest.trim_ascii_start())
    };
    let Some(ident_at) = head.windows(3).position(|bytes| bytes == b" - ") else {
        let (client, rest) = word(head);
        let (ident, user) = word(rest);
        let is_word = !user.is_empty() && !user.contains(&b' ');
        return is_word.then(|| [Token::Null, text(client), text(ident), text(user)]);
    };
    let senders = head[..ident_at].trim_ascii_end();
    // Behind proxies, the client field may be a list of addresses, of which the first is the
    // client.
    let is_client = |text| {
        let (first, rest) = word(text);
        rest.is_empty() || first.contains(&b',') || first.starts_with(b"\"")
    };
    let (host, clients) = match word(senders) {
        _ if is_client(senders) => (Token::Null, senders),
        (host, clients) if is_client(clients) => (text(host), clients),
        _ => return None,
    };
    let mut addresses = clients.split(|byte| b"\", ".contains(byte));
    let client = addresses.find(|address| !matches!(address, [] | [b'-']));
    let user = text(&head[ident_at + 3..]);
    Some([host, client.map_or(Token::Null, text), Token::Null, user])
}

/// Splits a request line into method, URL, path, query and protocol.
fn request_parts(request: &[u8]) -> Option<[Token<'_>; 5]> {
    let (method, rest) = split_word(request);
    let is_of_method = |byte: &u8| byte.is_ascii_uppercase() || b"-_".contains(byte);
    let rest = rest.trim_ascii();
    if rest.is_empty() || method.is_empty() || !method.iter().all(is_of_method) {
        return None;
    }
    let (url, protocol) = match rest.iter().rposition(|byte| *byte == b' ') {
        Some(at) if rest[at..].starts_with(b" HTTP/") => (&rest[..at], text(&rest[at + 1..])),
        _ => (rest, Token::Null),
    };
    let (path, query) = match url.iter().position(|byte| *byte == b'?') {
        Some(at) => (&url[..at], text(&url[at + 1..])),
        None => (url, Token::Null),
    };
    Some([text(method), text(url), text(path), query, protocol])
}

fn extra_fields<'a>(text: &'a [u8], take: &mut impl FnMut(Member<'a>)) {
    let mut rest = text.trim_ascii_start();
    let mut position = 0;
    while !rest.is_empty() {
        let is_of_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
        let (name, after) = rest.split_at(rest.iter().take_while(is_of_name).count());
        let named = after.strip_prefix(b"=").filter(|_| !name.is_empty());
        let (value, after) = extra_value(named.unwrap_or(rest));
        position += 1;
        take(Member {
            parent: EXTRA,
            ..Member::new(format!("[{position}]").into_bytes(), value)
        });
        if named.is_some() {
            take(Member {
                parent: NAMED,
                ..Member::new(name, value)
            });
        }
        rest = after.trim_ascii_start();
    }
}

/// Splits off one extra value. A quoted number is read as a number, because nginx users quote
/// variables that may also be `-` or a list.
fn extra_value(rest: &[u8]) -> (Token<'_>, &[u8]) {
    let in_brackets = || {
        let inside = rest.strip_prefix(b"[")?;
        let end = inside.iter().position(|byte| *byte == b']')?;
        Some((&inside[..end], &inside[end + 1..]))
    };
    let (value, rest) = split_quoted(rest).or_else(in_brackets).unwrap_or_else(|| {
        // After a retry, nginx writes a value for each upstream: `0.004, 0.120`.
        let is_end = |pair: &[u8]| pair[1] == b' ' && pair[0] != b',';
        match rest.starts_with(b" ") {
            true => (&[], rest),
            false => rest.split_at(
                rest.windows(2)
                    .position(is_end)
                    .map_or(rest.len(), |at| at + 1),
            ),
        }
    });
    match is_printed_number(value) {
        true => (Token::Number(value), rest),
        false => (text(value), rest),
    }
}

fn text(bytes: &[u8]) -> Token<'_> {
    match bytes {
        b"-" => Token::Null,
        _ => Token::Text(bytes, unescape_quoted),
    }
}

fn count(word: &[u8]) -> Option<Token<'_>> {
    match word {
        b"-" => Some(Token::Null),
        [] => None,
        _ => word
            .iter()
            .all(u8::is_ascii_digit)
            .then_some(Token::Number(word)),
    }
}
