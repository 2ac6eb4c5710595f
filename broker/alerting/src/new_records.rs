//! Tracks source records that arrive while rules are backfilling; see `backfill.rs`.
//!
//! An incident counts as historical only if it is known to precede both these records and the
//! results that a job had yet to write before its reset. While the records cannot be read, the
//! decision is deferred. After [`WAIT_MS_MAX`], all incidents are notified.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_jobs::schemas::SchemaRegistry;
use streamgauge_jobs::{BrokerCluster, NewRecords};
use streamgauge_process::{clock, logging};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::topics::{history_ends, unwritten_from_ms};

/// How long the sources of one alert topic are read before the other topics get their turn.
const TURN: Duration = Duration::from_secs(2);
/// How long to retry failed reads. This outlasts a leader election, but also delays the alert
/// topic's newer changes.
const WAIT_MS_MAX: i64 = 10_000;
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct NewRecordReaders {
    node: Arc<Node>,
    schemas: Arc<dyn SchemaRegistry>,
    /// The readers, keyed by alert topic id.
    readers: BTreeMap<Uuid, Reader>,
}

struct Reader {
    history_to_ms: i64,
    /// `None` until all source partitions could be opened.
    records: Option<NewRecords>,
    stall: Stall,
}

/// The outcome of reading for at most one `TURN`.
#[derive(Debug, Clone, Copy)]
enum Read {
    /// All new records have been read. Contains their minimum event time.
    Complete(Option<i64>),
    Partial,
    Failed,
}

/// When the current run of failed reads began.
#[derive(Debug, Default)]
struct Stall(Option<i64>);

impl NewRecordReaders {
    pub fn new(node: Arc<Node>, schemas: Arc<dyn SchemaRegistry>) -> NewRecordReaders {
        NewRecordReaders {
            node,
            schemas,
            readers: BTreeMap::new(),
        }
    }

    /// Returns a lower bound for the event times of records that arrived during a backfill, or
    /// `Pending` until it is known. Call this after reading the alert changes to classify, so that
    /// their source records are already stored. `ended` has each alert topic's last finished
    /// backfill.
    pub async fn least_ms(
        &mut self,
        (topic, topic_id): (&str, Uuid),
        to_ms: i64,
        ended: &BTreeMap<Uuid, i64>,
    ) -> Poll<Option<i64>> {
        let controller = &self.node.controller;
        self.readers.retain(|id, reader| {
            let is_gone = controller.read(|image| image.topic_by_id(*id).is_none());
            let is_replaced = *id == topic_id && reader.history_to_ms != to_ms;
            !is_gone && !is_replaced && ended.get(id) < Some(&reader.history_to_ms)
        });
        let ends = controller.read(|image| history_ends(image, topic));
        let Some(ends) = ends.filter(|_| ended.get(&topic_id) < Some(&to_ms)) else {
            return Poll::Ready(None);
        };
        let unwritten_ms = controller.read(|image| unwritten_from_ms(image, topic));
        let reader = self.readers.entry(topic_id).or_insert_with(|| Reader {
            history_to_ms: to_ms,
            records: None,
            stall: Stall::default(),
        });
        if reader.records.is_none() {
            let cluster = BrokerCluster::new(Arc::clone(&self.node));
            reader.records = NewRecords::open(&cluster, topic, &ends);
        }
        let read = match &mut reader.records {
            Some(records) => read_for_a_turn(records, &*self.schemas).await,
            None => Err("a source partition cannot be opened".to_owned()),
        };
        let outcome = *read.as_ref().unwrap_or(&Read::Failed);
        let least_ms = reader.stall.decide(outcome, clock::now_ms());
        match read {
            Ok(_) => {}
            Err(_) if least_ms.is_pending() => sleep(RETRY_DELAY).await,
            Err(reason) => logging::warn!(
                topic,
                reason,
                "new source records cannot be read, so incidents in history are notified too"
            ),
        }
        least_ms.map(|it| it.into_iter().chain(unwritten_ms).min())
    }
}

async fn read_for_a_turn(
    records: &mut NewRecords,
    schemas: &dyn SchemaRegistry,
) -> Result<Read, String> {
    let position = records.position();
    match timeout(TURN, records.read(schemas)).await {
        Ok(read) => read.map(|()| Read::Complete(records.least_ms())),
        Err(_) if records.position() != position => Ok(Read::Partial),
        Err(elapsed) => Err(elapsed.to_string()),
    }
}

impl Stall {
    fn decide(&mut self, read: Read, now_ms: i64) -> Poll<Option<i64>> {
        let since_ms = self.0.take().unwrap_or(now_ms);
        match read {
            Read::Complete(least_ms) => Poll::Ready(least_ms),
            Read::Partial => Poll::Pending,
            Read::Failed => {
                self.0 = Some(since_ms);
                match now_ms - since_ms < WAIT_MS_MAX {
                    true => Poll::Pending,
                    false => Poll::Ready(Some(i64::MIN)),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_failure_delays_the_decision_and_a_long_one_leaves_no_history() {
        let mut stall = Stall::default();
        for (now_ms, read, expected) in [
            (0, Read::Failed, Poll::Pending),
            (9_000, Read::Failed, Poll::Pending),
            (9_500, Read::Complete(Some(7)), Poll::Ready(Some(7))),
            (20_000, Read::Partial, Poll::Pending),
            (40_000, Read::Partial, Poll::Pending),
            (41_000, Read::Failed, Poll::Pending),
            (51_000, Read::Failed, Poll::Ready(Some(i64::MIN))),
            (51_001, Read::Failed, Poll::Ready(Some(i64::MIN))),
            (52_000, Read::Complete(None), Poll::Ready(None)),
        ] {
            assert_eq!(stall.decide(read, now_ms), expected, "at {now_ms}");
        }
    }
}
