//! The clients beside the members: they configure, produce, delete records and check the end.

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{
    DescribeShareGroupOffsetsRequest, IncrementalAlterConfigsRequest,
};
use streamgauge_tests::requests;
use tokio::task::JoinHandle;

use super::model::{DEAD_LETTER_TOPIC, GROUPS, Group, Shared};
use crate::client::{Client, text};
use crate::host::world_ms;
use crate::topics;
use crate::transfers::{self, GROUP_KEY, PARTITIONS, TOPIC};

const GROUP_RESOURCE: i8 = 32;
/// The other partition keeps all its records.
const TRIMMED: i32 = 1;
/// Once nothing fails and nobody writes, the groups finish all records within this time.
const PATIENCE_MS: i64 = 60_000;

pub async fn set_up(mut client: Client) {
    topics::ensure(&mut client, TOPIC, PARTITIONS, &[]).await;
    let configs = [("errors.deadletterqueue.group.enable", "true")];
    topics::ensure(&mut client, DEAD_LETTER_TOPIC, 1, &configs).await;
    let resources = GROUPS.iter().map(configs_of).collect();
    let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
    let answer = client.call(0, 1, &request).await;
    let answer = answer.expect("nothing fails yet");
    let is_done = answer.responses.iter().all(|it| it.error_code == 0);
    assert!(is_done, "{answer:?}");
}

fn configs_of(group: &Group) -> AlterConfigsResource {
    let mut configs = vec![("share.auto.offset.reset", "earliest")];
    if group.reads_committed {
        configs.push(("share.isolation.level", "read_committed"));
    }
    if group.has_dead_letters {
        configs.push(("errors.deadletterqueue.topic.name", DEAD_LETTER_TOPIC));
        configs.push(("errors.deadletterqueue.copy.record.enable", "true"));
    }
    let configs = configs.into_iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(group.name))
        .with_configs(configs.collect())
}

/// Writes batches outside transactions. The model takes from the log which were committed.
pub async fn produce(mut client: Client, index: i32) {
    while !client.is_to_stop() {
        client.pause(400).await;
        let mut builder = BatchBuilder::new();
        for _ in 0..=client.random.below(6) {
            let value = client.random.number().to_be_bytes();
            builder = builder.record(world_ms(), None, Some(&value));
        }
        let batch = builder.build().expect("a batch of valid records");
        if let Some(leader) = transfers::leader(&mut client, index).await {
            let request = requests::produce(TOPIC, index, batch);
            client.call(leader, 11, &request).await;
        }
    }
}

/// Moves the start of a partition close to its end, past records that are held or not delivered.
pub async fn delete_records(mut client: Client, shared: Shared) {
    while !client.is_to_stop() {
        client.pause(5_000).await;
        let Some(leader) = transfers::leader(&mut client, TRIMMED).await else {
            continue;
        };
        let end = shared.lock().histories[TRIMMED as usize].end();
        let offset = (end - client.random.below(8) as i64).max(0);
        shared.lock().histories[TRIMMED as usize].release(offset);
        let request = topics::delete_records(TOPIC, TRIMMED, offset);
        client.call(leader, 1, &request).await;
    }
}

/// Waits for the writers to end and the start offsets to reach the ends, and checks all records.
pub async fn audit(
    mut client: Client,
    shared: Shared,
    writers: Vec<JoinHandle<()>>,
    members: Vec<JoinHandle<()>>,
) {
    for writer in writers {
        writer.await.expect("a writer ends");
    }
    let deadline_ms = world_ms() + PATIENCE_MS;
    let reached = loop {
        client.pause(500).await;
        let mut starts = Vec::new();
        for group in &GROUPS {
            starts.push(start_offsets(&mut client, group.name).await);
        }
        let model = shared.lock();
        let ends = Some(Vec::from_iter(model.histories.iter().map(|it| it.end())));
        if starts.iter().all(|it| *it == ends) {
            break Ok(());
        }
        if world_ms() > deadline_ms {
            break Err(format!("the groups start at {starts:?}, not at {ends:?}"));
        }
    };
    shared.lock().is_over = true;
    // An acknowledgement moves the start offset before its member has the answer and reports it.
    for member in members {
        member.await.expect("a member ends");
    }
    if let Err(violation) = reached.and_then(|()| shared.lock().check_end()) {
        client.violation(violation);
    }
}

/// By partition.
async fn start_offsets(client: &mut Client, group: &str) -> Option<Vec<i64>> {
    let coordinator = transfers::find(client, GROUP_KEY, group).await?;
    let topic = DescribeShareGroupOffsetsRequestTopic::default()
        .with_topic_name(text(TOPIC))
        .with_partitions((0..PARTITIONS).collect());
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(text(group))
        .with_topics(Some(vec![topic]));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let answer = client.call(coordinator, 1, &request).await?;
    let partitions = &answer.groups.first()?.topics.first()?.partitions;
    let starts = (0..PARTITIONS).map(|index| {
        let partition = partitions.iter().find(|it| it.partition_index == index)?;
        (partition.error_code == 0).then_some(partition.start_offset)
    });
    starts.collect()
}
