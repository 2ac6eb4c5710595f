//! A job's cache of registry schemas. The runtime fetches them, and decoders look them up.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost_reflect::FileDescriptor;

use super::DecodeError;
use crate::schema::{SchemaError, SchemaText, SchemaType, avro, protobuf};

/// The most schemas that are kept, as in Confluent's clients.
pub(super) const SCHEMAS_MAX: usize = 1000;

/// The schema with which a record was written, resolved against the versions of its subject.
#[derive(Clone, Debug)]
pub enum WriterSchema {
    Avro(Arc<avro::Schema>),
    /// The writer's schema, and the versions of its subject, the latest first.
    Protobuf(FileDescriptor, Arc<[FileDescriptor]>),
    /// JSON is read without its schema.
    Json,
}

impl WriterSchema {
    pub fn parse(schema: &SchemaText) -> Result<WriterSchema, SchemaError> {
        let SchemaText {
            text, references, ..
        } = schema;
        // Versions that cannot be parsed are skipped below, since no reader could use them.
        let versions = schema.versions.iter();
        let versions = versions.filter(|it| it.schema_type == schema.schema_type);
        Ok(match schema.schema_type {
            SchemaType::Avro => {
                let versions =
                    versions.flat_map(|it| avro::Schema::parse(&it.text, &it.references));
                let writer = avro::Schema::parse(text, references)?;
                WriterSchema::Avro(
                    writer
                        .with_readers(&Vec::from_iter(versions.map(Arc::new)))
                        .into(),
                )
            }
            SchemaType::Protobuf => {
                let versions = versions.flat_map(|it| protobuf::parse(&it.text, &it.references));
                let writer = protobuf::parse_for_records(text, references)?;
                WriterSchema::Protobuf(writer, versions.collect())
            }
            SchemaType::Json => WriterSchema::Json,
        })
    }

    /// Converts the bytes after a schema id to JSON for display. `None` if they do not fit the
    /// schema, or if the text would be much longer than `bytes_max`.
    pub fn to_json(&self, payload: &[u8], bytes_max: usize) -> Option<String> {
        match self {
            _ if payload.len() > bytes_max => None,
            WriterSchema::Avro(schema) => super::avro::to_json(schema, payload, bytes_max),
            WriterSchema::Protobuf(file, _) => {
                super::protobuf::to_json(file, None, payload, bytes_max)
            }
            WriterSchema::Json => {
                serde_json::from_slice::<serde::de::IgnoredAny>(payload).ok()?;
                String::from_utf8(payload.to_vec()).ok()
            }
        }
    }

    /// Like [`WriterSchema::to_json`], but with the subject's latest version as the reader schema.
    pub(super) fn to_reader_json(&self, payload: &[u8], bytes_max: usize) -> Option<String> {
        match self {
            _ if payload.len() > bytes_max => None,
            WriterSchema::Avro(schema) => super::avro::to_reader_json(schema, payload, bytes_max),
            WriterSchema::Protobuf(file, versions) => {
                super::protobuf::to_json(file, versions.first().or(Some(file)), payload, bytes_max)
            }
            WriterSchema::Json => self.to_json(payload, bytes_max),
        }
    }
}

/// A cache of schemas by id. Clones share the same cache.
#[derive(Clone, Debug, Default)]
pub struct Schemas {
    answers: Arc<Mutex<Answers>>,
    subjects: Arc<[String]>,
}

#[derive(Debug, Default)]
struct Answers {
    known: HashMap<i32, Result<WriterSchema, SchemaError>>,
    unknown: HashSet<i32>,
    /// The ids in `known` for which [`SchemaText::is_of_other_records`] is set.
    of_other_records: HashSet<i32>,
}

impl Answers {
    fn insert(&mut self, id: i32, schema: Result<WriterSchema, SchemaError>) {
        if self.known.len() >= SCHEMAS_MAX {
            self.known.clear();
            self.of_other_records.clear();
        }
        self.known.insert(id, schema);
    }
}

impl Schemas {
    /// Returns a handle to the same cache that looks up ids under the subjects of these topics.
    pub fn for_topics<'t>(&self, topics: impl IntoIterator<Item = &'t str>) -> Schemas {
        let subjects = topics.into_iter();
        let subjects =
            subjects.flat_map(|topic| [format!("{topic}-value"), format!("{topic}-key")]);
        Schemas {
            answers: Arc::clone(&self.answers),
            subjects: subjects.collect(),
        }
    }

    /// The subjects under which to look up an id, in order. A registry needs one to find a schema
    /// outside its default context.
    pub fn subjects(&self) -> &[String] {
        &self.subjects
    }

    /// Caches a schema, or its parse error.
    pub fn insert(&self, id: i32, schema: Result<WriterSchema, SchemaError>) {
        self.lock().insert(id, schema);
    }

    /// Parses a schema and caches the result. Parsing may be slow.
    pub fn add(&self, id: i32, text: &SchemaText) -> Result<(), SchemaError> {
        let schema = WriterSchema::parse(text);
        let (outcome, mut answers) = (schema.as_ref().err().cloned(), self.lock());
        answers.insert(id, schema);
        if text.versions.iter().any(|it| it.is_of_other_records) {
            answers.of_other_records.insert(id);
        }
        outcome.map_or(Ok(()), Err)
    }

    /// True if schema `id` is not for these topics' keys; see [`SchemaText::is_of_other_records`].
    pub(super) fn is_of_other_records(&self, id: i32) -> bool {
        self.lock().of_other_records.contains(&id)
    }

    /// Records that the registry has no schema with this id, which makes records with the id bad.
    pub fn insert_unknown(&self, id: i32) {
        let unknown = &mut self.lock().unknown;
        if unknown.len() >= SCHEMAS_MAX {
            unknown.clear();
        }
        unknown.insert(id);
    }

    /// Clears the ids that the registry did not have. Call this before decoding records that may be
    /// newer than those lookups, since an id may have been registered in between.
    pub fn forget_unknown(&self) {
        self.lock().unknown.clear();
    }

    pub fn has_unknown(&self) -> bool {
        !self.lock().unknown.is_empty()
    }

    pub fn get(&self, id: i32) -> Result<WriterSchema, DecodeError> {
        let answers = self.lock();
        match answers.known.get(&id) {
            Some(Ok(schema)) => Ok(schema.clone()),
            Some(Err(_)) => Err(DecodeError::InvalidSchema),
            None if answers.unknown.contains(&id) => Err(DecodeError::UnknownSchema),
            None => Err(DecodeError::NeedsSchema { id }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
