//! Selects the request headers that `?headers=NAME,NAME` copies into record headers.

use hyper::header::{HeaderMap, HeaderName};

use super::response::Rejection;

const NAMES_MAX: usize = 16;
/// The maximum total size of the names and values, which are copied into every record.
const BYTES_MAX: usize = 8 << 10;
/// Substrings that mark a header name as holding credentials. A proxy may add such a header, so the
/// sender must not be able to copy it into a topic.
const CREDENTIALS: [&str; 14] = [
    "accesskey",
    "apikey",
    "assertion",
    "auth",
    "cookie",
    "credential",
    "functionskey",
    "jwt",
    "oidc",
    "passw",
    "secret",
    "session",
    "subscriptionkey",
    "token",
];

/// The selected headers as pairs of name and value. Names are spelt as in the URL.
pub(super) type Kept = Vec<(String, Vec<u8>)>;

/// Returns the request headers named in `lists`, the values of the `headers` parameter. Names that
/// the request lacks are skipped.
pub(super) fn kept<'l>(
    lists: impl Iterator<Item = &'l str>,
    request: &HeaderMap,
) -> Result<Kept, Rejection> {
    let mut kept = Kept::new();
    let mut bytes = 0;
    for (count, name) in lists.flat_map(|list| list.split(',')).enumerate() {
        let name = name.trim();
        let refused = |reason: &str| Rejection::invalid(format!("the parameter headers {reason}"));
        if count == NAMES_MAX {
            return Err(refused(&format!("has more than {NAMES_MAX} names")));
        }
        let header = HeaderName::try_from(name);
        let header = header.map_err(|_| refused(&format!("has {name:?}, which is no name")))?;
        let letters = header.as_str().replace(['-', '_'], "");
        if CREDENTIALS.iter().any(|part| letters.contains(part)) {
            let reason = format!("names {name}, which may hold credentials and is never stored");
            return Err(refused(&reason));
        }
        for value in request.get_all(header) {
            bytes += name.len() + value.len();
            if bytes > BYTES_MAX {
                return Err(refused(&format!("keeps more than {BYTES_MAX} bytes")));
            }
            kept.push((name.to_owned(), value.as_bytes().to_vec()));
        }
    }
    Ok(kept)
}
