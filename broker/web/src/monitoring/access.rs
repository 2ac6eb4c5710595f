//! Authorizes requests to the HTTP API.
//!
//! Viewers (`http.viewers`) may read everything and change nothing. For all others the ACLs apply,
//! and a request needs the permissions that a Kafka client would need to get the same data. A route
//! that is not listed here gets the strictest check. [`check_may_change`] runs before the ACLs, on
//! every HTTP route that changes something.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use streamgauge_catalog::catalogue;
use streamgauge_node::services::Broker;
use streamgauge_replica::topics::ALERT_STATE_TOPIC;
use streamgauge_security::Operation::{self, Alter, Create, Delete, Describe, Read};
use streamgauge_security::{Caller, Principal, Resource, Rights};

use super::workbench::Route;
use super::{Answer, ApiRequest, Problem, json};

/// The routes that only validate a draft, and so do not count as changes.
const PREVIEWS: [[&str; 3]; 2] = [
    ["api", "dashboards", "preview"],
    ["api", "silences", "preview"],
];

/// The permissions used to filter responses down to what the caller may see.
pub(super) fn rights_to_see(broker: &Broker, caller: &Arc<Caller>) -> Rights {
    broker
        .node
        .rights(&broker.node.policy(), &reader(broker, caller), "HTTP")
}

/// The caller whose permissions apply to reads. Viewers read with the broker's own.
pub(super) fn reader(broker: &Broker, caller: &Arc<Caller>) -> Arc<Caller> {
    match is_viewer(broker, caller) {
        true => Caller::broker(),
        false => Arc::clone(caller),
    }
}

pub(crate) fn is_viewer(broker: &Broker, caller: &Caller) -> bool {
    broker
        .node
        .config
        .security
        .http_viewers
        .contains(&caller.principal)
}

/// Rejects callers that may make no changes over HTTP, regardless of the ACLs.
pub(crate) fn check_may_change(broker: &Broker, caller: &Caller) -> Result<(), Problem> {
    let principal = &caller.principal;
    if is_viewer(broker, caller) {
        let reason = format!("{principal} is a viewer, and may change nothing");
        return Err(forbidden(reason));
    }
    // Reject anonymous changes if all Kafka listeners need a login, which HTTP must not bypass.
    let mut listeners = broker.node.config.security.listeners.iter();
    if *principal == Principal::anonymous() && !listeners.any(|open| open.admits_strangers()) {
        let reason = "writing records, like any change, needs a login, as on the Kafka \
                      listeners; without an authorizer, that also needs http.login.required=true";
        return Err(forbidden(reason.to_owned()));
    }
    Ok(())
}

/// True if the caller may make any change, without restriction by ACLs.
pub(crate) fn may_change_all(broker: &Broker, caller: &Arc<Caller>) -> bool {
    check_may_change(broker, caller).is_ok() && rights_to_see(broker, caller).are_unlimited()
}

/// `GET /api/permissions?topic=&group=`: the changes that the caller may make, so that the web UI
/// offers no others. Each change is authorized again by its own route.
pub(super) fn permissions(
    broker: &Broker,
    caller: &Arc<Caller>,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let (rights, policy) = (rights_to_see(broker, caller), broker.node.policy());
    let may_change = check_may_change(broker, caller).is_ok();
    let may = |operation, resource| may_change && rights.allow(operation, resource);
    let [topic, group] = ["topic", "group"].map(|it| request.parameter(it).unwrap_or_default());
    let (topic, group) = (Resource::Topic(topic), Resource::Group(group));
    // The new topic's name is not known yet, so try each ACL's name. A prefix matches itself.
    let mut names = policy.acls.iter().map(|acl| Resource::Topic(&acl.name));
    let may_create =
        may(Create, Resource::Cluster) || may(Create, topic) || names.any(|name| may(Create, name));
    json(&serde_json::json!({
        "alter_cluster": may(Alter, Resource::Cluster),
        "create_topics": may_create,
        "write_topic": may(Operation::Write, topic),
        "alter_topic": may(Operation::AlterConfigs, topic),
        "delete_topic": may(Delete, topic) || may(Delete, Resource::Cluster),
        "reset_group": may(Read, group),
        "delete_group": may(Delete, group),
    }))
}

fn forbidden(reason: String) -> Problem {
    Problem {
        status: StatusCode::FORBIDDEN,
        reason,
    }
}

