//! Registers a schema, or looks it up among the registered ones.

use serde::Deserialize;
use serde_json::json;
use streamgauge_security::Operation;

use super::{Call, check_name};
use crate::language::Parsed;
use crate::records::Record;
use crate::schema::{Fingerprint, Schema, Version, merge_metadata, merge_rules};
use crate::settings::Mode;
use crate::store::{context_of, subject_of};
use crate::{Code, Error, Reply};

#[derive(Deserialize)]
struct Registration {
    id: Option<i32>,
    version: Option<i32>,
    #[serde(flatten)]
    schema: Schema,
}

/// A valid schema from a request, in the form in which it would be stored.
pub(super) struct Candidate {
    pub schema: Schema,
    pub parsed: Parsed,
    fingerprint: Fingerprint,
    came_serialized: bool,
}

impl<'a> Call<'a> {
    pub(super) fn look_up(&self, subject: &str) -> Reply {
        let versions = self.versions(subject, self.request.flag("deleted"))?;
        let candidate = self.candidate(subject, self.request.json()?)?;
        let found = self.find_among(&versions, &candidate);
        let found = found.ok_or(Error::new(Code::SchemaNotFound, "Schema not found"))?;
        self.show_as_sent(found, &candidate)
    }

    pub(super) fn register(&mut self, subject: &str) -> Reply {
        self.access.change(Operation::Write, subject)?;
        check_name(subject)?;
        if subject == context_of(subject) {
            return Err(Error::new(Code::InvalidSubject, "The subject has no name"));
        }
        let Registration {
            id,
            version,
            mut schema,
        } = self.request.json()?;
        let imports = self.store.mode(Some(subject)) == Mode::Import;
        // Some clients send zero for an unspecified id or version.
        let id = id.filter(|id| *id > 0 || imports && *id == 0);
        let version = version.filter(|version| *version > 0);
        let mut live: Vec<_> = self.store.live(subject).collect();
        if let Some(latest) = live.last()
            && schema.text.trim().is_empty()
            && (schema.metadata.is_some() || schema.rule_set.is_some())
        {
            schema = Schema {
                metadata: schema.metadata,
                rule_set: schema.rule_set,
                ..latest.schema.clone()
            };
        }
        let mut candidate = self.candidate(subject, schema)?;

        // Look for an existing version before checking the mode: serializers register at every
        // start, even while the subject is read-only.
        live.retain(|each| {
            id.is_none_or(|id| id == each.id)
                && version.is_none_or(|version| version == each.version)
        });
        let mut known = self.find_among(&live, &candidate);
        if known.is_none() && !imports {
            self.inherit(subject, &mut candidate.schema);
            known = self.find_among(&live, &candidate);
        }
        if let Some(known) = known {
            return self.registered(known, &candidate);
        }

        self.check_new(subject, &candidate, id.is_some())?;
        let id = self.choose_id(subject, &candidate, id)?;
        let new = Version {
            subject: subject.to_owned(),
            version: self.choose_version(subject, id, version)?,
            id,
            schema: self
                .holder(subject, id)
                .map_or(&candidate.schema, |same| &same.schema)
                .clone(),
            deleted: false,
            fingerprint: Default::default(),
            guid: Default::default(),
        };
        self.remove_predecessors(&new);
        let reply = self.registered(&new, &candidate)?;
        self.records.push(Record::Version(Box::new(new)));
        Ok(reply)
    }

    pub(super) fn candidate(&self, subject: &str, mut schema: Schema) -> Result<Candidate, Error> {
        if schema.text.trim().is_empty() {
            return Err(Error::invalid_schema(
                "the member \"schema\" is empty or missing",
            ));
        }
        for reference in &mut schema.references {
            self.access.read(&subject_of(reference, subject))?;
            reference.version = self.store.target(reference, subject)?.version;
        }
        let normalizes = self.request.flag("normalize")
            || self.store.config(Some(subject)).normalize == Some(true);
        if normalizes {
            schema.references.sort();
            schema.references.dedup();
        }
        let parsed = Parsed::new(self.store.resolve(subject, &schema)?)?;
        let came_serialized = parsed.came_serialized();
        let parsed = parsed.for_storing(normalizes)?;
        schema.text = parsed.text().to_owned();
        Ok(Candidate {
            schema,
            fingerprint: parsed.fingerprint()?,
            came_serialized,
            parsed,
        })
    }

    /// Gives `schema` the latest version's metadata and rules if it has none of its own, then
    /// merges in the config's defaults and overrides.
    pub(super) fn inherit(&self, subject: &str, schema: &mut Schema) {
        let config = self.store.config(Some(subject));
        let latest = self
            .store
            .live(subject)
            .next_back()
            .map(|each| &each.schema);
        schema.metadata = merge_metadata([
            config.default_metadata.as_ref(),
            schema
                .metadata
                .as_ref()
                .or_else(|| latest?.metadata.as_ref()),
            config.override_metadata.as_ref(),
        ]);
        schema.rule_set = merge_rules([
            config.default_rule_set.as_ref(),
            schema
                .rule_set
                .as_ref()
                .or_else(|| latest?.rule_set.as_ref()),
            config.override_rule_set.as_ref(),
        ]);
    }

