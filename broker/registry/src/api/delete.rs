//! Deletes versions and subjects: first softly, so that their ids still work, then permanently.

use std::collections::BTreeSet;

use serde_json::json;
use streamgauge_security::Operation;

use super::Call;
use crate::records::Record;
use crate::schema::Version;
use crate::{Code, Error, Reply};

const IS_SOFT_DELETED: &str = "was soft deleted. Add permanent=true to remove it";
const IS_LIVE: &str = "was not deleted first. Delete it once without permanent=true";

impl Call<'_> {
    pub(super) fn delete_version(&mut self, subject: &str, version: &str) -> Reply {
        self.access.change(Operation::Delete, subject)?;
        let found = self.find(subject, version, true)?;
        self.check_writable(Some(subject))?;
        self.check_unreferenced(subject, &[found])?;
        let number = found.version;
        let refuse = |code, state| {
            Err(Error::new(
                code,
                format!("Subject '{subject}' Version {number} {state}"),
            ))
        };
        match (self.request.flag("permanent"), found.deleted) {
            (true, true) => self.remove(&[found]),
            (true, false) => return refuse(Code::VersionNotSoftDeleted, IS_LIVE),
            (false, true) => return refuse(Code::VersionSoftDeleted, IS_SOFT_DELETED),
            (false, false) => {
                let deleted = Version {
                    deleted: true,
                    ..found.clone()
                };
                self.records.push(Record::Version(Box::new(deleted)));
                if self.store.live(subject).count() == 1 {
                    self.forget_settings(subject);
                }
            }
        }
        Ok(number.to_string())
    }

    pub(super) fn delete_subject(&mut self, subject: &str) -> Reply {
        self.access.change(Operation::Delete, subject)?;
        let mut versions = self.versions(subject, true)?;
        self.check_writable(Some(subject))?;
        self.check_unreferenced(subject, &versions)?;
        let refuse = |code, state| Err(Error::new(code, format!("Subject '{subject}' {state}")));
        let is_deleted = versions.iter().all(|each| each.deleted);
        match (self.request.flag("permanent"), is_deleted) {
            (true, true) => self.remove(&versions),
            (true, false) => return refuse(Code::SubjectNotSoftDeleted, IS_LIVE),
            (false, true) => return refuse(Code::SubjectSoftDeleted, IS_SOFT_DELETED),
            (false, false) => {
                // Include already deleted versions, since compaction keeps only the last such
                // record.
                self.records.push(Record::DeleteSubject {
                    subject: subject.to_owned(),
                    version: versions.last().map_or(0, |last| last.version),
                });
                self.forget_settings(subject);
                versions.retain(|each| !each.deleted);
            }
        }
        let numbers: Vec<_> = versions.iter().map(|each| each.version).collect();
        Ok(json!(numbers).to_string())
    }

    pub(super) fn remove(&mut self, versions: &[&Version]) {
        if !versions.is_empty() {
            self.records.push(Record::IdMax(self.store.id_max()));
            self.records
                .extend(versions.iter().copied().map(Record::removal));
        }
    }

    fn check_unreferenced(&self, subject: &str, versions: &[&Version]) -> Result<(), Error> {
        let leaving: BTreeSet<_> = versions.iter().map(|each| each.version).collect();
        for (referrer, version) in self.store.referrers(subject) {
            let leaves_too = referrer.subject == subject && leaving.contains(&referrer.version);
            if leaving.contains(&version) && !referrer.deleted && !leaves_too {
                let message = format!(
                    "One or more references exist to version {version} of '{subject}'. \
                     Delete the schema with id {} first",
                    referrer.id
                );
                return Err(Error::new(Code::Referenced, message));
            }
        }
        Ok(())
    }

    fn forget_settings(&mut self, subject: &str) {
        if self.store.own_mode(Some(subject)).is_some() {
            self.records
                .push(Record::Mode(Some(subject.to_owned()), None));
        }
        if self.store.own_config(Some(subject)).is_some() {
            self.records
                .push(Record::Config(Some(subject.to_owned()), None));
        }
    }
}
