//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs: run the pure parts of
//! [`super::describe_configs`] and [`super::alter_configs`] on the metadata image.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_catalog::check::SourceTopic;
use streamgauge_catalog::version::Reset;
use streamgauge_cluster::cluster::create_topics::{check_job_cycles, declaration_of};
use streamgauge_cluster::cluster::job_start::{
    latest_sources, upstream, upstream_of_rules, with_latest,
};
use streamgauge_cluster::cluster::job_versions::{added_partitions, job_as_bound, with_versions};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::topic_changes::check_config_change;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_cluster::controller::image::Image;
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET, BrokerConfig, advice};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_security::{Operation, Resource};

use super::alter_configs::{self, AlterDecision, ConfigChange, ConfigResource, Mode};
use super::describe_configs::{self, RESOURCE_BROKER_LOGGER, RESOURCE_GROUP, RESOURCE_TOPIC};
use super::kafka::describe_configs_response::DescribeConfigsResult;
use super::kafka::incremental_alter_configs_request::AlterConfigsResource;
use super::kafka::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    incremental_alter_configs_response,
};
use super::{Context, adoption, broker_loggers};

/// Builds the error result for a rejected resource. It is a macro because the APIs have the same
/// fields in different types.
macro_rules! refused {
    ($result:ty, $resource:expr, $refusal:expr) => {
        <$result>::default()
            .with_error_code($refusal.code.code())
            .with_error_message(Some(StrBytes::from_string($refusal.message.clone())))
            .with_resource_type($resource.resource_type)
            .with_resource_name($resource.resource_name.clone())
    };
}

/// Describes the resources one at a time, yielding to other requests in between. So the metadata
/// may change between two resources.
pub async fn describe(
    context: Context,
    mut request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let node = &context.broker.node;
    let mut results = Vec::new();
    for resource in describe_configs::distinct(std::mem::take(&mut request.resources)) {
        let named = resource_of(resource.resource_type, &resource.resource_name);
        if let Err(refusal) = context.demand(Operation::DescribeConfigs, named) {
            results.push(refused!(DescribeConfigsResult, resource, refusal));
            continue;
        }
        request.resources = vec![resource];
        let described = node
            .controller
            .read(|image| describe_configs::describe(&request, image, &node.config));
        results.extend(described.results);
        tokio::task::consume_budget().await;
    }
    DescribeConfigsResponse::default().with_results(results)
}

pub async fn incremental_alter(
    context: Context,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    alter_resources(context, request, Mode::Incremental).await
}

pub async fn alter(context: Context, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let request = alter_configs::as_incremental(request);
    alter_configs::as_legacy(alter_resources(context, request, Mode::Replace).await)
}

async fn alter_resources(
    context: Context,
    mut request: IncrementalAlterConfigsRequest,
    mode: Mode,
) -> IncrementalAlterConfigsResponse {
    use incremental_alter_configs_response::AlterConfigsResourceResponse as Altered;
    let mut responses = Vec::new();
    request.resources.retain(|resource| {
        let set = resource
            .configs
            .iter()
            .map(|config| (&config.name, &config.value));
        let checked = may_alter(
            &context,
            resource.resource_type,
            &resource.resource_name,
            set,
        );
        checked
            .map_err(|refusal| responses.push(refused!(Altered, resource, refusal)))
            .is_ok()
    });
    let is_logger = |resource: &mut AlterConfigsResource| {
        resource.resource_type == RESOURCE_BROKER_LOGGER && mode == Mode::Incremental
    };
    for resource in request.resources.extract_if(.., is_logger) {
        let node_id = context.broker.node.id();
        let altered = broker_loggers::alter(&resource, node_id, request.validate_only);
        responses.push(match altered {
            Ok(()) => Altered::default()
                .with_error_message(None)
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name),
            Err(refusal) => refused!(Altered, resource, refusal),
        });
    }
    for resource in std::mem::take(&mut request.resources) {
        match adoption::check(&context.broker.node, &resource).await {
            Ok(()) => request.resources.push(resource),
            Err(refusal) => responses.push(refused!(Altered, resource, refusal)),
        }
    }
    if request.resources.is_empty() {
        return IncrementalAlterConfigsResponse::default().with_responses(responses);
    }
    let altered = request.resources.iter().filter(|_| !request.validate_only);
    let sources = altered.flat_map(|resource| {
        let configs = resource.configs.iter();
        let set = configs.map(|config| (&config.name, &config.value));
        altered_sources(&context, &resource.resource_name, set)
    });
    let sources = sources.collect();
    let asked = request.clone();
    match write(&context, sources, move |image, config, check| {
        alter_configs::decide_request(&asked, mode, image, config, check)
    })
    .await
    {
        Ok(response) => responses.extend(response.responses),
        Err(refusal) => responses.extend(
            request
                .resources
                .iter()
                .map(|resource| refused!(Altered, resource, refusal)),
        ),
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

fn resource_of(resource_type: i8, name: &str) -> Resource<'_> {
    match resource_type {
        RESOURCE_TOPIC => Resource::Topic(name),
        RESOURCE_GROUP => Resource::Group(name),
        _ => Resource::Cluster,
    }
}

