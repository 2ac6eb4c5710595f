//! The records of `_schemas`, as Confluent's registry writes them. Keys and values are JSON.
//!
//! ```text
//! keytype          rest of the key              value (none: a deletion)
//! SCHEMA           subject, version, magic 1    see `Version`
//! CONFIG           subject or null, magic 0     see `Config`
//! MODE             subject or null, magic 0     mode
//! DELETE_SUBJECT   subject, magic 0             subject, version
//! CLEAR_SUBJECT    subject or null, magic 0     subject
//! NOOP             magic 0                      idMax
//! ```
//!
//! Compaction compares keys as bytes, so the order of their members is part of the format. The
//! value of `NOOP` is our addition, and Confluent's registry skips it.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use streamgauge_coordinators::coordinator::machine::{LogRecord, RecordError};
use streamgauge_process::logging;
use streamgauge_replica::topics::SCHEMAS_TOPIC;

use super::schema::Version;
use super::settings::{Config, Mode};

/// A subject, or `None` for the whole registry.
pub type Scope = Option<String>;

#[derive(Clone, Debug)]
pub enum Record {
    Version(Box<Version>),
    /// Deletes a version permanently.
    Removal {
        subject: String,
        version: i32,
    },
    /// Marks the versions up to this one as deleted.
    DeleteSubject {
        subject: String,
        version: i32,
    },
    /// Removes the versions that are marked as deleted.
    Clear(Scope),
    Config(Scope, Option<Box<Config>>),
    Mode(Scope, Option<Mode>),
    /// The highest id so far. Compaction removes all other traces of a deleted schema, and if its
    /// id were reused, old records would be read with the wrong schema.
    IdMax(i32),
}

impl Record {
    pub fn removal(version: &Version) -> Record {
        Record::Removal {
            subject: version.subject.clone(),
            version: version.version,
        }
    }

    /// A summary of the record without long texts, for the audit log.
    pub fn summary(&self) -> Value {
        let value = match self {
            Record::Version(version) => json!({ "id": version.id, "deleted": version.deleted }),
            Record::Config(_, Some(config)) => {
                json!({ "compatibilityLevel": config.compatibility_level })
            }
            _ => json!(self.value()),
        };
        json!({ "key": self.key(), "value": value })
    }

    fn key(&self) -> Value {
        fn of_schema(subject: &str, version: i32) -> Value {
            json!({ "keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1 })
        }
        let (keytype, subject) = match self {
            Record::Version(version) => return of_schema(&version.subject, version.version),
            Record::Removal { subject, version } => return of_schema(subject, *version),
            Record::IdMax(_) => return json!({ "keytype": "NOOP", "magic": 0 }),
            Record::DeleteSubject { subject, .. } => ("DELETE_SUBJECT", Some(subject)),
            Record::Clear(scope) => ("CLEAR_SUBJECT", scope.as_ref()),
            Record::Config(scope, _) => ("CONFIG", scope.as_ref()),
            Record::Mode(scope, _) => ("MODE", scope.as_ref()),
        };
        json!({ "keytype": keytype, "subject": subject, "magic": 0 })
    }

    fn value(&self) -> Option<Value> {
        Some(match self {
            Record::Version(version) => json!(version),
            Record::Removal { .. } => return None,
            Record::DeleteSubject { subject, version } => {
                json!({ "subject": subject, "version": version })
            }
            Record::Clear(scope) => json!({ "subject": scope }),
            Record::Config(_, config) => json!(config.as_ref()?),
            Record::Mode(_, mode) => json!({ "mode": mode.as_ref()? }),
            Record::IdMax(id) => json!({ "idMax": id }),
        })
    }

    fn read(key: &[u8], value: Option<&[u8]>) -> serde_json::Result<Option<Record>> {
        fn member<'a, T: Deserialize<'a>>(of: &'a Value, name: &str) -> serde_json::Result<T> {
            T::deserialize(&of[name])
        }
        let key: Value = serde_json::from_slice(key)?;
        // Treat an empty value as a tombstone, as tools that copy topics as text write it.
        let value = value.filter(|value| !value.is_empty());
        let value: Value = value.map_or(Ok(Value::Null), serde_json::from_slice)?;
        Ok(Some(match (member(&key, "keytype")?, value.is_null()) {
            ("SCHEMA", false) => Record::Version(serde_json::from_value(value)?),
            ("SCHEMA", true) => Record::Removal {
                subject: member(&key, "subject")?,
                version: member(&key, "version")?,
            },
            ("DELETE_SUBJECT", false) => Record::DeleteSubject {
                subject: member(&key, "subject")?,
                version: member(&value, "version")?,
            },
            ("CLEAR_SUBJECT", false) => Record::Clear(member(&key, "subject")?),
            ("CONFIG", _) => {
                Record::Config(member(&key, "subject")?, serde_json::from_value(value)?)
            }
            ("MODE", _) => Record::Mode(member(&key, "subject")?, member(&value, "mode")?),
            ("NOOP", false) => Record::IdMax(member(&value, "idMax")?),
            _ => return Ok(None),
        }))
    }
}

impl LogRecord for Record {
    fn encode_key(&self) -> Bytes {
        self.key().to_string().into()
    }

    fn encode_value(&self) -> Option<Bytes> {
        Some(self.value()?.to_string().into())
    }

    /// Decodes a record. Skips an unreadable one, so that a client's stray record cannot make all
    /// schemas unavailable.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, RecordError> {
        Ok(Record::read(key, value).unwrap_or_else(|error| {
            let key = String::from_utf8_lossy(key.get(..200).unwrap_or(key));
            logging::warn!(?key, %error, "an unreadable record of {SCHEMAS_TOPIC} is skipped");
            None
        }))
    }
}
