//! The YAML of a file with tests. Its scalars are all texts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use indexmap::IndexMap;
use serde::Deserialize;
use serde_json::{Map, Value};
use streamgauge_client::ConsumedRecord;
use streamgauge_common::yaml;
use streamgauge_jobs::declaration_files::read_text;

use super::super::backtest::timestamp;
use super::super::error::CommandError;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map with files and tests")]
pub(super) struct Suite {
    /// The declarations. All paths are relative to the file with the tests.
    pub files: Vec<PathBuf>,
    pub tests: Vec<Case>,
}

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a test with name, records, until and expect"
)]
pub(super) struct Case {
    pub name: String,
    pub records: IndexMap<String, Vec<Entry>>,
    pub until: Time,
    pub expect: IndexMap<String, Vec<Map<String, Value>>>,
}

/// A record, or one for each line of a file. Without `value` and `file`, it is a tombstone.
#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a record, as in value: '…' or file: orders.jsonl"
)]
pub(super) struct Entry {
    key: Option<String>,
    value: Option<Value>,
    file: Option<PathBuf>,
    timestamp: Option<Time>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Time(pub i64);

impl TryFrom<String> for Time {
    type Error = String;

    fn try_from(text: String) -> Result<Time, String> {
        timestamp(&text)
            .map(Time)
            .map_err(|reason| format!("'{text}' {reason}"))
    }
}

impl Suite {
    pub fn read(path: &Path) -> Result<Suite, String> {
        let text = read_text(path).map_err(|error| error.to_string())?;
        let documents =
            yaml::documents(&text).map_err(|it| format!("line {} {}", it.place.line, it.reason))?;
        let [document] = &documents[..] else {
            return Err("must be one YAML document, with files and tests".to_owned());
        };
        let json = document.root.to_json();
        if json.get("topic").is_some() {
            let reason = "is a declaration; help: name a test file, with the `files` to test and \
                          its `tests`; `streamgauge init shop` writes examples";
            return Err(reason.to_owned());
        }
        let suite = Suite::deserialize(json).map_err(|error| error.to_string())?;
        match suite.tests.is_empty() || suite.tests.iter().any(|it| it.expect.is_empty()) {
            true => Err("needs a test, and each test needs a topic in expect".to_owned()),
            false => Ok(suite),
        }
    }
}

impl Case {
    pub fn has_timestamps(&self) -> bool {
        let mut firsts = self.records.values().filter_map(|it| it.first());
        firsts.all(|it| it.timestamp.is_some())
    }

    pub fn topics(
        &self,
        directory: &Path,
    ) -> Result<BTreeMap<String, Vec<ConsumedRecord>>, CommandError> {
        let mut topics = BTreeMap::new();
        for (topic, entries) in &self.records {
            let (mut records, mut timestamp) = (Vec::new(), self.until.0 - 1);
            for entry in entries {
                timestamp = entry.timestamp.map_or(timestamp, |it| it.0);
                if timestamp >= self.until.0 {
                    let reason = format!("the timestamps of '{topic}' must be before until");
                    return Err(CommandError::Refused(reason));
                }
                for value in entry.values(directory)? {
                    records.push(ConsumedRecord {
                        topic: topic.clone(),
                        partition: 0,
                        offset: records.len() as i64,
                        timestamp,
                        key: entry.key.clone().map(Into::into),
                        value: value.map(Into::into),
                        headers: Vec::new(),
                    });
                }
            }
            topics.insert(topic.clone(), records);
        }
        Ok(topics)
    }
}

impl Entry {
    fn values(&self, directory: &Path) -> Result<Vec<Option<String>>, CommandError> {
        match (&self.value, &self.file) {
            (None, None) => Ok(vec![None]),
            (Some(Value::String(text)), None) => Ok(vec![Some(text.clone())]),
            (None, Some(file)) => {
                let text = read_text(&directory.join(file))
                    .map_err(CommandError::io(file.to_string_lossy()))?;
                Ok(text.lines().map(|it| Some(it.to_owned())).collect())
            }
            _ => Err(CommandError::Refused(
                r#"a record has either a file, or a value in quotes such as '{"id":1}'"#.to_owned(),
            )),
        }
    }
}