/// Whether the request changes something. A POST to Prometheus' query API does not.
pub(super) fn is_change(request: &ApiRequest) -> bool {
    match Route::of(request) {
        Some(route) => route.is_change(),
        None if request.posts_alerts() => true,
        None if request.method == Method::POST && PREVIEWS.iter().any(|it| request.path == it) => {
            false
        }
        None => {
            request.method != Method::GET && request.path.get(1).is_none_or(|part| part != "v1")
        }
    }
}

/// Whether the request is a dry run. Fails if it asks for one on a route that would ignore it.
pub(super) fn is_dry_run(request: &ApiRequest) -> Result<bool, Problem> {
    match request.parameter("dry_run").filter(|_| is_change(request)) {
        None | Some("false") => Ok(false),
        Some("true") if request.path == ["api", "dashboards"] || request.is_upload() => Ok(true),
        Some(_) => Err(Problem::bad_request(
            "nothing was changed: only imports and POST /api/dashboards take the parameter \
             dry_run=true; other routes, such as POST /api/mirrors/promote, take it in the body",
        )),
    }
}

pub fn authorize(
    broker: &Broker,
    caller: &Arc<Caller>,
    request: &ApiRequest,
) -> Result<(), Problem> {
    if is_change(request) {
        check_may_change(broker, caller)?;
    }
    let rights = rights_to_see(broker, caller);
    // Workbench routes are authorized by the Kafka APIs that they call. `Tail` and `Records` are
    // also checked here, because they first inspect the topic's partitions.
    let is_checked =
        Route::of(request).is_some_and(|it| !matches!(it, Route::Tail | Route::Records));
    if rights.are_unlimited() || is_checked {
        return Ok(());
    }
    let need = |operation: Operation, resource: Resource<'_>| {
        rights
            .check(operation, resource)
            .map_err(|_| forbidden(rights.lack(operation, resource)))
    };
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    match path.as_slice() {
        // Accepting a gap needs the same permission as pausing or resetting the job.
        ["api", "jobs", topic, "accept-gap"] => {
            need(Operation::AlterConfigs, Resource::Topic(topic))
        }
        // Posting alerts needs Write on this topic, not Alter on the cluster, which would also
        // allow changing ACLs. Clients cannot produce to the topic directly.
        _ if request.posts_alerts() => need(Operation::Write, Resource::Topic(ALERT_STATE_TOPIC)),
        _ if is_change(request) => need(Alter, Resource::Cluster),
        // No permission is needed. `/readyz` already shows anybody whether there is a majority.
        ["api", "permissions" | "quorum"] => Ok(()),
        // No permission is needed, because these lists omit what the caller may not see.
        ["api", "topics" | "derived" | "jobs"] => Ok(()),
        ["api", "topics", topic] => need(Describe, Resource::Topic(topic)),
        [
            "api",
            "topics",
            topic,
            "tail" | "records" | "record" | "bounds" | "lookup" | "schema" | "results" | "extent"
            | "incomplete" | "chart" | "panel",
            ..,
        ] => need(Read, Resource::Topic(topic)),
        // These routes show source records, so they need Read on the sources of all versions.
        ["api", "topics", topic, "window", ..] | ["api", "jobs", topic, ..] => {
            need(Describe, Resource::Topic(topic))?;
            let versions = broker
                .node
                .controller
                .read(|image| image.versions_of(image.topic(topic)?.topic_id).cloned());
            let earlier = versions
                .iter()
                .flat_map(|versions| versions.all().iter().rev().skip(1));
            for declared in
                earlier.filter_map(|version| catalogue::declaration(&version.declaration))
            {
                declared
                    .sources()
                    .try_for_each(|source| need(Read, Resource::Topic(&source.topic)))?;
            }
            match broker.declaration(topic) {
                Some(declared) => declared
                    .sources()
                    .try_for_each(|source| need(Read, Resource::Topic(&source.topic))),
                None => need(Read, Resource::Topic(topic)),
            }
        }
        ["metrics"]
        | [
            "api",
            "summary" | "brokers" | "partitions" | "groups" | "dashboards" | "links",
            ..,
        ] => need(Describe, Resource::Cluster),
        // Alerts and queries may use any derived topic, so they need Read on all of them.
        _ => {
            need(Describe, Resource::Cluster)?;
            let (derived, receivers) = (broker.derived_topics(), broker.notifier.receivers());
            let topics = derived
                .results
                .iter()
                .chain(&derived.alerts)
                .map(|topic| &**topic);
            let mut topics = topics.chain(receivers.topics.iter().map(String::as_str));
            topics.try_for_each(|topic| need(Read, Resource::Topic(topic)))
        }
    }
}
