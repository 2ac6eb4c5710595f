//! The content of the registry in memory. Only records change it.
//!
//! A subject such as `:.test:orders` lies in the context `:.test:`. A log from Confluent's registry
//! may use one id for different schemas in different contexts. New ids are unique in all of them.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use streamgauge_formats::schema::{Reference, SchemaText, SchemaType};

use super::Error;
use super::records::{Record, Scope};
use super::schema::{Schema, SchemaReference, Version};
use super::settings::{Config, Mode};

/// Maximum length of a chain of references.
const REFERENCE_DEPTH_MAX: usize = 100;
/// Maximum total size of the schemas that one schema references, directly or indirectly.
const REFERENCED_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Default)]
pub struct Store {
    /// Each subject's versions by number. A subject is removed with its last version.
    subjects: BTreeMap<String, BTreeMap<i32, Version>>,
    /// An index of all versions by schema id, as tuples of id, subject and version number.
    ids: BTreeSet<(i32, String, i32)>,
    id_max: i32,
    configs: BTreeMap<Scope, Config>,
    modes: BTreeMap<Scope, Mode>,
}

impl Store {
    pub fn apply(&mut self, record: Record) {
        match record {
            Record::Version(version) => {
                self.remove(&version.subject, version.version);
                self.id_max = self.id_max.max(version.id);
                self.ids
                    .insert((version.id, version.subject.clone(), version.version));
                let versions = self.subjects.entry(version.subject.clone()).or_default();
                versions.insert(version.version, *version);
            }
            Record::Removal { subject, version } => self.remove(&subject, version),
            Record::DeleteSubject { subject, version } => {
                if let Some(versions) = self.subjects.get_mut(&subject) {
                    versions
                        .range_mut(..=version)
                        .for_each(|(_, each)| each.deleted = true);
                }
            }
            Record::Clear(scope) => {
                let deleted = self
                    .within(scope.as_deref())
                    .filter(|version| version.deleted);
                for removal in deleted.map(Record::removal).collect::<Vec<_>>() {
                    self.apply(removal);
                }
            }
            Record::Config(scope, Some(config)) => _ = self.configs.insert(scope, *config),
            Record::Config(scope, None) => _ = self.configs.remove(&scope),
            Record::Mode(scope, Some(mode)) => _ = self.modes.insert(scope, mode),
            Record::Mode(scope, None) => _ = self.modes.remove(&scope),
            Record::IdMax(id) => self.id_max = self.id_max.max(id),
        }
    }

    fn remove(&mut self, subject: &str, version: i32) {
        let Some(versions) = self.subjects.get_mut(subject) else {
            return;
        };
        if let Some(removed) = versions.remove(&version) {
            self.ids.remove(&(removed.id, removed.subject, version));
        }
        if versions.is_empty() {
            self.subjects.remove(subject);
        }
    }

