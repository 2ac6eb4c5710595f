//! Functions over URLs.

use super::prelude::*;

const PARTS: &[&str] = &[
    "PROTOCOL",
    "AUTHORITY",
    "USERINFO",
    "HOST",
    "FILE",
    "PATH",
    "QUERY",
    "REF",
];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        "parse_url(url, 'part')",
        &[Text, Choice(PARTS)],
        Returns::Text,
        |call| match call.constant(0, Constant::choice)? {
            "PROTOCOL" => {
                let url = Url::split(call.text(0)?);
                Ok(url.map_or(Value::Null, |url| string(url.scheme.to_ascii_lowercase())))
            }
            part => call.part_of(0, |url| Url::split(url)?.part(part)),
        },
    )
    .doc(
        "The `PROTOCOL`, `AUTHORITY`, `USERINFO`, `HOST`, `PATH`, `QUERY`, `FILE` (path \
         and query) or `REF` (fragment)",
    )
    .example(
        "parse_url('https://example.com:8443/a?b=1', 'HOST')",
        r#""example.com""#,
    ),
    Function::new(
        "parse_url(url, 'QUERY', name)",
        &[Text, Choice(&["QUERY"]), Text],
        Returns::Text,
        |call| {
            let name = call.text(1)?;
            call.part_of(0, |url| {
                let mut parameters = Url::split(url)?.query?.split('&');
                parameters.find_map(|parameter| parameter.strip_prefix(name)?.strip_prefix('='))
            })
        },
    )
    .doc("The first value of a query parameter, not decoded")
    .example(
        "parse_url('https://example.com/?q=a+b', 'QUERY', 'q')",
        r#""a+b""#,
    ),
    Function::new("url_decode(s)", &[Text], Returns::Text, decode)
        .doc("`s` decoded as `application/x-www-form-urlencoded`; NULL if an escape is malformed")
        .example("url_decode('caf%C3%A9+noir')", r#""café noir""#),
    Function::new("url_encode(s)", &[Text], Returns::Text, |call| {
        call.join(form_urlencoded::byte_serialize(call.bytes(0)?), "")
    })
    .doc("`s` encoded as `application/x-www-form-urlencoded`")
    .example("url_encode('a&b c')", r#""a%26b+c""#),
];

/// The parts of an absolute URL as they are written. The crate `url` would normalize them.
struct Url<'u> {
    scheme: &'u str,
    authority: Option<&'u str>,
    user: Option<&'u str>,
    host: &'u str,
    /// The path with the query.
    file: &'u str,
    path: &'u str,
    query: Option<&'u str>,
    fragment: Option<&'u str>,
}

impl<'u> Url<'u> {
    /// Splits as in RFC 3986, appendix B. `None` if the scheme or the port is malformed.
    fn split(url: &'u str) -> Option<Url<'u>> {
        let (url, fragment) = cut(url.trim_ascii(), '#');
        let (scheme, rest) = url.split_once(':')?;
        let is_in_scheme = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
        let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(is_in_scheme);
        let (authority, file) = match rest.strip_prefix("//") {
            Some(rest) => {
                let (authority, file) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
                (Some(authority), file)
            }
            None => (None, rest),
        };
        let (user, address) = match authority.and_then(|it| it.rsplit_once('@')) {
            Some((user, address)) => (Some(user), address),
            None => (None, authority.unwrap_or_default()),
        };
        // An IPv6 address has colons within its brackets.
        let with_port = address.rsplit_once(':').filter(|_| !address.ends_with(']'));
        let (host, port) = with_port.unwrap_or((address, ""));
        let (path, query) = cut(file, '?');
        (is_scheme && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(Url {
            scheme,
            authority,
            user,
            host,
            file,
            path,
            query,
            fragment,
        })
    }

    fn part(&self, name: &str) -> Option<&'u str> {
        match name {
            "AUTHORITY" => self.authority,
            "USERINFO" => self.user,
            "HOST" => Some(self.host),
            "FILE" => Some(self.file),
            "PATH" => Some(self.path),
            "QUERY" => self.query,
            _ => self.fragment,
        }
    }
}

/// The text before the first separator, and the text after it if there is one.
fn cut(text: &str, separator: char) -> (&str, Option<&str>) {
    let parts = text.split_once(separator);
    parts.map_or((text, None), |(before, after)| (before, Some(after)))
}

fn decode<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let text = call.text(0)?.replace('+', " ");
    let is_escape = |after: &str| {
        let digits = after.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    Ok(match text.split('%').skip(1).all(is_escape) {
        true => string(percent_encoding::percent_decode_str(&text).decode_utf8_lossy()),
        false => Value::Null,
    })
}
