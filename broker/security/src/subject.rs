//! Derives a user name from a client certificate: the subject as Java formats it (RFC 2253), mapped
//! by `ssl.principal.mapping.rules` (KIP-371).

use regex::{Captures, Regex};
use x509_parser::asn1_rs::{FromDer, ToDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::AttributeTypeAndValue;

/// The subject of a certificate, such as `CN=alice,OU=shop,O=Example`.
pub fn subject_of(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let parts = certificate.subject().iter().map(|part| {
        let attributes: Option<Vec<String>> = part.iter().map(attribute).collect();
        Some(attributes?.join("+"))
    });
    let mut parts: Vec<String> = parts.collect::<Option<_>>()?;
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let id = attribute.attr_type().to_id_string();
    let keyword = match id.as_str() {
        "2.5.4.3" => "CN",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.9" => "STREET",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        id => id,
    };
    match attribute.as_str() {
        Ok(text) if keyword != id => Some(format!("{keyword}={}", escaped(text))),
        _ => {
            let encoded = attribute.attr_value().to_der_vec().ok()?;
            let digits: Vec<String> = encoded.iter().map(|byte| format!("{byte:02x}")).collect();
            Some(format!("{keyword}=#{}", digits.concat()))
        }
    }
}

/// Escapes special characters, so that a value cannot be mistaken for several attributes.
fn escaped(text: &str) -> String {
    let inside = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (at, letter) in text.char_indices() {
        if ",=+<>#;\"\\".contains(letter) || !inside.contains(&at) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// Rules such as `RULE:^CN=(.*?),OU=shop$/$1/L,DEFAULT`. The first matching rule applies.
#[derive(Debug, Clone, Default)]
pub struct MappingRules(Vec<Rule>);

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Replace {
        pattern: Regex,
        replacement: String,
        case: fn(&str) -> String,
    },
}

impl MappingRules {
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let wrong = format!("expected DEFAULT or RULE:pattern/replacement/[LU] at {rest:?}");
            let parts = match rest.strip_prefix("RULE:") {
                Some(rule) => {
                    let (pattern, after) = until_slash(rule).ok_or(&wrong)?;
                    let (replacement, after) = until_slash(after).ok_or(&wrong)?;
                    rest = after;
                    Some((pattern, replacement))
                }
                None => None,
            };
            let (end, after) = rest.split_once(',').unwrap_or((rest, ""));
            rest = after.trim_start();
            rules.push(match (parts, end.trim()) {
                (None, "DEFAULT") => Rule::Default,
                (Some(parts), "") => Rule::replace(parts, str::to_owned)?,
                (Some(parts), "L") => Rule::replace(parts, str::to_lowercase)?,
                (Some(parts), "U") => Rule::replace(parts, str::to_uppercase)?,
                _ => return Err(wrong),
            });
        }
        Ok(Self(rules))
    }

    /// Maps a subject to a user name. Returns `None` if no rule matches or the name is empty.
    pub fn user_of(&self, subject: &str) -> Option<String> {
        let user = self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace {
                pattern,
                replacement,
                case,
            } => Some(case(&expand(replacement, &pattern.captures(subject)?))),
        });
        user.filter(|user| !user.is_empty())
    }
}

impl Rule {
    fn replace(
        (pattern, replacement): (&str, &str),
        case: fn(&str) -> String,
    ) -> Result<Self, String> {
        let pattern = Regex::new(&format!("^(?:{pattern})$")).map_err(|error| error.to_string())?;
        Ok(Self::Replace {
            pattern,
            replacement: replacement.to_owned(),
            case,
        })
    }
}

/// Splits at the first slash that no backslash escapes.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|letter| {
        let ends = letter == '/' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        ends
    })
}

/// Expands references such as `$1` as Java does: letters after the digit are not part of them.
fn expand(replacement: &str, groups: &Captures<'_>) -> String {
    let mut expanded = String::new();
    let mut letters = replacement.chars().peekable();
    while let Some(letter) = letters.next() {
        match (letter, letters.peek().and_then(|next| next.to_digit(10))) {
            ('\\', _) => expanded.extend(letters.next()),
            ('$', Some(group)) if (group as usize) < groups.len() => {
                letters.next();
                expanded.extend(groups.get(group as usize).map(|found| found.as_str()));
            }
            _ => expanded.push(letter),
        }
    }
    expanded
}
