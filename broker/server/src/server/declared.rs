//! Applies the declarations of `streamgauge.declarations.dir` once the broker has started, as
//! `apply -f` would.
//!
//! Several brokers may be given the same directory. A later one finds nothing left to change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_catalog::catalogue;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::{NewTopic, Refusal};
use streamgauge_config::AGGREGATION_RESET;
use streamgauge_config::topic::job_in;
use streamgauge_jobs::declaration_files::{Depth, skipped_files};
use streamgauge_jobs::declared::{HAS_JOB, Resources, configs_of, differing};
use streamgauge_logical_plan::declaration::{Dashboard, Declaration};
use streamgauge_node::services::Broker;
use streamgauge_operations::jobs;
use streamgauge_process::logging;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::frame::{self, FRAME_SIZE_BYTES};
use streamgauge_protocol::messages::describe_configs_request::DescribeConfigsResource;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use streamgauge_security::Caller;
use streamgauge_web::monitoring::check_dashboard;

use crate::api::describe_configs::{self, RESOURCE_TOPIC};
use crate::api::{self, Peer};

/// Retry interval for declarations that the cluster cannot apply yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The `IncrementalAlterConfigs` version to send, and the code of its SET operation.
const ALTER_VERSION: i16 = 1;
const SET: i8 = 0;

/// A declaration that has not been applied yet.
struct Waiting {
    file: String,
    wanted: NewTopic,
    /// The last logged reason for the delay.
    reason: String,
}

