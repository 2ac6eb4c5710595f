//! Chooses the versions with which a schema must be compatible, and in which direction.

use serde_json::json;

use super::register::Candidate;
use super::{Call, version_number};
use crate::schema::Version;
use crate::{Code, Error, Reply};

/// Maximum number of characters of the earlier schema to include in incompatibility messages.
const SHOWN_CHARS_MAX: usize = 1000;

impl Call<'_> {
    /// Tests a schema for compatibility with `version` or, without one, as a registration would.
    pub(super) fn test(&self, subject: &str, version: Option<&str>) -> Reply {
        let mut live = self.store.live(subject);
        let earlier = match version.map(version_number).transpose()? {
            None => live.collect(),
            Some(None) => Vec::from_iter(live.next_back()),
            Some(Some(number)) => {
                let found = live.find(|each| each.version == number);
                vec![found.ok_or_else(|| Error::no_version(number))?]
            }
        };
        let is_verbose = self.request.flag("verbose");
        let candidate = self.candidate(subject, self.request.json()?);
        let candidate = candidate.and_then(|candidate| {
            self.check_unless_stored(subject, &candidate)
                .map(|()| candidate)
        });
        let messages = match candidate {
            Ok(mut candidate) => {
                self.inherit(subject, &mut candidate.schema);
                self.objections(subject, &candidate, earlier)?
            }
            Err(error) if is_verbose && error.is(Code::InvalidSchema) => vec![error.message],
            Err(error) => return Err(error),
        };
        let mut answer = json!({ "is_compatible": messages.is_empty() });
        if is_verbose {
            answer["messages"] = messages.into();
        }
        Ok(answer.to_string())
    }

    /// Returns the messages that explain why the candidate is incompatible with the newest version
    /// that it conflicts with. Empty if it is compatible.
    pub(super) fn objections(
        &self,
        subject: &str,
        candidate: &Candidate,
        mut earlier: Vec<&Version>,
    ) -> Result<Vec<String>, Error> {
        let config = self.store.config(Some(subject));
        let level = config.compatibility_level.unwrap_or_default();
        if let Some(group) = &config.compatibility_group {
            earlier.retain(|each| each.schema.property(group) == candidate.schema.property(group));
        }
        for version in earlier.into_iter().rev().take(level.reach()) {
            let number = version.version;
            let old = self.parse(version).map_err(|error| {
                Error::invalid_schema(format!(
                    "it cannot be compared with version {number} ({error})"
                ))
            })?;
            let mut messages = Vec::new();
            if level.is_backward() {
                let found = candidate.parsed.obstacles_to_reading(&old);
                messages.extend(found.iter().map(|each| each.message("new", "old")));
            }
            if level.is_forward() {
                let found = old.obstacles_to_reading(&candidate.parsed);
                messages.extend(found.iter().map(|each| each.message("old", "new")));
            }
            if !messages.is_empty() {
                messages.extend([
                    format!("{{oldSchemaVersion: {number}}}"),
                    format!("{{oldSchema: '{:.SHOWN_CHARS_MAX$}'}}", old.text()),
                    format!(
                        "{{compatibility: '{}'}}",
                        json!(level).as_str().unwrap_or_default()
                    ),
                ]);
                return Ok(messages);
            }
        }
        Ok(Vec::new())
    }
}
