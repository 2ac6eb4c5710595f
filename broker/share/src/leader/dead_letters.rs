//! Writes the dead letters of a share-partition (KIP-1191).
//!
//! A record is finished only after its dead letter is committed, so a new leader rewrites the
//! letter if necessary. Failed writes are retried indefinitely, and the record holds back the
//! in-flight window meanwhile. As in Kafka, a record is archived without its dead letter only if
//! the configuration makes the write impossible; that is logged as an error and counted. Both cases
//! raise the alert `DeadLettersFailing`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::NewTopic;
use streamgauge_config::share::DeadLetterPolicy;
use streamgauge_config::topic::takes_dead_letters;
use streamgauge_process::blocking;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::tiers::{self, Wanted};
use streamgauge_replica::topics::TopicHandle;
use streamgauge_storage::log::ReadError;

use super::Leader;
use super::dead_letter_batch::Draft;
use crate::chunk::CHUNK_BYTES;
use crate::partition::DeadLetter;
use crate::slot::Slot;

const ENABLE: &str = "errors.deadletterqueue.group.enable";
const LETTERS_PER_BATCH_MAX: usize = 500;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// A share-partition logs at most one problem in this time.
const LOG_INTERVAL_MS: i64 = 1_000;

/// Appends to a topic, on whichever broker leads the partition.
pub trait DeadLetterProducer: Send + Sync {
    /// Validates the batch, and returns when it is committed.
    fn produce<'a>(
        &'a self,
        topic: &'a TopicHandle,
        index: i32,
        batch: Bytes,
    ) -> BoxFuture<'a, Result<(), Unwritten>>;
}

/// Why dead letters were not written.
#[derive(Debug)]
pub enum Unwritten {
    /// A transient error. The letters may have been written nevertheless.
    Retriable(String),
    /// A permanent error, which only a configuration change can fix.
    Refused(String),
}

fn retriable(error: impl ToString) -> Unwritten {
    Unwritten::Retriable(error.to_string())
}

/// Writes dead letters as they become due, until the share-partition is unloaded.
pub async fn run(leader: &Leader, slot: &Slot) {
    let mut logged_ms = 0;
    let mut failing_since_ms = None;
    while let Some(mut letters) =
        slot.read(|state| Vec::from_iter(state.dead_letters().take(LETTERS_PER_BATCH_MAX)))
    {
        if letters.is_empty() {
            slot.archiving.notified().await;
            continue;
        }
        // Boxed, so that the many tasks without dead letters stay small.
        let written = Box::pin(write(leader, slot, &mut letters)).await;
        if let Err(unwritten) = &written
            && clock::steady_ms() - logged_ms >= LOG_INTERVAL_MS
        {
            logged_ms = clock::steady_ms();
            log(slot, &letters, unwritten);
        }
        match written {
            Ok(()) => {}
            Err(Unwritten::Refused(reason)) => {
                report(leader, slot, "are dropped", &reason);
                leader.meters.dead_letters_dropped.add(letters.len() as u64);
            }
            Err(Unwritten::Retriable(reason)) => {
                let since_ms = *failing_since_ms.get_or_insert_with(clock::steady_ms);
                let delay_ms = leader.node.config.self_monitoring().alert_delay_ms;
                if clock::steady_ms() - since_ms >= delay_ms {
                    report(
                        leader,
                        slot,
                        "keep failing, and hold the group back",
                        &reason,
                    );
                }
                leader.meters.dead_letter_errors.add(1);
                tokio::time::sleep(RETRY_BACKOFF).await;
                continue;
            }
        }
        failing_since_ms = None;
        slot.update(|state| state.archive(&letters));
    }
}

/// Records the failure, which raises the alert `DeadLettersFailing`.
fn report(leader: &Leader, slot: &Slot, outcome: &str, reason: &str) {
    let (group, topic) = (&*slot.key.group, &*slot.topic);
    let config = leader.config_of(&slot.key.group);
    let target = config.dead_letter_topic.as_deref().unwrap_or_default();
    let failure = format!("from {topic} to {target} {outcome}: {reason}");
    let failures = &leader.node.cluster.dead_letter_failures;
    failures.note(group, failure, clock::steady_ms());
}

fn log(slot: &Slot, letters: &[DeadLetter], unwritten: &Unwritten) {
    let (group, topic, partition) = (&*slot.key.group, &*slot.topic, slot.key.partition.index);
    let (first_offset, records) = (letters.first().map(|it| it.offset), letters.len());
    match unwritten {
        Unwritten::Retriable(reason) => logging::warn!(
            group, topic, partition, first_offset, records, %reason,
            "dead letters were not written; retrying"
        ),
        Unwritten::Refused(reason) => logging::error!(
            group, topic, partition, first_offset, records, %reason,
            "records are archived without their dead letters"
        ),
    }
}