fn may_alter<'a>(
    context: &Context,
    resource_type: i8,
    resource: &str,
    mut configs: impl Iterator<Item = (&'a StrBytes, &'a Option<StrBytes>)>,
) -> Result<(), Refusal> {
    context.demand(
        Operation::AlterConfigs,
        resource_of(resource_type, resource),
    )?;
    configs.try_for_each(|(name, value)| {
        context.check_config(resource, name, value.as_deref())?;
        let declaration = value.as_deref().filter(|_| &**name == AGGREGATION);
        let controller = &context.broker.node.controller;
        let reset = value.as_deref().filter(|_| &**name == AGGREGATION_RESET);
        let reset = reset.and_then(|text| text.parse::<Reset>().ok());
        // Also authorize the downstream jobs: the reset is forced on them too, and they may lose
        // results.
        if reset.is_some_and(|it| it.is_forced && it.replaces_rows) {
            for topic in controller.read(|image| downstream(image, resource)) {
                context.demand(Operation::AlterConfigs, Resource::Topic(&topic))?;
            }
        }
        match declaration.and_then(|text| {
            added_partitions(
                &*controller.read(|image| image.topic(resource).cloned())?,
                text,
            )
        }) {
            // Adding partitions needs the same permission and quota as CreatePartitions.
            Some(added) => {
                context.demand(Operation::Alter, Resource::Topic(resource))?;
                context.account.mutate(added, false)
            }
            None => Ok(()),
        }
    })
}

/// The topics of the jobs that read `topic`, directly or through other jobs, except alert rules.
fn downstream(image: &Image, topic: &str) -> BTreeSet<String> {
    let (mut found, mut open) = (BTreeSet::new(), vec![topic]);
    while let Some(source) = open.pop() {
        for (_, job) in image.jobs().filter(|(_, job)| job.rules.is_empty()) {
            if job.sources().any(|it| it.topic == source) && found.insert(job.topic.clone()) {
                open.push(&job.topic);
            }
        }
    }
    found
}

/// The source topics whose end offsets a job may need once `configs` are set on its topic.
fn altered_sources<'a>(
    context: &Context,
    topic: &str,
    configs: impl Iterator<Item = (&'a StrBytes, &'a Option<StrBytes>)>,
) -> Vec<String> {
    let (mut declaration, mut reset) = (None, None);
    for (name, value) in configs {
        match name.as_str() {
            AGGREGATION => declaration = value.as_deref(),
            AGGREGATION_RESET => reset = value.as_deref(),
            _ => {}
        }
    }
    let controller = &context.broker.node.controller;
    let present = reset.and_then(|_| {
        controller.read(|image| image.topic(topic)?.configs.get(AGGREGATION).cloned())
    });
    let mut sources =
        sources_from_latest(context, topic, declaration.or(present.as_deref()), reset);
    sources.extend(sources_of_rules(
        context,
        declaration.map(|it| (topic, it)).into_iter(),
    ));
    // A reset also needs the end offsets of all upstream topics, so that downstream alert rules can
    // distinguish recomputed records from new ones.
    if let Some(text) = declaration
        .or(present.as_deref())
        .filter(|_| reset.is_some())
    {
        let find = |name: &str| controller.read(|image| declaration_of(image, name));
        sources.extend(upstream(&StoredJob::new(text), &find));
    }
    sources
}

/// All topics upstream of the alert rules in `declarations`, which are `(topic, text)` pairs.
pub(super) fn sources_of_rules<'a>(
    context: &Context,
    declarations: impl Iterator<Item = (&'a str, &'a str)>,
) -> Vec<String> {
    let jobs = BTreeMap::from_iter(declarations.map(|(topic, text)| (topic, StoredJob::new(text))));
    let controller = &context.broker.node.controller;
    let find = |name: &str| match jobs.get(name) {
        Some(job) => SourceTopic::Derived(job.clone()),
        None => controller.read(|image| declaration_of(image, name)),
    };
    Vec::from_iter(jobs.values().flat_map(|job| upstream_of_rules(job, &find)))
}

/// The source topics that a job starts to read at `latest`, given its declaration and reset
/// configs.
pub(super) fn sources_from_latest(
    context: &Context,
    topic: &str,
    declaration: Option<&str>,
    reset: Option<&str>,
) -> Vec<String> {
    let reset = reset.and_then(|text| Some(text.parse::<Reset>().ok()?.from));
    let controller = &context.broker.node.controller;
    let bound = |text| controller.read(|image| job_as_bound(image, topic, text, reset.is_some()));
    declaration.map_or_else(Vec::new, |text| {
        latest_sources(&bound(text), reset.as_ref())
    })
}

