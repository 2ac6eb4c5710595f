//! The status of links, and the promotion of mirrors.

use std::cmp::Reverse;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_common::message::not_found_or;
use streamgauge_links::status::{LinkStatus, gather};
use streamgauge_links::{Promotion, PromotionRequest};
use streamgauge_node::services::Broker;

use super::listing::Wanted;
use super::{Answer, ApiRequest, Listed, Problem, Scope, ask_one, ask_others, json};

/// The timeout for forwarding to the controller. It exceeds the longest promotion attempt.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(25);
const NO_CONTROLLER: &str = "the controller does not respond";

#[derive(Debug, Serialize, Deserialize)]
pub struct LinkList {
    #[serde(flatten)]
    pub links: Listed<LinkStatus>,
    /// The validation errors of this broker's links file.
    pub problem: Option<String>,
}

async fn statuses(broker: &Broker) -> Vec<LinkStatus> {
    let mut all = gather(&broker.node, &broker.links).await;
    let known = broker.notifier.receivers();
    for link in &mut all {
        for name in broker.links.receivers(&link.name) {
            if !known.has(&name) {
                link.warnings.push(format!(
                    "notify: alert.receivers.file has no receiver '{name}'"
                ));
            }
        }
    }
    all
}

/// `GET /api/links`
pub(super) async fn list(broker: &Broker, request: &ApiRequest) -> Result<Answer, Problem> {
    let mut all = statuses(broker).await;
    all.sort_by_key(|link| Reverse(link.state));
    json(&LinkList {
        links: Wanted::of(request)?.take(all, |link| &link.name),
        problem: broker.links.problem(),
    })
}

/// `GET /api/links/NAME`
pub(super) async fn describe(broker: &Broker, name: &str) -> Result<Answer, Problem> {
    let mut all = statuses(broker).await.into_iter();
    let known = Vec::from_iter(all.as_slice().iter().map(|link| link.name.clone()));
    let missing = || {
        Problem::not_found(not_found_or(
            "link",
            name,
            &known,
            "run `streamgauge link list`",
        ))
    };
    let mut link = all.find(|link| link.name == name).ok_or_else(missing)?;
    link.warnings.extend(broker.links.problem());
    json(&link)
}

/// `POST /api/links/NAME/accept-gaps`
pub(super) async fn accept_gaps(
    broker: &Broker,
    request: &ApiRequest,
    name: &str,
) -> Result<Answer, Problem> {
    // Called only to return 404 for an unknown link.
    describe(broker, name).await?;
    let topic = request.parameter("topic");
    let accepted = broker.links.accept_gaps(&broker.node, name, topic).await;
    json(&serde_json::json!({ "accepted": accepted.map_err(Problem::unavailable)? }))
}

/// `POST /api/mirrors/TOPIC/promote`
pub(super) async fn promote(
    broker: &Broker,
    request: &ApiRequest,
    topic: &str,
) -> Result<Answer, Problem> {
    let force = request.parameter("force").unwrap_or("false").parse();
    let force = force.map_err(|_| Problem::bad_request("force must be true or false"))?;
    let node = &broker.node;
    if node.controller.is_active() {
        let promotion = streamgauge_links::promote(node, &broker.links, topic, force).await;
        let promotion = promotion.map_err(Problem::bad_request)?;
        if promotion.promoted {
            // Make the other brokers catch up on metadata, so that no leader rejects the first
            // producer.
            ask_others(broker, request).await;
        }
        return json(&promotion);
    }
    match ask_controller(broker, request).await {
        Some(answer) => Ok(answer),
        None => json(&Promotion {
            promoted: false,
            warning: None,
            waiting_for: Some(NO_CONTROLLER.to_owned()),
        }),
    }
}

/// `POST /api/mirrors/promote`
pub(super) async fn promote_all(broker: &Broker, request: &ApiRequest) -> Result<Answer, Problem> {
    let promotion: PromotionRequest = serde_json::from_slice(&request.body).map_err(|error| {
        Problem::bad_request(format!(
            "expected a body such as {{\"topics\": [\"orders.*\"]}}: {error}"
        ))
    })?;
    if !broker.node.controller.is_active() {
        let answer = ask_controller(broker, request).await;
        return answer.ok_or_else(|| Problem::unavailable(NO_CONTROLLER));
    }
    let report = streamgauge_links::promote_all(&broker.node, &broker.links, &promotion).await;
    let report = report.map_err(Problem::bad_request)?;
    if !promotion.dry_run && report.topics.iter().any(|it| it.promoted) {
        ask_others(broker, request).await;
    }
    json(&report)
}

/// Forwards a promotion request to the controller. If the request came from another broker, it only
/// catches up on metadata and returns `None`.
async fn ask_controller(broker: &Broker, request: &ApiRequest) -> Option<Answer> {
    if request.scope == Scope::Broker {
        drop(broker.node.catch_up().await);
        return None;
    }
    let controller = broker.node.controller.leader();
    let answer = ask_one(broker, controller, request, CONTROLLER_TIMEOUT).await;
    answer.ok()
}
