//! Finds, lists and shows schemas. Lists leave out what the caller may not see.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use streamgauge_formats::schema::{SchemaText, is_of_other_records, subject_of_readers};
use uuid::Uuid;

use super::Call;
use crate::language::{Parsed, for_decoding};
use crate::schema::Version;
use crate::store::{context_of, plain};
use crate::{Code, Error, Reply};

impl<'a> Call<'a> {
    /// Finds a version by schema id, in the context of the `subject` parameter. If that names no
    /// context, other contexts are searched too.
    pub(super) fn by_id(&self, id: &str) -> Result<&'a Version, Error> {
        let subject = plain(self.request.parameter("subject").unwrap_or_default());
        let holders = id.parse().into_iter().flat_map(|id| self.store.with_id(id));
        let mut holders: Vec<_> = holders.collect();
        let context = match context_of(subject) {
            "" => holders.iter().map(|each| context_of(&each.subject)).min(),
            named => Some(named),
        };
        holders.retain(|each| Some(context_of(&each.subject)) == context);
        holders.sort_by_key(|each| (each.subject != subject, each.deleted));
        self.first_visible(&holders, id)
    }

    pub(super) fn by_guid(&self, guid: &str) -> Result<&'a Version, Error> {
        let wanted = Uuid::parse_str(guid).ok();
        let holders = self.store.all().filter(|each| Some(each.guid()) == wanted);
        self.first_visible(&holders.collect::<Vec<_>>(), guid)
    }

    fn first_visible(&self, holders: &[&'a Version], name: &str) -> Result<&'a Version, Error> {
        if let Some(visible) = holders.iter().find(|each| self.access.sees(&each.subject)) {
            return Ok(visible);
        }
        if !holders.is_empty() {
            // Deny access through `read_all`, whose error does not reveal the subjects' names.
            self.access.read_all()?;
        }
        Err(Error::new(
            Code::SchemaNotFound,
            format!("Schema {name} not found"),
        ))
    }

    pub(super) fn latest_with_metadata(&self, subject: &str) -> Reply {
        let versions = self.versions(subject, self.request.flag("deleted"))?;
        let found = versions.into_iter().rfind(|each| {
            let mut wanted = self.request.all("key").zip(self.request.all("value"));
            wanted.all(|(key, value)| each.schema.property(key) == Some(value))
        });
        self.show_version(found.ok_or(Error::new(Code::SchemaNotFound, "Schema not found"))?)
    }

    pub(super) fn show_schema(&self, version: &Version) -> Reply {
        let mut shown = match self.request.accepts_unknown {
            true => self.entity(version),
            false => json!(version.schema),
        };
        shown["schema"] = self.text(version)?.into();
        if self.request.flag("fetchMaxId") {
            shown["maxId"] = self.store.id_max().into();
        }
        Ok(shown.to_string())
    }

    pub(super) fn show_version(&self, version: &Version) -> Reply {
        let mut shown = self.entity(version);
        shown["schema"] = self.text(version)?.into();
        Ok(shown.to_string())
    }

    pub(super) fn entity(&self, version: &Version) -> Value {
        let mut entity = json!(version);
        if self.request.accepts_unknown {
            entity["schemaType"] = version.schema.type_name().into();
            entity["guid"] = version.guid().to_string().into();
        } else if let Some(members) = entity.as_object_mut() {
            members.shift_remove("deleted");
        }
        entity
    }

    /// Returns the schema's text, in the requested `format` if its language has that format.
    pub(super) fn text(&self, version: &Version) -> Reply {
        match (version.schema.type_name(), self.request.parameter("format")) {
            ("PROTOBUF", Some("serialized")) | ("AVRO", Some("resolved")) => {
                self.parse(version)?.other_format()
            }
            _ => Ok(version.schema.text.clone()),
        }
    }

    pub(super) fn parse(&self, version: &Version) -> Result<Parsed, Error> {
        Parsed::new(self.store.resolve(&version.subject, &version.schema)?)
    }

    /// Returns a schema with the texts of all its references. Jobs use this to decode records.
    pub(super) fn bundle(&self, version: &Version) -> Reply {
        self.access.read_all()?;
        let mut resolved = self.store.resolve(&version.subject, &version.schema)?;
        let holders = Vec::from_iter(self.holders(version).map(|it| &*it.subject));
        let wanted = Vec::from_iter(self.request.all("reader"));
        let subject = subject_of_readers(&holders, &wanted).filter(|_| !wanted.is_empty());
        let is_of_other_records = is_of_other_records(&holders, &wanted);
        let versions = subject.into_iter().flat_map(|it| self.store.live(it).rev());
        let versions =
            versions.chain((subject.is_none() && is_of_other_records).then_some(version));
        let mut bytes = 0;
        for reader in versions.take(SchemaText::VERSIONS_MAX) {
            let mut reader = self.store.resolve(&reader.subject, &reader.schema)?;
            reader.is_of_other_records = is_of_other_records;
            bytes += reader.bytes();
            resolved.versions.push(reader);
            if bytes > SchemaText::VERSIONS_BYTES_MAX {
                break;
            }
        }
        Ok(json!(for_decoding(resolved)).to_string())
    }

    pub(super) fn list_contexts(&self) -> Reply {
        let named = self
            .subjects()
            .map(|subject| context_of(subject).trim_matches(':'));
        let contexts = named.filter(|name| !name.is_empty()).chain(["."]);
        self.request.page(contexts.collect::<BTreeSet<_>>())
    }

    pub(super) fn list_subjects(&self) -> Reply {
        let is_deleted = |subject| self.store.live(subject).next().is_none();
        self.request.page(
            self.subjects()
                .filter(|subject| self.lists(is_deleted(subject))),
        )
    }

    pub(super) fn list_versions(&self, subject: &str) -> Reply {
        let versions = self.versions(subject, self.lists(true))?.into_iter();
        let listed = versions.filter(|each| self.lists(each.deleted));
        let sign = if self.request.flag("deletedAsNegative") {
            -1
        } else {
            1
        };
        self.request.page(listed.map(|each| match each.deleted {
            true => each.version.saturating_mul(sign),
            false => each.version,
        }))
    }

    pub(super) fn list_schemas(&self) -> Reply {
        let mut listed = Vec::new();
        for subject in self.subjects() {
            let mut versions = self
                .store
                .versions(subject)
                .filter(|each| self.lists(each.deleted));
            match self.request.flag("latestOnly") {
                true => listed.extend(versions.next_back()),
                false => listed.extend(versions),
            }
        }
        self.request
            .page(listed.into_iter().map(|each| self.entity(each)))
    }

    pub(super) fn list_subjects_of(&self, schema: &Version) -> Reply {
        let subjects: BTreeSet<_> = self.holders(schema).map(|each| &each.subject).collect();
        self.request.page(subjects)
    }

    pub(super) fn list_versions_of(&self, schema: &Version) -> Reply {
        let shown = |each: &Version| json!({ "subject": each.subject, "version": each.version });
        self.request.page(self.holders(schema).map(shown))
    }

    /// Lists the id that the schema has in each context.
    pub(super) fn list_ids_of(&self, schema: &Version) -> Reply {
        let holders = self.store.all().filter(|each| each.guid() == schema.guid());
        let ids: BTreeSet<_> = holders
            .filter(|each| self.access.sees(&each.subject))
            .map(|each| (context_of(&each.subject).trim_matches(':'), each.id))
            .collect();
        self.request.page(ids.into_iter().map(|(context, id)| {
            json!({ "context": if context.is_empty() { "." } else { context }, "id": id })
        }))
    }

    pub(super) fn list_referrers(&self, target: &Version) -> Reply {
        let referrers = self.store.referrers(&target.subject).into_iter();
        let live = referrers.filter(|(each, version)| !each.deleted && *version == target.version);
        self.request
            .page(live.map(|(each, _)| each.id).collect::<BTreeSet<_>>())
    }

    fn holders(&self, schema: &Version) -> impl Iterator<Item = &'a Version> {
        self.store.with_id(schema.id).filter(|each| {
            context_of(&each.subject) == context_of(&schema.subject)
                && self.lists(each.deleted)
                && self.access.sees(&each.subject)
        })
    }

    /// The visible subjects that begin with `subjectPrefix`, in which `:*:` matches any context.
    fn subjects(&self) -> impl Iterator<Item = &'a str> {
        let prefix = plain(self.request.parameter("subjectPrefix").unwrap_or(":*:"));
        self.store.subjects().filter(move |subject| {
            let context = context_of(subject);
            let fits = match prefix.strip_prefix(":*:") {
                Some(start) => subject.trim_start_matches(context).starts_with(start),
                None => context == context_of(prefix) && subject.starts_with(prefix),
            };
            fits && self.access.sees(subject)
        })
    }

    /// Whether the flags `deleted` and `deletedOnly` select an item with this deletion state.
    fn lists(&self, is_deleted: bool) -> bool {
        match self.request.flag("deletedOnly") {
            true => is_deleted,
            false => !is_deleted || self.request.flag("deleted"),
        }
    }
}
