//! Authorises callers, and records who changed the metadata, for job ownership and the audit log.

use std::sync::Arc;

use serde_json::{Value, json};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::audit::Event;
use streamgauge_security::policy::Change;
use streamgauge_security::{Caller, Operation, Policy, Resource, Rights};

use super::node::Node;
use crate::controller::decide::Refusal;
use crate::controller::image::Image;
use crate::controller::record::MetadataRecord;

/// The maximum number of ACL, user and quota changes in one request, as in Kafka.
const CHANGES_MAX: usize = 10_000;

impl Node {
    /// Returns the current ACLs, users and quotas.
    pub fn policy(&self) -> Arc<Policy> {
        self.controller.read(|image| Arc::clone(image.policy()))
    }

    /// Returns the caller's permissions under `policy`. `request` names the API for the audit log.
    pub fn rights(
        &self,
        policy: &Arc<Policy>,
        caller: &Arc<Caller>,
        request: &'static str,
    ) -> Rights {
        let authorizer = self.config.security.authorizer.as_ref();
        Rights::new(authorizer, policy, &self.audit, caller, request)
    }

    /// Checks the permissions for a job that reads the topics `read` and writes `written`. The
    /// first written topic is the derived topic; the job creates the rest if they are missing.
    pub fn check_job(
        &self,
        rights: &Rights,
        read: &[&str],
        written: &[&str],
    ) -> Result<(), String> {
        let check = |operation, topic| {
            let checked = match operation {
                Operation::Create => rights.check_here_or_on_cluster(operation, topic),
                _ => rights.check(operation, Resource::Topic(topic)),
            };
            checked.map_err(|_| rights.lack(operation, Resource::Topic(topic)))
        };
        if let Some(topic) = written.iter().find(|topic| self.topics.is_internal(topic)) {
            return Err(format!(
                "{} may not write to the internal topic {topic}",
                rights.caller().principal
            ));
        }
        read.iter()
            .try_for_each(|topic| check(Operation::Read, topic))?;
        written
            .iter()
            .try_for_each(|topic| check(Operation::Write, topic))?;
        let mut missing = written
            .iter()
            .skip(1)
            .filter(|topic| self.topics.by_name(topic).is_none());
        missing.try_for_each(|topic| check(Operation::Create, topic))
    }

    /// Whether a job may read a topic that matches its pattern. A denial is not audited, because
    /// nobody requested the topic explicitly.
    pub fn job_may_read(&self, rights: &Rights, topic: &str) -> bool {
        rights.allow(Operation::Read, Resource::Topic(topic))
    }

    /// Commits the records that `decide` returns, on behalf of `caller`. This broker must be the
    /// controller. The caller becomes the owner of the jobs that it changes, and committed changes
    /// are audited.
    pub async fn write_for<T: Send + 'static>(
        &self,
        caller: &Arc<Caller>,
        decide: impl FnOnce(&Image) -> (Vec<MetadataRecord>, T) + Send + 'static,
    ) -> Result<T, Refusal> {
        let (owner, is_audited) = (Arc::clone(caller), self.audit.is_kept());
        let writing = self.controller.write(move |image| {
            let (decided, answer) = decide(image);
            let audited = decided.iter().filter(|_| is_audited);
            let changes: Vec<Value> = audited.flat_map(|record| shown(image, record)).collect();
            // Write the owner records first, so that a new declaration never has the old owner.
            let owners = decided
                .iter()
                .filter_map(|record| new_owner(image, record, &owner));
            let mut records: Vec<MetadataRecord> = owners.collect();
            records.extend(decided);
            (records, (answer, changes))
        });
        let (audit, caller) = (Arc::clone(&self.audit), Arc::clone(caller));
        let noting = async move {
            let (answer, changes) = writing.await?;
            for change in changes {
                audit.note(&caller, Event::Changed { change });
            }
            Ok(answer)
        };
        if !is_audited {
            return noting.await;
        }
        // Spawn a task, so that the change is audited even if the client disconnects.
        let lost = |error: tokio::task::JoinError| {
            Refusal::new(ErrorCode::UnknownServerError, error.to_string())
        };
        tokio::spawn(noting).await.map_err(lost)?
    }

    /// Changes ACLs, users or quotas. All changes take effect together.
    pub async fn change_policy<T: Send + 'static>(
        &self,
        caller: &Arc<Caller>,
        decide: impl FnOnce(&Policy) -> (Vec<Change>, T) + Send + 'static,
    ) -> Result<T, Refusal> {
        let deciding = move |image: &Image| {
            let (changes, answer) = decide(image.policy());
            let refuse = |code, reason: String| (Vec::new(), Err(Refusal::new(code, reason)));
            if changes.is_empty() {
                (Vec::new(), Ok(answer))
            } else if changes.len() > CHANGES_MAX {
                refuse(
                    ErrorCode::PolicyViolation,
                    format!("a request may make {CHANGES_MAX} changes"),
                )
            } else {
                (vec![MetadataRecord::Policy { changes }], Ok(answer))
            }
        };
        self.write_for(caller, deciding).await?
    }
}

fn new_owner(image: &Image, record: &MetadataRecord, caller: &Caller) -> Option<MetadataRecord> {
    let (MetadataRecord::Topic {
        topic_id, configs, ..
    }
    | MetadataRecord::TopicConfigs { topic_id, configs }) = record
    else {
        return None;
    };
    let before = image.topic_by_id(*topic_id).and_then(|it| it.configs.job());
    let is_changed = Some(configs.job()?) != before;
    is_changed.then(|| MetadataRecord::Owner {
        topic_id: *topic_id,
        owner: caller.clone(),
    })
}

/// Converts a metadata record to audit entries, omitting secrets and adding the topic's name.
fn shown(image: &Image, record: &MetadataRecord) -> Vec<Value> {
    if let MetadataRecord::Policy { changes } = record {
        return changes.iter().map(Change::shown).collect();
    }
    let mut shown = json!(record);
    let show_text = |value: Option<&mut Value>| {
        if let Some(value) = value
            && let Ok(job) = serde_json::from_value::<StoredJob>(value.clone())
        {
            *value = json!(*job.text);
        }
    };
    show_text(shown.pointer_mut("/configs/aggregation"));
    let versions = shown.pointer_mut("/versions/list");
    for version in versions.and_then(Value::as_array_mut).into_iter().flatten() {
        show_text(version.get_mut("declaration"));
    }
    let topic_id = shown["topic_id"]
        .as_str()
        .and_then(streamgauge_process::ids::from_base64);
    if let Some(topic) = topic_id.and_then(|topic_id| image.topic_by_id(topic_id)) {
        shown["name"] = json!(topic.name);
    }
    vec![shown]
}
