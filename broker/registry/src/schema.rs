//! A schema as the registry keeps it, and the version of a subject that holds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use md5::{Digest, Md5};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

/// The value of a `SCHEMA` record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Version {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    #[serde(flatten)]
    pub schema: Schema,
    #[serde(default)]
    pub deleted: bool,
    /// The schema's fingerprint, computed lazily since that requires parsing.
    #[serde(skip)]
    pub fingerprint: OnceLock<Fingerprint>,
    #[serde(skip)]
    pub guid: OnceLock<Uuid>,
}

/// A hash that is equal for schema texts that differ only in formatting.
pub type Fingerprint = Vec<u8>;

/// The content that a schema id identifies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Schema {
    #[serde(skip_serializing_if = "is_avro", deserialize_with = "or_default")]
    pub schema_type: String,
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "or_default")]
    pub references: Vec<SchemaReference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<RuleSet>,
    #[serde(rename = "schema", deserialize_with = "or_default")]
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SchemaReference {
    pub name: String,
    pub subject: String,
    pub version: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    #[serde(
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "or_default"
    )]
    pub tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "or_default"
    )]
    pub properties: BTreeMap<String, String>,
    #[serde(
        skip_serializing_if = "BTreeSet::is_empty",
        deserialize_with = "or_default"
    )]
    pub sensitive: BTreeSet<String>,
}

/// Lists of rules, keyed by kind. Clients execute the rules; the registry only stores them.
pub type RuleSet = BTreeMap<String, Value>;

impl Schema {
    pub fn type_name(&self) -> &str {
        if is_avro(&self.schema_type) {
            "AVRO"
        } else {
            &self.schema_type
        }
    }

    pub fn property(&self, name: &str) -> Option<&str> {
        self.metadata
            .as_ref()?
            .properties
            .get(name)
            .map(String::as_str)
    }
}

impl Version {
    /// The GUID that identifies the schema in record headers. Without rules, it equals the one that
    /// Confluent's registry assigns to the same text, so that records stay readable after a
    /// migration.
    pub fn guid(&self) -> Uuid {
        *self.guid.get_or_init(|| {
            let mut hash = Md5::new_with_prefix(&self.schema.text);
            for reference in &self.schema.references {
                hash.update(&reference.name);
                hash.update(&reference.subject);
                hash.update(reference.version.to_be_bytes());
            }
            if let Some(metadata) = &self.schema.metadata {
                hash.update([1]);
                let tags = metadata
                    .tags
                    .iter()
                    .flat_map(|(path, tags)| [path].into_iter().chain(tags));
                let properties = metadata.properties.iter().flat_map(<[_; 2]>::from);
                for text in tags.chain(properties).chain(&metadata.sensitive) {
                    hash.update(text);
                }
            }
            if let Some(rules) = &self.schema.rule_set {
                hash.update(json!(rules).to_string());
            }
            Uuid::from_bytes(hash.finalize().into())
        })
    }
}

/// Merges layers of metadata. Later layers take precedence.
pub fn merge_metadata(layers: [Option<&Metadata>; 3]) -> Option<Metadata> {
    layers
        .into_iter()
        .flatten()
        .cloned()
        .reduce(|mut merged, layer| {
            merged.tags.extend(layer.tags);
            merged.properties.extend(layer.properties);
            merged.sensitive.extend(layer.sensitive);
            merged
        })
}

/// Merges layers of rules. A later rule replaces an earlier one of the same name.
pub fn merge_rules(layers: [Option<&RuleSet>; 3]) -> Option<RuleSet> {
    layers
        .into_iter()
        .flatten()
        .cloned()
        .reduce(|mut merged, layer| {
            for (kind, later) in layer {
                match (merged.entry(kind).or_default(), later) {
                    (Value::Array(rules), Value::Array(later)) => {
                        let names: BTreeSet<_> =
                            later.iter().map(|rule| rule["name"].as_str()).collect();
                        rules.retain(|rule| !names.contains(&rule["name"].as_str()));
                        rules.extend(later);
                    }
                    (_, Value::Null) => {}
                    (earlier, later) => *earlier = later,
                }
            }
            merged
        })
}

fn is_avro(schema_type: &str) -> bool {
    matches!(schema_type, "" | "AVRO")
}

/// Deserializes `null` as the default value, since clients write `null` for omitted members.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}