    fn find_among(&self, versions: &[&'a Version], candidate: &Candidate) -> Option<&'a Version> {
        let wanted = &candidate.schema;
        // Match leniently: serializers send no metadata, and Java's inlines referenced Avro types.
        let is_meant = |version: &Version| {
            let stored = &version.schema;
            let is_written_out = wanted.references.is_empty() && wanted.type_name() == "AVRO";
            (is_written_out || wanted.references == stored.references)
                && (wanted.metadata.is_none() || wanted.metadata == stored.metadata)
                && (wanted.rule_set.is_none() || wanted.rule_set == stored.rule_set)
                && self.has_same_text(version, candidate)
        };
        versions.iter().copied().rfind(|each| is_meant(each))
    }

    fn is_same(&self, version: &Version, candidate: &Candidate) -> bool {
        let (stored, wanted) = (&version.schema, &candidate.schema);
        stored.references == wanted.references
            && stored.metadata == wanted.metadata
            && stored.rule_set == wanted.rule_set
            && self.has_same_text(version, candidate)
    }

    fn has_same_text(&self, version: &Version, candidate: &Candidate) -> bool {
        if version.schema.type_name() != candidate.schema.type_name() {
            return false;
        }
        if version.fingerprint.get().is_none()
            && let Ok(found) = self.parse(version).and_then(|parsed| parsed.fingerprint())
        {
            version.fingerprint.get_or_init(|| found);
        }
        version.fingerprint.get() == Some(&candidate.fingerprint)
    }

    fn check_new(&self, subject: &str, candidate: &Candidate, has_id: bool) -> Result<(), Error> {
        self.check_writable(Some(subject))?;
        let refuse = |state: &str| {
            Err(Error::new(
                Code::NotPermitted,
                format!("Subject {subject} is {state}"),
            ))
        };
        match (self.store.mode(Some(subject)) == Mode::Import, has_id) {
            // Choosing an id needs registry-wide permission, as the highest would exhaust all ids.
            (true, true) => return self.access.change_all(),
            (true, false) => return refuse("not in read-write mode; an import needs an id"),
            (false, true) => return refuse("not in import mode, so the registry chooses ids"),
            (false, false) => {}
        }
        self.check_unless_stored(subject, candidate)?;
        for reference in &candidate.schema.references {
            if self.store.target(reference, subject)?.deleted {
                return Err(Error::invalid_schema(format!(
                    "the reference {} is deleted",
                    reference.name
                )));
            }
        }
        let objections = self.objections(subject, candidate, self.store.live(subject).collect())?;
        if objections.is_empty() {
            return Ok(());
        }
        let message = format!(
            "Schema being registered is incompatible with an earlier schema for subject \
             \"{subject}\", details: [{}]",
            objections.join(", ")
        );
        Err(Error::new(Code::Incompatible, message))
    }

    /// Runs the checks for new schemas, unless a subject in the same context already has this one.
    pub(super) fn check_unless_stored(
        &self,
        subject: &str,
        candidate: &Candidate,
    ) -> Result<(), Error> {
        candidate.parsed.check_as_new().or_else(|error| {
            let mut stored = self.store.within(Some(context_of(subject)));
            match stored.any(|each| self.has_same_text(each, candidate)) {
                true => Ok(()),
                false => Err(error),
            }
        })
    }

    fn choose_id(
        &self,
        subject: &str,
        candidate: &Candidate,
        wanted: Option<i32>,
    ) -> Result<i32, Error> {
        if let Some(id) = wanted {
            return match self.holder(subject, id) {
                Some(other) if !self.is_same(other, candidate) => Err(Error::new(
                    Code::NotPermitted,
                    format!("Another schema has the id {id}"),
                )),
                _ => Ok(id),
            };
        }
        let mut neighbours = self.store.within(Some(context_of(subject)));
        let same = neighbours.find(|each| self.is_same(each, candidate));
        let id = same
            .map(|same| same.id)
            .or(self.store.id_max().checked_add(1));
        id.ok_or_else(|| Error::new(Code::NotPermitted, "All ids are used up"))
    }

    fn holder(&self, subject: &str, id: i32) -> Option<&'a Version> {
        self.store
            .with_id(id)
            .find(|each| context_of(&each.subject) == context_of(subject))
    }

    fn choose_version(&self, subject: &str, id: i32, wanted: Option<i32>) -> Result<i32, Error> {
        let last = self.store.versions(subject).next_back();
        let next = last.map_or(1, |last| last.version.saturating_add(1));
        let version = wanted.unwrap_or(next);
        if version != next && self.store.mode(Some(subject)) != Mode::Import {
            return Err(Error::invalid_schema(format!(
                "the next version is {next}, not {version}"
            )));
        }
        if self
            .store
            .version(subject, version)
            .is_some_and(|taken| taken.id != id)
        {
            let message = format!("Version {version} of '{subject}' has another schema");
            return Err(Error::new(Code::NotPermitted, message));
        }
        Ok(version)
    }

    /// Removes soft-deleted versions of a schema that is registered again, unless they are
    /// referenced.
    fn remove_predecessors(&mut self, new: &Version) {
        for old in self.store.versions(&new.subject) {
            let is_needed = || {
                self.store
                    .referrers(&old.subject)
                    .iter()
                    .any(|(_, to)| *to == old.version)
            };
            if old.deleted && old.id == new.id && old.version < new.version && !is_needed() {
                self.records.push(Record::removal(old));
            }
        }
    }

    fn registered(&self, version: &Version, candidate: &Candidate) -> Reply {
        let schema = &version.schema;
        match self.request.accepts_unknown || schema.metadata.is_some() || schema.rule_set.is_some()
        {
            true => self.show_as_sent(version, candidate),
            false => Ok(json!({ "id": version.id }).to_string()),
        }
    }

    /// Returns the version as a serialized descriptor if the client sent one. Python's client
    /// caches the response for its deserializers, which cannot parse schema text.
    fn show_as_sent(&self, version: &Version, candidate: &Candidate) -> Reply {
        if !candidate.came_serialized {
            return self.show_version(version);
        }
        let mut shown = self.entity(version);
        shown["schema"] = candidate.parsed.other_format()?.into();
        Ok(shown.to_string())
    }
}