/// Applies every declaration of the directory, if one is configured. Returns when all are applied
/// or refused for good.
pub async fn apply_directory(broker: Arc<Broker>) {
    let Some(directory) = broker.node.config.declarations_dir.clone() else {
        return;
    };
    let reading = tokio::task::spawn_blocking(move || {
        let paths = [directory];
        for file in skipped_files(&paths, Depth::Top).unwrap_or_default() {
            logging::warn!(file = %file.display(), "not applied: only the YAML files in the directory itself are read");
        }
        Resources::read(&paths, Depth::Top)
    });
    let Ok(Resources {
        declared, topics, ..
    }) = reading.await
    else {
        return;
    };
    for error in &declared.validation_errors {
        logging::error!(mistake = error, "a declaration is not applied");
    }
    let jobs = Vec::from_iter(declared.declarations.iter().map(|(_, job)| job));
    for (file, dashboard) in &declared.dashboards {
        apply_dashboard(&broker, file, dashboard, &jobs).await;
    }
    let topics = topics.into_iter().map(|(file, it)| {
        let configs = BTreeMap::from_iter(it.configs);
        (
            file,
            configs,
            it.topic,
            it.partitions,
            it.replication_factor,
        )
    });
    let jobs = declared.declarations.into_iter();
    let jobs = jobs.map(|(file, it)| (file, configs_of(&it), it.topic, it.partitions, None));
    let mut waiting = Vec::new();
    for (file, configs, name, partitions, replication_factor) in topics.chain(jobs) {
        let wanted = NewTopic {
            name,
            partitions: partitions.unwrap_or(-1),
            replication_factor: replication_factor.unwrap_or(-1),
            assignments: Vec::new(),
            configs,
            internal: false,
        };
        let reason = String::new();
        waiting.push(Waiting {
            file,
            wanted,
            reason,
        });
    }
    loop {
        let mut again = Vec::new();
        for mut next in waiting {
            let Err(refusal) = apply(&broker, &next.file, &next.wanted).await else {
                continue;
            };
            let (file, topic) = (&next.file, &next.wanted.name);
            if !may_pass(refusal.code) {
                logging::error!(
                    file,
                    topic,
                    reason = refusal.message,
                    "a declaration is refused"
                );
                continue;
            }
            // Do not log `TopicAlreadyExists`: another broker may just have created the topic.
            let is_news = refusal.code != ErrorCode::TopicAlreadyExists;
            if is_news && next.reason != refusal.message {
                logging::warn!(
                    file,
                    topic,
                    reason = refusal.message,
                    "a declaration has to wait"
                );
                next.reason = refusal.message;
            }
            again.push(next);
        }
        if again.is_empty() {
            return;
        }
        waiting = again;
        tokio::select! {
            biased;
            () = broker.node.stopping() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// Creates or changes a dashboard. Tries again while the cluster is not ready.
async fn apply_dashboard(
    broker: &Arc<Broker>,
    file: &str,
    dashboard: &Dashboard,
    jobs: &[&Declaration],
) {
    let Dashboard { name, text, .. } = dashboard;
    loop {
        let refusal = match broker.node.catch_up().await {
            Err(refusal) => refusal,
            Ok(()) => {
                let image = &broker.node.controller;
                if image.read(|image| image.dashboard(name).is_some_and(|known| **known == **text))
                {
                    return;
                }
                match check_dashboard(broker, dashboard, file, jobs) {
                    Ok(warnings) => {
                        for warning in warnings {
                            logging::warn!(file, dashboard = name, warning, "check a dashboard");
                        }
                    }
                    Err(errors) => {
                        for reason in errors.iter().map(ToString::to_string) {
                            logging::error!(dashboard = name, reason, "a dashboard is refused");
                        }
                        return;
                    }
                }
                let command = Command::SetDashboard {
                    name: name.clone(),
                    declaration: Some(text.clone()),
                };
                match broker.node.command(command).await {
                    Ok(_) => {
                        logging::info!(file, dashboard = name, "applied a dashboard");
                        return;
                    }
                    Err(refusal) => refusal,
                }
            }
        };
        if !may_pass(refusal.code) {
            let reason = refusal.message;
            logging::error!(file, dashboard = name, reason, "a dashboard is refused");
            return;
        }
        tokio::select! {
            biased;
            () = broker.node.stopping() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// Whether the error is transient, so that a retry of the same declaration can succeed.
fn may_pass(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotController
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::RequestTimedOut
            | ErrorCode::KafkaStorageError
            | ErrorCode::TopicAlreadyExists
            // Not enough brokers have joined yet.
            | ErrorCode::InvalidReplicationFactor
    )
}

/// Creates or changes one topic.
async fn apply(broker: &Arc<Broker>, file: &str, wanted: &NewTopic) -> Result<(), Refusal> {
    let topic = &wanted.name;
    broker.node.catch_up().await?;
    let Some(in_force) = configs_in_force(&broker.node, topic) else {
        broker
            .node
            .command(Command::CreateTopic(wanted.clone()))
            .await?;
        logging::info!(file, topic, "created the topic of a declaration");
        return Ok(());
    };
    if job_in(&wanted.configs).is_none() {
        if job_in(&in_force).is_some() {
            return Err(Refusal::new(ErrorCode::InvalidConfig, HAS_JOB));
        }
        let partitions = broker
            .node
            .controller
            .read(|it| Some(it.topic(topic)?.partitions.len()));
        if usize::try_from(wanted.partitions).is_ok_and(|it| Some(it) != partitions) {
            logging::warn!(
                file,
                topic,
                "the topic keeps its partitions; apply can add some"
            );
        }
    }
    let mut changes = differing(wanted.configs.clone(), &in_force);
    if let Some(text) = job_in(&changes) {
        let reset = reset_of(broker, text).await?;
        changes.extend(reset);
    }
    if !changes.is_empty() {
        alter(broker, topic, changes).await?;
        logging::info!(file, topic, "changed the topic of a declaration");
    }
    Ok(())
}

/// Returns the `AGGREGATION_RESET` config that `apply` would set to recompute a changed job, if
/// any.
async fn reset_of(broker: &Arc<Broker>, text: &str) -> Result<Option<(String, String)>, Refusal> {
    // Leave an invalid declaration for the controller to reject.
    let Some(job) = catalogue::declaration(text) else {
        return Ok(None);
    };
    let planning = async {
        let transport = (broker.transport)(broker, Caller::broker());
        let mut client = Client::connect_through(transport, ClientOptions::new("")).await?;
        jobs::plan(&mut client, &job, None, false).await
    };
    let mut planned = planning.await.map_err(|error| {
        let code = match error.is_retriable() {
            true => ErrorCode::LeaderNotAvailable,
            false => ErrorCode::InvalidConfig,
        };
        Refusal::new(code, error.to_string())
    })?;
    Ok(planned.change.configs.remove_entry(AGGREGATION_RESET))
}

/// The value of each of a topic's settings; `None` if there is no such topic.
fn configs_in_force(node: &Node, topic: &str) -> Option<BTreeMap<String, String>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(RESOURCE_TOPIC)
        .with_resource_name(StrBytes::from_string(topic.to_owned()));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let described = node.controller.read(|image| {
        image.topic(topic)?;
        Some(describe_configs::describe(&request, image, &node.config))
    })?;
    let configs = described
        .results
        .into_iter()
        .flat_map(|found| found.configs);
    let configs =
        configs.filter_map(|config| Some((config.name.to_string(), config.value?.to_string())));
    Some(configs.collect())
}

/// Sets topic configs with a local `IncrementalAlterConfigs` request, which reaches the controller
/// on whichever broker it runs.
async fn alter(
    broker: &Arc<Broker>,
    topic: &str,
    changes: BTreeMap<String, String>,
) -> Result<(), Refusal> {
    let configs = changes.into_iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(StrBytes::from_string(name))
            .with_config_operation(SET)
            .with_value(Some(StrBytes::from_string(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TOPIC)
        .with_resource_name(StrBytes::from_string(topic.to_owned()))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let failed = |error: &dyn std::fmt::Display| {
        Refusal::new(ErrorCode::UnknownServerError, error.to_string())
    };
    let mut asked = frame::encode_request(0, "streamgauge", ALTER_VERSION, &request)
        .map_err(|error| failed(&error))?;
    let peer = Peer::without_connection(Caller::broker());
    // An internal request holds no memory from a budget, so pass an empty guard.
    let memory = Arc::new(());
    let handling = api::handle(broker, &peer, asked.split_off(FRAME_SIZE_BYTES), memory);
    let answer = handling.map_err(|error| failed(&error))?.answer.await;
    let mut answer = answer.map_err(|error| failed(&error))?.pieces.concat();
    let answer = answer.split_off(FRAME_SIZE_BYTES.min(answer.len()));
    let (_, response): (_, IncrementalAlterConfigsResponse) =
        frame::decode_response(answer.into(), ALTER_VERSION).map_err(|error| failed(&error))?;
    for result in response.responses {
        if result.error_code != 0 {
            let code = ErrorCode::try_from_code(result.error_code);
            let message = result.error_message.map(|message| message.to_string());
            return Err(Refusal::new(
                code.unwrap_or(ErrorCode::UnknownServerError),
                message.unwrap_or_default(),
            ));
        }
    }
    Ok(())
}