/// Runs `decide` on the controller, and commits its changes. The end offsets of `sources` are
/// fetched first, for jobs that start at `latest`.
async fn write<R: Send + 'static>(
    context: &Context,
    sources: BTreeSet<String>,
    decide: impl FnOnce(&Image, &BrokerConfig, alter_configs::TopicCheck<'_>) -> AlterDecision<R>
    + Send
    + 'static,
) -> Result<R, Refusal> {
    let node = Arc::clone(&context.broker.node);
    let ends = context.source_ends(sources).await;
    let decided = context.write(move |image| {
        let (config, placement) = (&node.config, node.placement(image));
        let changed = RefCell::new(BTreeMap::new());
        let decided_jobs = RefCell::new(BTreeSet::new());
        let decided = decide(image, config, &|topic, old, new| {
            check_config_change(image, config, topic, old, new)?;
            if let Some(text) = new
                .get(AGGREGATION)
                .filter(|text| old.get(AGGREGATION) != Some(text))
            {
                let job = StoredJob::new(text);
                check_job_cycles(image, &changed.borrow(), &job)?;
                changed.borrow_mut().insert(topic.to_owned(), job);
            }
            let record = image
                .topic(topic)
                .map(|topic| MetadataRecord::TopicConfigs {
                    topic_id: topic.topic_id,
                    configs: topic.configs.replaced_by(new.clone()),
                });
            let all = record.map(|record| with_versions(image, &placement, record, &mut 0));
            // Reject two changes that affect the same job. A reset also changes downstream jobs,
            // and each change is computed from the same image, without the others.
            let jobs = all.transpose()?.into_iter().flatten();
            let jobs = BTreeSet::from_iter(jobs.filter_map(|record| match record {
                MetadataRecord::JobVersions { topic_id, .. }
                | MetadataRecord::TopicConfigs { topic_id, .. } => Some(topic_id),
                _ => None,
            }));
            if !decided_jobs.borrow().is_disjoint(&jobs) {
                let reason = "this request changes a job and resets its source; help: give this \
                              topic a request of its own";
                return Err(reason.to_owned().into());
            }
            decided_jobs.borrow_mut().extend(jobs);
            Ok(())
        });
        let mut next_producer_id = image.next_producer_id();
        // `with_versions` cannot fail here, because the check above has run it for each change.
        let all = records(image, &decided.changes)
            .into_iter()
            .flat_map(|record| {
                let next_id = &mut next_producer_id;
                let all = with_versions(image, &placement, record, next_id).unwrap_or_default();
                let find = |name: &str| declaration_of(image, name);
                with_latest((image, &find), (Some(&ends), clock::now_ms()), all, next_id)
            });
        (all.collect(), decided)
    });
    let decided = decided
        .await
        .inspect_err(|refusal| logging::warn!(%refusal, "configs were not altered"))?;
    advise(&context.broker.node, &decided.changes);
    Ok(decided.response)
}

/// Logs a warning for changed settings that do not have the effect that they suggest.
fn advise(node: &Node, changes: &[ConfigChange]) {
    for change in changes {
        let name = match &change.resource {
            ConfigResource::Topic(name) => name,
            ConfigResource::ClientMetrics(_) | ConfigResource::Group(_) => continue,
            ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
                for advice in advice::on_defaults(&change.overrides) {
                    logging::warn!("{advice}");
                }
                continue;
            }
        };
        let topic = node.controller.read(|image| image.topic(name).cloned());
        if let Some(topic) = topic {
            node.advise_on(&topic);
        }
    }
}

fn records(image: &Image, changes: &[ConfigChange]) -> Vec<MetadataRecord> {
    changes
        .iter()
        .flat_map(|change| match &change.resource {
            ConfigResource::Topic(name) => image
                .topic(name)
                .map(|topic| {
                    vec![MetadataRecord::TopicConfigs {
                        topic_id: topic.topic_id,
                        configs: topic.configs.replaced_by(change.overrides.clone()),
                    }]
                })
                .unwrap_or_default(),
            ConfigResource::Broker(broker_id) => vec![MetadataRecord::BrokerConfigs {
                broker_id: Some(*broker_id),
                configs: change.overrides.clone(),
            }],
            ConfigResource::ClientMetrics(name) => vec![MetadataRecord::ClientMetricsConfigs {
                name: name.clone(),
                configs: change.overrides.clone(),
            }],
            ConfigResource::Group(group_id) => vec![MetadataRecord::GroupConfigs {
                group_id: group_id.clone(),
                configs: change.overrides.clone(),
            }],
            ConfigResource::BrokerDefault => vec![MetadataRecord::BrokerConfigs {
                broker_id: None,
                configs: change.overrides.clone(),
            }],
        })
        .collect()
}
