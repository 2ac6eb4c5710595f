//! An operator who changes, resets and pauses jobs. Each new declaration needs a new version but
//! means the same, so the results must be those of a job that nobody has touched.

use streamgauge_protocol::messages::IncrementalAlterConfigsRequest;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use crate::client::{Client, text};
use crate::network::broker_id;
use crate::windows;

const RESOURCE_TOPIC: i8 = 2;
const RESOURCE_BROKER: i8 = 4;
pub const PAUSED: &str = "aggregation.paused";

/// The operator of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Changes,
    /// Also resets [`windows::DERIVED`], which may then have equal results several times.
    Resets,
}

impl Kind {
    /// Two seeds in five have an operator.
    pub fn of(seed: u64) -> Option<Kind> {
        [Kind::Changes, Kind::Resets]
            .get(seed as usize % 5)
            .copied()
    }
}

pub async fn operate(mut client: Client, kind: Kind, jobs: Vec<(&'static str, String)>) {
    let mut round = 0;
    while !client.is_to_stop() {
        client.pause(4_000).await;
        round += 1;
        let (topic, declaration) = &jobs[client.random.below(jobs.len() as u64) as usize];
        let changed = match declaration.contains("where: ") {
            true => declaration.replace("where: ", &format!("where: k <> '{round}' and ")),
            false => format!("{declaration}where: k <> '{round}'\n"),
        };
        match client.random.below(4) {
            0 => {
                set(&mut client, topic, PAUSED, "true").await;
                client.pause(3_000).await;
                while !set(&mut client, topic, PAUSED, "false").await {
                    client.pause(300).await;
                }
            }
            1 if kind == Kind::Resets => {
                _ = set(
                    &mut client,
                    windows::DERIVED,
                    "aggregation.reset",
                    "earliest",
                )
                .await
            }
            // A change ends the open sessions.
            _ if declaration.contains("session") => {}
            _ => _ = set(&mut client, topic, "aggregation", &changed).await,
        }
    }
}

/// Returns true if the change was confirmed.
pub async fn set(client: &mut Client, topic: &str, name: &str, value: &str) -> bool {
    let broker = client.any_broker();
    alter(client, broker, (RESOURCE_TOPIC, topic), name, value).await
}

/// Like [`set`], for a setting of a broker.
pub async fn set_of_broker(client: &mut Client, node: usize, name: &str, value: &str) -> bool {
    let id = broker_id(node).to_string();
    alter(client, node, (RESOURCE_BROKER, &id), name, value).await
}

async fn alter(
    client: &mut Client,
    broker: usize,
    (kind, resource): (i8, &str),
    name: &str,
    value: &str,
) -> bool {
    let config = AlterableConfig::default()
        .with_name(text(name))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(resource))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.call(broker, 1, &request).await;
    answer.is_some_and(|answer| {
        answer
            .responses
            .iter()
            .all(|altered| altered.error_code == 0)
    })
}
