//! Parses the schemas that a registry holds. The registry compares them, and jobs read records with
//! them.

pub mod avro;
pub mod protobuf;
mod well_known;

use serde::{Deserialize, Serialize};

/// The languages of schemas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    Avro,
    Protobuf,
    Json,
}

impl SchemaType {
    /// The value of `schemaType` in the registry's API.
    pub fn name(self) -> &'static str {
        match self {
            SchemaType::Avro => "AVRO",
            SchemaType::Protobuf => "PROTOBUF",
            SchemaType::Json => "JSON",
        }
    }

    pub fn from_name(name: &str) -> Option<SchemaType> {
        let all = [SchemaType::Avro, SchemaType::Protobuf, SchemaType::Json];
        all.into_iter().find(|known| known.name() == name)
    }
}

/// A schema with everything that is needed to parse it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaText {
    pub schema_type: SchemaType,
    pub text: String,
    /// All direct and indirect dependencies of this schema, each listed after its own dependencies.
    pub references: Vec<Reference>,
    /// The versions of the schema's subject, the latest first. Set only for decoding records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<SchemaText>,
    /// Set on the entries of `versions` if [`is_of_other_records`] holds for the schema. If no
    /// subject provides versions, `versions` then contains the schema itself, to carry this flag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_other_records: bool,
}

impl SchemaText {
    /// Limits on the number and total text size of the subject versions used as reader schemas.
    pub const VERSIONS_MAX: usize = 32;
    pub const VERSIONS_BYTES_MAX: usize = 4 << 20;

    pub fn bytes(&self) -> usize {
        (self.references.iter()).fold(self.text.len(), |sum, it| sum + it.text.len())
    }
}

/// Chooses the subject that provides a schema's reader versions: the first of `wanted` that is
/// among the schema's subjects (`holders`), or else its only subject.
pub fn subject_of_readers<'s>(holders: &[&'s str], wanted: &[&str]) -> Option<&'s str> {
    // A subject outside the default context begins with `:.CONTEXT:`.
    let find = |name: &&str| {
        holders
            .iter()
            .find(|it| it.rsplit(':').next() == Some(name))
    };
    let only = holders
        .first()
        .filter(|first| holders.iter().all(|it| it == *first));
    wanted.iter().find_map(find).or(only).copied()
}

/// True if a schema is not for the keys of the topics being read: all its subjects (`holders`) end
/// in `-value` or `-key`, and none of the key subjects is in `wanted`.
pub fn is_of_other_records(holders: &[&str], wanted: &[&str]) -> bool {
    let mut names = holders.iter().filter_map(|it| it.rsplit(':').next());
    !wanted.is_empty()
        && !holders.is_empty()
        && names.all(|it| it.ends_with("-value") || it.ends_with("-key") && !wanted.contains(&it))
}

/// A schema to which another one refers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// The name of a type in Avro, and the imported path in Protobuf.
    pub name: String,
    pub text: String,
}

/// The reason why a text is not a valid schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SchemaError(pub String);

impl SchemaError {
    fn within(self, place: &str) -> SchemaError {
        SchemaError(format!("{place}: {self}"))
    }
}

#[cfg(test)]
mod tests;
