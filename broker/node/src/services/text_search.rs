//! Searches a record's key, headers and value for a text, as the record is displayed. The search
//! ignores letter case, and also matches JSON escapes, schema-decoded values and hexadecimal bytes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use regex::bytes::{Regex, RegexBuilder};
use streamgauge_formats::decode::{DecodeError, Schemas, split_schema_id};
use streamgauge_jobs::schemas::{SchemaRegistry, fetch};
use streamgauge_process::blocking;
use streamgauge_protocol::batch::RecordRef;

use super::records::{self, ENCODED_BYTES_MAX, ShownRecord};

/// Maximum size of the JSON that a value is decoded to with its schema.
const DECODED_BYTES_MAX: usize = 256 << 10;
const TEXT_BYTES_MAX: usize = 500;
/// Maximum number of schemas that one search fetches, since any bytes may look like a schema id.
const LOOKUPS_MAX: usize = 16;
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct TextSearch {
    /// `None` for an empty search text, which matches every record.
    pattern: Option<Regex>,
    schemas: Schemas,
    /// The schema ids found in records, each with whether its fetch has been attempted.
    lookups: Mutex<BTreeMap<i32, bool>>,
}

impl TextSearch {
    /// Compiles a search on a blocking thread, since a long text takes milliseconds.
    pub async fn compile(text: &str, schemas: Schemas) -> Result<TextSearch, String> {
        let text = text.to_owned();
        let compiled = blocking::run(move || TextSearch::new(&text, schemas)).await;
        compiled.map_err(|error| error.to_string())?
    }

    fn new(text: &str, schemas: Schemas) -> Result<TextSearch, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("the text is longer than {TEXT_BYTES_MAX} bytes"));
        }
        let mut pattern = String::from_iter(text.chars().map(spellings));
        pattern.extend(as_bytes(text).map(|bytes| format!("|(?-iu:{bytes})")));
        let pattern = RegexBuilder::new(&pattern).case_insensitive(true).build();
        let pattern = pattern.map_err(|error| error.to_string())?;
        Ok(TextSearch {
            pattern: (!text.is_empty()).then_some(pattern),
            schemas,
            lookups: Mutex::default(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.pattern.is_none()
    }

    /// Runs `look` on a blocking thread. If it finds new schema ids, fetches those and runs it
    /// again.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        registry: &dyn SchemaRegistry,
        look: impl Fn(&TextSearch) -> T + Clone + Send + 'static,
    ) -> Result<T, String> {
        loop {
            let (search, look) = (Arc::clone(self), look.clone());
            let found = blocking::run(move || look(&search)).await;
            let mut fetches = Vec::new();
            for (id, is_fetched) in &mut *self.lookups() {
                if !std::mem::replace(is_fetched, true) {
                    fetches.push(fetch(registry, *id, &self.schemas));
                }
            }
            if fetches.is_empty() {
                return found.map_err(|error| error.to_string());
            }
            // Ignore a timeout: without its schema, a value is shown and searched undecoded.
            drop(tokio::time::timeout(LOOKUP_TIME_MAX, join_all(fetches)).await);
        }
    }

    pub fn matches(&self, record: &RecordRef<'_>) -> bool {
        let Some(pattern) = &self.pattern else {
            return true;
        };
        let headers = record.headers.map_while(Result::ok);
        let headers = headers.flat_map(|it| [Some(it.key.as_bytes()), it.value]);
        let mut texts = [record.value, record.key]
            .into_iter()
            .chain(headers)
            .flatten();
        let encoded = record.value.filter(|it| it.len() <= ENCODED_BYTES_MAX);
        let encoded = encoded.and_then(|value| split_schema_id(value).ok());
        texts.any(|text| pattern.is_match(text))
            || (encoded.and_then(|(id, payload)| self.to_json(id, payload)))
                .is_some_and(|json| pattern.is_match(json.as_bytes()))
    }

    /// Replaces the value with its JSON if its schema is known. Call this within
    /// [`TextSearch::run`].
    pub fn decode(&self, record: &mut ShownRecord) {
        if let Some((id, payload)) = record.encoded.take()
            && let Some(json) = self.to_json(id, &payload)
        {
            record.value = Some(records::text(json.as_bytes()));
        }
    }

    fn to_json(&self, id: i32, payload: &[u8]) -> Option<String> {
        match self.schemas.get(id) {
            Ok(schema) => schema.to_json(payload, DECODED_BYTES_MAX),
            Err(DecodeError::NeedsSchema { .. } | DecodeError::UnknownSchema) => {
                let mut lookups = self.lookups();
                if lookups.len() < LOOKUPS_MAX {
                    lookups.entry(id).or_default();
                }
                None
            }
            Err(_) => None,
        }
    }

    fn lookups(&self) -> std::sync::MutexGuard<'_, BTreeMap<i32, bool>> {
        self.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a pattern for the bytes that hexadecimal text such as `00 ff` denotes. A single pair of
/// digits yields `None`, since it is more often a number.
fn as_bytes(text: &str) -> Option<String> {
    let is_pair = |it: &str| it.len() == 2 && it.bytes().all(|digit| digit.is_ascii_hexdigit());
    let pairs = Vec::from_iter(text.split(' '));
    (pairs.len() > 1 && pairs.iter().all(|it| is_pair(it)))
        .then(|| format!(r"\x{}", pairs.join(r"\x")))
}

/// A pattern for the character, and for its escapes in JSON.
fn spellings(character: char) -> String {
    let cases = character.to_lowercase().chain(character.to_uppercase());
    let escapes = cases.chain([character]).map(|case| {
        let units = case.encode_utf16(&mut [0; 2]).to_vec();
        String::from_iter(units.iter().map(|unit| format!(r"\\u{unit:04x}")))
    });
    let mut all = Vec::from_iter(escapes);
    all.dedup();
    let literal = regex::escape(&character.to_string());
    all.push(match character {
        '"' | '\\' | '/' => format!(r"\\?{literal}"),
        _ => literal,
    });
    format!("(?:{})", all.join("|"))
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::{BatchBuilder, Header};

    use super::*;

    #[test]
    fn a_text_is_found_in_every_spelling_and_place() {
        let value = r#"{"name":"M\u00FCller \ud83d\ude00","path":"a\/b \"c\"","greeting":"wörld"}"#;
        let header = Header {
            key: "trace",
            value: Some(b"abc-7"),
        };
        let mut batch = BatchBuilder::new();
        batch.push(0, Some(b"\xffk.1"), Some(value.as_bytes()), &[header]);
        let batch = records::open(&[batch.build().unwrap()], &(0..1))
            .next()
            .unwrap();
        let record = batch.iter().next().unwrap().unwrap();
        let is_found = |text: &&str| {
            TextSearch::new(text, Schemas::default())
                .unwrap()
                .matches(&record)
        };
        let found = [
            "",
            "müller",
            "MÜLLER 😀",
            "a/b \"c\"",
            "WÖRLD",
            "ABC-7",
            "trace",
            "k.1",
            "ff 6b",
        ];
        assert!(found.iter().all(is_found));
        let longest = "k".repeat(TEXT_BYTES_MAX);
        assert!(!["Muller", "a.b", "abc-8", &longest].iter().any(is_found));
    }
}
