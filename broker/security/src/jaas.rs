//! Parses `sasl.jaas.config`, in which Kafka's brokers and clients configure their passwords:
//!
//! ```text
//! org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";
//! ```

use std::collections::BTreeMap;

use super::Secret;

/// An invalid JAAS config. The message does not quote the config, since that holds passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected Kafka's PlainLoginModule, ScramLoginModule or OAuthBearerLoginModule, as in: \
     PlainLoginModule required name=\"value\" name=\"value\";"
)]
pub struct NotJaas;

/// The options of the login module, by name.
pub fn options(text: &str) -> Result<BTreeMap<String, Secret>, NotJaas> {
    let mut rest = text.trim_end().strip_suffix(';').ok_or(NotJaas)?;
    let (module, flag) = (word(&mut rest)?, word(&mut rest)?.to_ascii_lowercase());
    let is_known = matches!(
        module.rsplit('.').next(),
        Some("PlainLoginModule" | "ScramLoginModule" | "OAuthBearerLoginModule")
    );
    if !is_known || !["required", "requisite", "sufficient", "optional"].contains(&&*flag) {
        return Err(NotJaas);
    }
    let mut options = BTreeMap::new();
    while !rest.trim_start().is_empty() {
        let name = word(&mut rest)?;
        rest = rest.trim_start().strip_prefix('=').ok_or(NotJaas)?;
        options.insert(name, Secret::new(word(&mut rest)?));
    }
    Ok(options)
}

/// Consumes a word or a quoted string from the start of `rest`.
fn word(rest: &mut &str) -> Result<String, NotJaas> {
    let text = rest.trim_start();
    let mut letters = text.chars();
    let Some(quote @ ('"' | '\'')) = letters.next() else {
        let end = text.find(|letter: char| letter.is_whitespace() || "=;".contains(letter));
        let (word, after) = text.split_at(end.unwrap_or(text.len()));
        *rest = after;
        return (!word.is_empty()).then(|| word.to_owned()).ok_or(NotJaas);
    };
    let mut word = String::new();
    loop {
        match letters.next().ok_or(NotJaas)? {
            '\\' => word.push(letters.next().ok_or(NotJaas)?),
            letter if letter == quote => break,
            letter => word.push(letter),
        }
    }
    *rest = letters.as_str();
    Ok(word)
}
