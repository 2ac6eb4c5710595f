//! Handles a request against the store. Returns the reply, and the records that must be appended
//! before the reply is valid.

mod compatibility;
mod delete;
mod read;
mod register;
mod settings;

use serde_json::json;
use streamgauge_security::Rights;

use super::access::Access;
use super::records::Record;
use super::schema::Version;
use super::settings::Mode;
use super::store::{Store, context_of, plain};
use super::{Code, Error, Reply, Request};

const SUBJECT_BYTES_MAX: usize = 1024;

pub struct Decision {
    pub records: Vec<Record>,
    pub reply: Reply,
}

pub fn decide(store: &Store, rights: &Rights, request: &Request) -> Decision {
    let access = Access {
        rights,
        is_viewer: request.is_viewer,
    };
    let mut call = Call {
        store,
        request,
        access,
        records: Vec::new(),
    };
    let reply = call.route();
    if reply.is_err() {
        call.records.clear();
    }
    Decision {
        records: call.records,
        reply,
    }
}

/// A request being handled, with the records that it will append.
struct Call<'a> {
    store: &'a Store,
    request: &'a Request,
    access: Access<'a>,
    records: Vec<Record>,
}

impl<'a> Call<'a> {
    fn route(&mut self) -> Reply {
        let path: Vec<&str> = self.request.path.iter().map(String::as_str).collect();
        let method = self.request.method.as_str();
        let scope = path
            .get(1)
            .map(|name| plain(name))
            .filter(|name| !name.is_empty());
        match (method, path.as_slice()) {
            ("GET", ["contexts"]) => self.list_contexts(),
            ("GET", ["schemas"]) => self.list_schemas(),
            ("GET", ["schemas", "types"]) => Ok(json!(["JSON", "PROTOBUF", "AVRO"]).to_string()),
            ("GET", ["schemas", "guids", guid]) => self.show_schema(self.by_guid(guid)?),
            ("GET", ["schemas", "guids", guid, "ids"]) => self.list_ids_of(self.by_guid(guid)?),
            ("GET", ["schemas", "ids", id]) => self.show_schema(self.by_id(id)?),
            ("GET", ["schemas", "ids", id, "schema"]) => self.text(self.by_id(id)?),
            ("GET", ["schemas", "ids", id, "subjects"]) => self.list_subjects_of(self.by_id(id)?),
            ("GET", ["schemas", "ids", id, "versions"]) => self.list_versions_of(self.by_id(id)?),
            ("GET", ["schemas", "ids", id, "bundle"]) => self.bundle(self.by_id(id)?),
            ("GET", ["subjects"]) => self.list_subjects(),
            (_, ["subjects", name, rest @ ..]) => self.route_subject(self.subject(name)?, rest),
            ("POST", ["compatibility", "subjects", name, "versions"]) => {
                self.test(self.subject(name)?, None)
            }
            ("POST", ["compatibility", "subjects", name, "versions", version]) => {
                self.test(self.subject(name)?, Some(version))
            }
            ("GET", ["config"] | ["config", _]) => self.show_config(scope),
            ("PUT", ["config"] | ["config", _]) => self.set_config(scope),
            ("DELETE", ["config"] | ["config", _]) => self.delete_config(scope),
            ("GET", ["mode"] | ["mode", _]) => self.show_mode(scope),
            ("PUT", ["mode"] | ["mode", _]) => self.set_mode(scope),
            ("DELETE", ["mode"] | ["mode", _]) => self.delete_mode(scope),
            (
                _,
                ["schemas" | "subjects" | "config" | "mode"]
                | ["config" | "mode", _]
                | ["schemas", "ids", _],
            ) => self.unknown(Code::MethodNotAllowed),
            _ => self.unknown(Code::NoSuchPath),
        }
    }

