//! Producers without transactions, and operators that delete records and topics and move replicas.

use streamgauge_protocol::batch::{BATCH_HEADER_BYTES, BatchBuilder};
use streamgauge_tests::requests;

use super::model::Shared;
use crate::client::Client;
use crate::host::world_ms;
use crate::network::broker_id;
use crate::topics::{self, Fate};

/// A topic is deleted after so many batches, while its first objects are being uploaded.
const BRIEF_BATCHES: u32 = 12;

/// Creates a tiered topic whose records leave the disks as soon as possible.
pub async fn create(client: &mut Client, name: &str, partitions: i32, retention_ms: Option<i64>) {
    let retention_ms = retention_ms.unwrap_or(-1).to_string();
    let configs = [
        ("remote.storage.enable", "true"),
        ("retention.ms", retention_ms.as_str()),
        ("local.retention.ms", "500"),
        ("segment.ms", "400"),
        ("file.delete.delay.ms", "1000"),
    ];
    topics::ensure(client, name, partitions, &configs).await;
}

pub async fn delete(client: &mut Client, shared: &Shared, name: &str) {
    for partition in &mut shared.lock().partitions {
        partition.is_deleted |= partition.topic == name;
    }
    topics::delete(client, name, Fate::Unknown).await;
}

pub async fn produce(mut client: Client, shared: Shared, place: usize) {
    while !client.is_to_stop() {
        client.pause(300).await;
        append(&mut client, &shared, place).await;
    }
}

/// Returns the offset of the new batch, if it was acknowledged.
async fn append(client: &mut Client, shared: &Shared, place: usize) -> Option<i64> {
    let target = shared.target(place)?;
    let mut builder = BatchBuilder::new();
    for _ in 0..=client.random.below(3) {
        let value = client.random.number().to_be_bytes();
        builder = builder.record(world_ms(), None, Some(&value));
    }
    let batch = builder.build().expect("a batch of valid records");
    let request = requests::produce(&target.topic, target.index, batch.clone());
    let answer = client.call(target.leader.node, 11, &request).await?;
    let answer = answer.responses.first()?.partition_responses.first()?;
    let offset = (answer.error_code == 0).then_some(answer.base_offset)?;
    let model = shared.lock();
    let committed = model.partitions[place].history.within(offset..offset + 1);
    let records = committed.first().map(|it| &it.bytes[BATCH_HEADER_BYTES..]);
    if records != Some(&batch[BATCH_HEADER_BYTES..]) {
        let (topic, index) = (&target.topic, target.index);
        client.violation(format!(
            "{topic}-{index} has not committed what it acknowledged at {offset}"
        ));
    }
    Some(offset)
}

/// Creates one topic after another, writes to it, and deletes it.
pub async fn create_and_delete(mut client: Client, shared: Shared) {
    let mut number = 0;
    loop {
        number += 1;
        let name = format!("brief-{number}");
        let place = shared.add(&name, 0, None);
        create(&mut client, &name, 1, None).await;
        let mut written = 0;
        while written < BRIEF_BATCHES {
            if client.is_to_stop() {
                return;
            }
            client.pause(200).await;
            written += u32::from(append(&mut client, &shared, place).await.is_some());
        }
        delete(&mut client, &shared, &name).await;
    }
}

/// Moves a partition's start: into an object, a batch or a transaction, or past the store's end.
pub async fn delete_records(mut client: Client, shared: Shared, place: usize) {
    while !client.is_to_stop() {
        client.pause(5_000).await;
        let Some(target) = shared.target(place) else {
            continue;
        };
        let end = target.leader.high_watermark;
        let offset = match client.random.below(4) as i64 {
            0 => end,
            quarters => target.first_kept + (end - target.first_kept) * quarters / 4,
        };
        shared.lock().partitions[place].history.release(offset);
        let request = topics::delete_records(&target.topic, target.index, offset);
        client.call(target.leader.node, 1, &request).await;
    }
}

/// Gives the partitions at these places replicas on all brokers but a random one.
pub async fn move_replicas(mut client: Client, shared: Shared, places: Vec<usize>, nodes: usize) {
    while !client.is_to_stop() {
        client.pause(4_000).await;
        let Some(target) = shared.target(*client.random.one_of(&places)) else {
            continue;
        };
        let spared = client.any_broker();
        let replicas = Vec::from_iter((1..nodes).map(|step| broker_id((spared + step) % nodes)));
        let request = requests::reassign(&target.topic, target.index, Some(&replicas));
        let asked = client.any_broker();
        client.call(asked, 0, &request).await;
    }
}