    pub fn id_max(&self) -> i32 {
        self.id_max
    }

    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        self.subjects.keys().map(String::as_str)
    }

    pub fn all(&self) -> impl Iterator<Item = &Version> {
        self.subjects.values().flat_map(BTreeMap::values)
    }

    /// The versions of a subject or of a context; without either, those of the default context.
    pub fn within(&self, scope: Option<&str>) -> impl Iterator<Item = &Version> {
        let scope = scope.unwrap_or_default();
        self.all()
            .filter(move |each| each.subject == scope || context_of(&each.subject) == scope)
    }

    /// A subject's versions, oldest first, including the soft-deleted ones.
    pub fn versions<'a>(
        &'a self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        self.subjects
            .get(subject)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    pub fn live<'a>(
        &'a self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        self.versions(subject).filter(|version| !version.deleted)
    }

    pub fn version(&self, subject: &str, version: i32) -> Option<&Version> {
        self.subjects.get(subject)?.get(&version)
    }

    /// The versions that have this id, in any context.
    pub fn with_id(&self, id: i32) -> impl Iterator<Item = &Version> {
        let from = self.ids.range((id, String::new(), i32::MIN)..);
        from.take_while(move |(other, ..)| *other == id)
            .filter_map(|(_, subject, version)| self.version(subject, *version))
    }

    /// The versions that refer to `subject`, each with the version number that it refers to.
    pub fn referrers(&self, subject: &str) -> Vec<(&Version, i32)> {
        let mut referrers = Vec::new();
        for version in self.all() {
            for reference in &version.schema.references {
                if subject_of(reference, &version.subject) == subject {
                    referrers.push((version, reference.version));
                }
            }
        }
        referrers
    }

    pub fn own_config(&self, scope: Option<&str>) -> Option<&Config> {
        self.configs.get(&scope.map(str::to_owned))
    }

    pub fn own_mode(&self, scope: Option<&str>) -> Option<Mode> {
        self.modes.get(&scope.map(str::to_owned)).copied()
    }

    /// The effective config of a subject. Its own settings override its context's and the
    /// registry's.
    pub fn config(&self, scope: Option<&str>) -> Config {
        let layers = layers_of(scope).filter_map(|scope| self.own_config(scope));
        let mut config = layers.cloned().fold(Config::default(), Config::or);
        config.compatibility_level.get_or_insert_default();
        config
    }

    pub fn mode(&self, scope: Option<&str>) -> Mode {
        let modes = || layers_of(scope).filter_map(|scope| self.own_mode(scope));
        let overriding = modes().find(|mode| *mode == Mode::ReadonlyOverride);
        overriding.or_else(|| modes().next()).unwrap_or_default()
    }

    /// Returns a schema of `subject` together with the texts of all its references.
    pub fn resolve(&self, subject: &str, schema: &Schema) -> Result<SchemaText, Error> {
        let name = schema.type_name();
        let schema_type = SchemaType::from_name(name).ok_or_else(|| {
            Error::invalid_schema(format!(
                "the type {name} is none of AVRO, JSON and PROTOBUF"
            ))
        })?;
        let mut found = Vec::new();
        self.collect(subject, schema, 0, &mut HashSet::new(), &mut found)?;
        if found.iter().map(|(_, text)| text.len()).sum::<usize>() > REFERENCED_BYTES_MAX {
            let reason = format!("its references have more than {REFERENCED_BYTES_MAX} bytes");
            return Err(Error::invalid_schema(reason));
        }
        let references = found.into_iter().map(|(name, text)| Reference {
            name: name.to_owned(),
            text: text.to_owned(),
        });
        Ok(SchemaText {
            is_of_other_records: false,
            versions: Vec::new(),
            schema_type,
            text: schema.text.clone(),
            references: references.collect(),
        })
    }

    fn collect<'a>(
        &'a self,
        subject: &str,
        schema: &'a Schema,
        depth: usize,
        seen: &mut HashSet<&'a str>,
        found: &mut Vec<(&'a str, &'a str)>,
    ) -> Result<(), Error> {
        if depth > REFERENCE_DEPTH_MAX {
            let reason = format!("its references are more than {REFERENCE_DEPTH_MAX} deep");
            return Err(Error::invalid_schema(reason));
        }
        for reference in &schema.references {
            if seen.insert(&reference.name) {
                let target = self.target(reference, subject)?;
                self.collect(&target.subject, &target.schema, depth + 1, seen, found)?;
                found.push((&reference.name, &target.schema.text));
            }
        }
        Ok(())
    }

    /// The version that a schema of the subject `from` refers to; -1 stands for the latest.
    pub fn target(&self, reference: &SchemaReference, from: &str) -> Result<&Version, Error> {
        let (subject, version) = (subject_of(reference, from), reference.version);
        let target = match version {
            -1 => self.live(&subject).next_back(),
            _ => self.version(&subject, version),
        };
        target.ok_or_else(|| {
            Error::invalid_schema(format!(
                "it refers to version {version} of '{subject}', which does not exist"
            ))
        })
    }
}

fn layers_of(scope: Option<&str>) -> impl Iterator<Item = Option<&str>> {
    [scope, scope.map(context_of), None].into_iter()
}

/// A subject's context prefix, such as `:.test:`; empty for the default context.
pub fn context_of(subject: &str) -> &str {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    end.and_then(|end| subject.get(..end + 3))
        .unwrap_or_default()
}

/// Strips the default context's prefix `:.:` from a subject.
pub fn plain(subject: &str) -> &str {
    subject.trim_start_matches(":.:")
}

/// The qualified subject of a reference. It is in the context of `from`, unless it names another.
pub fn subject_of(reference: &SchemaReference, from: &str) -> String {
    match context_of(&reference.subject) {
        "" => [context_of(from), &reference.subject].concat(),
        _ => plain(&reference.subject).to_owned(),
    }
}
