//! Authorizes operations on subjects.
//!
//! Kafka's ACLs have no subject resource. So a subject counts as the topic that it is named after,
//! and the producers and consumers of a topic need no further ACL. Permission to read or write
//! `_schemas` covers all subjects, since its holder could do the same with a Kafka client.

use streamgauge_replica::topics::SCHEMAS_TOPIC;
use streamgauge_security::{Operation, Resource, Rights};

use super::{Code, Error};

pub struct Access<'a> {
    pub rights: &'a Rights,
    pub is_viewer: bool,
}

impl Access<'_> {
    /// Whether the caller may see the subject. Reports no denial, so it suits filtering lists.
    pub fn sees(&self, subject: &str) -> bool {
        self.is_viewer
            || self.rights.allow(Operation::Describe, topic_of(subject))
            || self
                .rights
                .allow(Operation::Read, Resource::Topic(SCHEMAS_TOPIC))
            || self.writes_all()
    }

    pub fn read(&self, subject: &str) -> Result<(), Error> {
        match self.sees(subject) {
            true => Ok(()),
            false => self.demand(Operation::Describe, topic_of(subject)),
        }
    }

    /// Checks the permission to read the schemas of all subjects.
    pub fn read_all(&self) -> Result<(), Error> {
        self.demand(Operation::Read, Resource::Topic(SCHEMAS_TOPIC))
    }

    pub fn change(&self, operation: Operation, subject: &str) -> Result<(), Error> {
        match self.is_viewer || self.writes_all() {
            true => self.change_all(),
            false => self.demand(operation, topic_of(subject)),
        }
    }

    pub fn change_all(&self) -> Result<(), Error> {
        if self.is_viewer {
            let user = &self.rights.caller().principal;
            let message = format!("{user} is a viewer, and may change nothing");
            return Err(Error::new(Code::Forbidden, message));
        }
        self.demand(Operation::Write, Resource::Topic(SCHEMAS_TOPIC))
    }

    fn writes_all(&self) -> bool {
        self.rights
            .allow(Operation::Write, Resource::Topic(SCHEMAS_TOPIC))
    }

    fn demand(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Error> {
        let checked = self.rights.check(operation, resource);
        checked.map_err(|_| Error::new(Code::Forbidden, self.rights.lack(operation, resource)))
    }
}

fn topic_of(subject: &str) -> Resource<'_> {
    let topic = subject
        .strip_suffix("-value")
        .or(subject.strip_suffix("-key"));
    Resource::Topic(topic.unwrap_or(subject))
}