/// Writes the first of `letters` as one batch. Truncates `letters` to those that the result applies
/// to: at least one, and at most one batch.
async fn write(
    leader: &Leader,
    slot: &Slot,
    letters: &mut Vec<DeadLetter>,
) -> Result<(), Unwritten> {
    let config = leader.config_of(&slot.key.group);
    // The group's dead-letter topic may have been unset in the meantime.
    let Some(name) = &config.dead_letter_topic else {
        return Ok(());
    };
    let topic = open_topic(leader, name).await?;
    let source = match config.copies_dead_letters {
        true => read_source(slot, letters).await?,
        false => Vec::new(),
    };
    let topic_config = topic.config();
    let draft = Draft {
        group: Arc::clone(&slot.key.group),
        topic: Arc::clone(&slot.topic),
        partition: slot.key.partition.index,
        letters: letters.clone(),
        bytes_max: usize::try_from(topic_config.max_message_bytes).unwrap_or(0),
        needs_keys: topic_config.cleanup_policy.compact,
        now_ms: clock::now_ms(),
    };
    let built = blocking::run(move || draft.build(source)).await;
    let built = built.map_err(retriable)?.map_err(retriable)?;
    letters.truncate(built.letters);
    let index = slot.key.partition.index % topic.partition_count().max(1);
    leader.producer.produce(&topic, index, built.batch).await?;
    leader.meters.dead_letters.add(built.letters as u64);
    if config.copies_dead_letters && built.copies < built.letters {
        logging::warn!(
            group = &*slot.key.group,
            topic = &*slot.topic,
            partition = slot.key.partition.index,
            records = built.letters - built.copies,
            "dead letters lack the copy of their record, which is gone, unreadable or too large"
        );
    }
    Ok(())
}

async fn open_topic(leader: &Leader, name: &str) -> Result<Arc<TopicHandle>, Unwritten> {
    let node = &leader.node;
    let look = || {
        node.controller.read(|image| {
            let policy = DeadLetterPolicy::of(image, node.id(), &node.config.settings);
            let is_enabled = image.topic(name).map(|it| takes_dead_letters(&it.configs));
            (policy, is_enabled)
        })
    };
    let (mut policy, mut is_enabled) = look();
    if is_enabled != Some(true) || !name.starts_with(&policy.topic_prefix) {
        // Catch up first, so that stale metadata does not cause dead letters to be dropped.
        node.catch_up().await.map_err(retriable)?;
        (policy, is_enabled) = look();
    }
    let refuse = |reason: &str| Err(Unwritten::Refused(format!("the topic {name} {reason}")));
    if !name.starts_with(&policy.topic_prefix) {
        return refuse("does not begin with errors.deadletterqueue.topic.name.prefix");
    }
    match is_enabled {
        Some(true) => {}
        Some(false) => return refuse(&format!("needs {ENABLE}=true")),
        None if policy.creates_topics => create_topic(leader, name).await?,
        None => return refuse(&format!("does not exist; create it with {ENABLE}=true")),
    }
    let topic = node.topics.by_name(name);
    let topic = topic.ok_or_else(|| retriable(format!("the topic {name} is not open yet")))?;
    topic.check_writable().map_err(Unwritten::Refused)?;
    match topic.is_internal() {
        true => refuse("is internal"),
        false => Ok(topic),
    }
}

async fn create_topic(leader: &Leader, name: &str) -> Result<(), Unwritten> {
    let new = NewTopic {
        name: name.to_owned(),
        partitions: -1,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: BTreeMap::from([(ENABLE.to_owned(), "true".to_owned())]),
        internal: false,
    };
    let Err(refusal) = leader.node.command(Command::CreateTopic(new)).await else {
        return Ok(());
    };
    let reason = format!("the topic {name} was not created: {refusal}");
    Err(match refusal.code {
        ErrorCode::InvalidTopicException => Unwritten::Refused(reason),
        // If the topic exists by then, the next attempt checks its settings.
        _ => Unwritten::Retriable(reason),
    })
}

/// Reads up to a chunk of batches from the first letter's offset on, and drops the letters beyond
/// it.
async fn read_source(slot: &Slot, letters: &mut Vec<DeadLetter>) -> Result<Vec<Bytes>, Unwritten> {
    let offset = letters.first().map_or(0, |letter| letter.offset);
    let wanted = Wanted {
        offset,
        bytes_max: CHUNK_BYTES,
        offset_limit: slot.partition.view().high_watermark(),
        at_least_one: true,
        lists_aborted: false,
    };
    let log = slot.partition.tiers();
    let (slices, end) = match log.read_checked(wanted, tiers::WAIT_MAX).await {
        Ok(found) => (found.read.slices, found.read.next_offset),
        Err(ReadError::OffsetOutOfRange {
            log_start_offset, ..
        }) => (Vec::new(), log_start_offset),
        Err(error) => return Err(retriable(error)),
    };
    letters.retain(|letter| letter.offset < end || letter.offset == offset);
    Ok(slices)
}