    fn route_subject(&mut self, subject: &str, rest: &[&str]) -> Reply {
        let deleted = self.request.flag("deleted");
        match (self.request.method.as_str(), rest) {
            ("POST", []) => self.look_up(subject),
            ("DELETE", []) => self.delete_subject(subject),
            ("GET", ["metadata"]) => self.latest_with_metadata(subject),
            ("GET", ["versions"]) => self.list_versions(subject),
            ("POST", ["versions"]) => self.register(subject),
            ("GET", ["versions", version]) => {
                self.show_version(self.find(subject, version, deleted)?)
            }
            ("GET", ["versions", version, "schema"]) => {
                self.text(self.find(subject, version, deleted)?)
            }
            ("GET", ["versions", version, "referencedby"]) => {
                self.list_referrers(self.find(subject, version, true)?)
            }
            ("DELETE", ["versions", version]) => self.delete_version(subject, version),
            (_, [] | ["versions"] | ["versions", _]) => self.unknown(Code::MethodNotAllowed),
            _ => self.unknown(Code::NoSuchPath),
        }
    }

    fn unknown(&self, code: Code) -> Reply {
        let (method, path) = (&self.request.method, self.request.path.join("/"));
        Err(Error::new(
            code,
            format!("The registry has no {method} /{path}"),
        ))
    }

    /// Resolves a subject name from a path, following its alias. Fails if the caller may not see
    /// it.
    fn subject(&self, name: &'a str) -> Result<&'a str, Error> {
        let config = self.store.own_config(Some(plain(name)));
        let alias = config.and_then(|config| config.alias.as_deref());
        let subject = plain(alias.filter(|alias| !alias.is_empty()).unwrap_or(name));
        self.access.read(subject)?;
        Ok(subject)
    }

    /// Returns the versions of a subject. Fails if it has none.
    fn versions(&self, subject: &str, with_deleted: bool) -> Result<Vec<&'a Version>, Error> {
        let versions = self.store.versions(subject);
        let versions: Vec<_> = versions
            .filter(|each| with_deleted || !each.deleted)
            .collect();
        match versions.is_empty() {
            true => Err(Error::no_subject(subject)),
            false => Ok(versions),
        }
    }

    fn find(&self, subject: &str, version: &str, with_deleted: bool) -> Result<&'a Version, Error> {
        let number = version_number(version)?;
        let versions = self.versions(subject, with_deleted)?;
        let found = match number {
            Some(number) => versions.iter().find(|each| each.version == number),
            None => versions
                .iter()
                .rfind(|each| !each.deleted)
                .or(versions.last()),
        };
        found.copied().ok_or_else(|| Error::no_version(version))
    }

    fn check_writable(&self, scope: Option<&str>) -> Result<(), Error> {
        if matches!(self.store.mode(scope), Mode::Readwrite | Mode::Import) {
            return Ok(());
        }
        let what = scope.map_or("The registry".to_owned(), |name| format!("Subject {name}"));
        Err(Error::new(
            Code::NotPermitted,
            format!("{what} is in read-only mode"),
        ))
    }
}

/// Parses a version number. Returns `None` for the latest version (`latest` or -1).
fn version_number(text: &str) -> Result<Option<i32>, Error> {
    match text.trim().parse() {
        Ok(number @ 1..) => Ok(Some(number)),
        Ok(-1) => Ok(None),
        _ if text.eq_ignore_ascii_case("latest") => Ok(None),
        _ => Err(Error::new(
            Code::InvalidVersion,
            format!(
                "The specified version '{text}' is not a valid version id. \
                 Use a number from 1 on, or \"latest\""
            ),
        )),
    }
}

fn check_name(subject: &str) -> Result<(), Error> {
    let name = subject.trim_start_matches(context_of(subject));
    let is_reserved = matches!(name, "__GLOBAL" | "__EMPTY");
    if is_reserved || subject.len() > SUBJECT_BYTES_MAX || subject.contains(char::is_control) {
        let message = format!(
            "The subject is reserved, has control characters or more than {SUBJECT_BYTES_MAX} bytes"
        );
        return Err(Error::new(Code::InvalidSubject, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
