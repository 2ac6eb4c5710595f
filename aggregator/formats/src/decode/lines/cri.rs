//! The container logs that containerd and CRI-O write for Kubernetes.
//!
//! ```text
//! 2026-01-01T12:00:01.123456789Z stdout F listening on :8080
//! time                           stream   message
//! ```
//!
//! The container runtime splits a long line into parts. All but the last have `P` instead of `F`.

use super::{Member, Token, begins_with_iso_time};

pub(super) const NAMES: [&str; 4] = ["time", "stream", "partial", "message"];

pub fn split<'a>(line: &'a [u8], take: &mut impl FnMut(Member<'a>)) -> Result<(), &'static str> {
    let values = fields(line)
        .ok_or("cri: the line does not begin with a time, stdout or stderr, and F or P")?;
    for (name, value) in NAMES.iter().zip(values) {
        take(Member::new(name.as_bytes(), value));
    }
    Ok(())
}

fn fields(line: &[u8]) -> Option<[Token<'_>; 4]> {
    let mut words = line.splitn(4, |byte| *byte == b' ');
    let time = words.next().filter(|time| begins_with_iso_time(time))?;
    let stream = (words.next()).filter(|stream| matches!(*stream, b"stdout" | b"stderr"))?;
    // Further tags may follow, each after a colon.
    let partial = match words.next()? {
        [tag @ (b'P' | b'F')] | [tag @ (b'P' | b'F'), b':', ..] => Token::Bool(*tag == b'P'),
        _ => return None,
    };
    let [time, stream, message] =
        [time, stream, words.next().unwrap_or_default()].map(Token::plain);
    Some([time, stream, partial, message])
}
