//! The status of links, and the promotion of mirrors.

use std::cmp::Reverse;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_links::Promotion;
use streamgauge_links::status::{LinkStatus, gather};
use streamgauge_node::services::Broker;

use super::listing::Wanted;
use super::{Answer, Listed, Problem, Question, Scope, ask_one, ask_others, json};

/// Longer than an attempt to promote may take.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(25);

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
            if !known.by_name.contains_key(&name) {
                link.warnings.push(format!(
                    "notify: alert.receivers.file has no receiver '{name}'"
                ));
            }
        }
    }
    all
}

/// `GET /api/links`
pub(super) async fn list(broker: &Broker, question: &Question) -> Result<Answer, Problem> {
    let mut all = statuses(broker).await;
    all.sort_by_key(|link| Reverse(link.state));
    json(&LinkList {
        links: Wanted::of(question)?.take(all, |link| &link.name),
        problem: broker.links.problem(),
    })
}

/// `GET /api/links/NAME`
pub(super) async fn describe(broker: &Broker, name: &str) -> Result<Answer, Problem> {
    let mut all = statuses(broker).await.into_iter();
    let missing = || {
        Problem::not_found(format!(
            "there is no link '{name}'; see: streamgauge link list"
        ))
    };
    let mut link = all.find(|link| link.name == name).ok_or_else(missing)?;
    link.warnings.extend(broker.links.problem());
    json(&link)
}

/// `POST /api/mirrors/TOPIC/promote`
pub(super) async fn promote(
    broker: &Broker,
    question: &Question,
    topic: &str,
) -> Result<Answer, Problem> {
    let force = question.parameter("force").unwrap_or("false").parse();
    let force = force.map_err(|_| Problem::bad_request("force must be true or false"))?;
    let node = &broker.node;
    if node.controller.is_active() {
        let promotion = streamgauge_links::promote(node, &broker.links, topic, force).await;
        let promotion = promotion.map_err(Problem::bad_request)?;
        if promotion.promoted {
            // The others catch up below, so that no leader rejects the first producer.
            ask_others(broker, question).await;
        }
        return json(&promotion);
    }
    if question.scope == Scope::Broker {
        drop(node.catch_up().await);
    } else if let Ok(answer) = ask_one(
        broker,
        node.controller.leader(),
        question,
        CONTROLLER_TIMEOUT,
    )
    .await
    {
        return Ok(answer);
    }
    json(&Promotion {
        promoted: false,
        warning: None,
        waiting_for: Some("the controller does not answer".to_owned()),
    })
}
