//! Reads the alert topics, and passes their state changes to the notifier and the history.
//!
//! The notifier's state stores the offsets at which reading resumes. The history is only in memory,
//! so a new leader rereads the latest changes to rebuild it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_coordinators::coordinator::coordinators;
use streamgauge_jobs::BrokerCluster;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::{Chunk, JobLog, LogError};
use streamgauge_jobs::schemas::SchemaRegistry;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::batch::{BatchIter, Pieces};
use tokio::sync::{Notify, watch};
use uuid::Uuid;

use super::alert::{Change, EVENT_ID, digest};
use super::history::{CHANGES_MAX, History};
use super::machine::{Mailbox, Reply, Request};
use super::new_records::NewRecordReaders;
use super::receivers::Receivers;
use super::records::Place;
use super::state::Event;
use super::topics::{AlertTopic, alert_topics, history_to_ms, repeated_to_ms};

const READ_BYTES_MAX: usize = 1 << 20;
/// The maximum decompressed bytes processed per read. The next read fetches the rest again.
const DECOMPRESSED_BYTES_MAX: usize = 8 << 20;
/// How long to wait after an error.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The retry interval for partitions that could not be opened.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// When a topic is first read, incidents that ended longer ago than this are not notified.
const FIRST_READ_MS: i64 = 3_600_000;

/// The reader's handles to the cluster, the schema registry and the receivers.
pub struct Surroundings {
    pub node: Arc<Node>,
    pub cluster: BrokerCluster,
    pub schemas: Arc<dyn SchemaRegistry>,
    pub receivers: watch::Receiver<Arc<Receivers>>,
}

/// The notifier no longer runs on this broker.
#[derive(Debug)]
pub struct Resigned;

/// Sends a request to the notifier, retrying until it responds or this broker resigns.
pub async fn request(mailbox: &Mailbox, request: impl Fn() -> Request) -> Result<Reply, Resigned> {
    loop {
        let sender = mailbox.upgrade().ok_or(Resigned)?;
        match coordinators::ask(Some(sender), request()).await {
            Ok(reply) => return Ok(reply),
            Err(error) => {
                logging::debug!(?error, "the notifier is asked again");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

struct Source {
    topic: String,
    log: Arc<dyn JobLog>,
    next_offset: i64,
    /// The notifier has received all changes before this offset.
    known_offset: i64,
    /// True if older changes were skipped. It is reset when the first change is read.
    is_cut: bool,
    /// The end offset of the records that existed before any notifier read the topic.
    unread_to: i64,
}

/// Reads the alert topics until the notifier stops running on this broker.
pub async fn read(
    surroundings: Surroundings,
    mailbox: Mailbox,
    history: Arc<Mutex<History>>,
) -> Result<(), Resigned> {
    let Reply::Positions(positions, _) = request(&mailbox, || Request::Positions).await? else {
        return Err(Resigned);
    };
    let mut metadata = surroundings.cluster.changes();
    let mut reader = Reader {
        new_records: NewRecordReaders::new(
            Arc::clone(&surroundings.node),
            Arc::clone(&surroundings.schemas),
        ),
        surroundings,
        mailbox,
        history,
        positions,
        sources: BTreeMap::new(),
        topics: None,
    };
    let changed = Arc::new(Notify::new());
    let mut has_caught_up = false;
    loop {
        metadata.borrow_and_update();
        let are_all_open = reader.follow_topics().await?;
        for source in reader.sources.values() {
            source.log.wake(&changed);
        }
        if reader.read_on().await? {
            continue;
        }
        if are_all_open && !has_caught_up {
            has_caught_up = true;
            request(&reader.mailbox, || Request::Event(Event::CaughtUp)).await?;
        }
        tokio::select! {
            biased;
            () = changed.notified() => {}
            changed = metadata.changed() => changed.map_err(|_| Resigned)?,
            () = tokio::time::sleep(LOOK_INTERVAL) => {}
        }
    }
}

struct Reader {
    surroundings: Surroundings,
    mailbox: Mailbox,
    history: Arc<Mutex<History>>,
    positions: BTreeMap<Place, i64>,
    sources: BTreeMap<Place, Source>,
    /// The set of alert topics last reported to the notifier.
    topics: Option<BTreeSet<Uuid>>,
    new_records: NewRecordReaders,
}

impl Reader {
    fn alert_topics(&self) -> Vec<AlertTopic> {
        let Surroundings {
            node, receivers, ..
        } = &self.surroundings;
        alert_topics(node, &receivers.borrow().topics)
    }

    /// Opens the partitions of new alert topics, and closes those of deleted ones. Returns whether
    /// all partitions are open.
    async fn follow_topics(&mut self) -> Result<bool, Resigned> {
        let mut topics = self.alert_topics();
        let ids = |topics: &[AlertTopic]| -> BTreeSet<Uuid> {
            topics.iter().map(|topic| topic.topic_id).collect()
        };
        let mut there = ids(&topics);
        if self.topics.as_ref() != Some(&there) {
            // Catch up on metadata first. A lagging broker may lack a topic that the previous
            // leader has read, and would treat that topic's alerts as resolved.
            if self.surroundings.node.catch_up().await.is_ok() {
                topics = self.alert_topics();
                there = ids(&topics);
                request(&self.mailbox, || {
                    Request::Event(Event::Topics(there.clone()))
                })
                .await?;
                self.topics = Some(there.clone());
            }
        }
        self.sources
            .retain(|place, source| there.contains(&place.topic) && source.log.check().is_ok());
        let mut are_all_open = true;
        for topic in &topics {
            for partition in 0..topic.partitions {
                let place = Place {
                    topic: topic.topic_id,
                    partition,
                };
                if !self.sources.contains_key(&place) {
                    are_all_open &= self.open(place, &topic.name).await;
                }
            }
        }
        Ok(are_all_open)
    }

    async fn open(&mut self, place: Place, topic: &str) -> bool {
        let cluster = &self.surroundings.cluster;
        let Some(log) = cluster.log(place.topic, place.partition) else {
            return false;
        };
        if let Err(error) = log.catch_up().await {
            logging::debug!(topic, place.partition, %error, "an alert topic cannot be read yet");
            return false;
        }
        let start = log.start_offset();
        let of_history = log.stable_offset() - i64::try_from(CHANGES_MAX).unwrap_or(i64::MAX);
        let of_history = of_history.max(start);
        let known_offset = self.positions.get(&place).copied().unwrap_or(of_history);
        let next_offset = known_offset.clamp(start, of_history);
        let mut is_cut = next_offset > start;
        if start > 0 {
            // The oldest changes have been deleted, so record a gap in the history. Without
            // time-based retention, it may extend to the first remaining change, or to the present
            // in an empty log.
            let is_empty = start >= log.stable_offset();
            match self.retention_ms(topic).or(is_empty.then_some(0)) {
                Some(age_ms) => {
                    let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
                    history.note_missing_before(clock::now_ms().saturating_sub(age_ms));
                }
                None => is_cut = true,
            }
        }
        // Skip the first-read cutoff for a new topic, whose backfill defines what is historical.
        let declared = self
            .surroundings
            .node
            .controller
            .read(|image| image.versions_of(place.topic)?.all().last()?.declared);
        let is_new = declared.is_some_and(|it| clock::now_ms() - it.at_ms < FIRST_READ_MS);
        let is_unread = !is_new && !self.positions.contains_key(&place);
        let source = Source {
            unread_to: if is_unread { log.stable_offset() } else { 0 },
            topic: topic.to_owned(),
            log,
            next_offset,
            known_offset,
            is_cut,
        };
        self.sources.insert(place, source);
        true
    }

    /// Returns the topic's `retention.ms`, or `None` unless retention is purely time-based.
    fn retention_ms(&self, topic: &str) -> Option<i64> {
        let config = self.surroundings.node.topics.by_name(topic)?.config();
        (config.retention_ms >= 0 && config.retention_bytes < 0).then_some(config.retention_ms)
    }

    /// Reads the next chunk of each partition. Returns whether there was anything to read.
    async fn read_on(&mut self) -> Result<bool, Resigned> {
        let mut has_read = false;
        for (place, source) in &mut self.sources {
            if source.next_offset >= source.log.stable_offset() {
                continue;
            }
            let mut chunk = match source.log.read(source.next_offset, READ_BYTES_MAX).await {
                Ok(chunk) => chunk,
                Err(LogError::OutOfRange { start_offset, .. })
                    if start_offset > source.next_offset =>
                {
                    source.next_offset = start_offset;
                    has_read = true;
                    continue;
                }
                // Skip these changes rather than delay new ones, as only the history needs them.
                Err(error)
                    if error.is_of_remote_store() && source.next_offset < source.known_offset =>
                {
                    (source.next_offset, source.is_cut) = (source.known_offset, true);
                    has_read = true;
                    continue;
                }
                Err(error) => {
                    logging::debug!(topic = source.topic, %error, "an alert topic cannot be read");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            if chunk.next_offset <= source.next_offset {
                continue;
            }
            has_read = true;
            let mut changes = changes(&source.topic, &mut chunk, source.next_offset).await;
            for (offset, event) in changes.iter_mut().filter(|(_, it)| it.is_event) {
                let id = digest(&format!("{} {} {offset}", place.topic, place.partition));
                event.labels.insert(EVENT_ID.to_owned(), id);
            }
            let controller = &self.surroundings.node.controller;
            let is_unread = source.next_offset < source.unread_to;
            let history_to_ms = match is_unread {
                true => Some(clock::now_ms() - FIRST_READ_MS),
                false => controller.read(|image| history_to_ms(image, &source.topic)),
            };
            let may_be_history = |(offset, it): &(i64, Change)| {
                *offset >= source.known_offset
                    && Some(it.window_start.milliseconds()) < history_to_ms
            };
            let mut arrived_from_ms = None;
            if let Some(to_ms) = history_to_ms
                && !is_unread
                && changes.iter().any(may_be_history)
            {
                let positions = request(&self.mailbox, || Request::Positions).await?;
                let Reply::Positions(_, ended) = positions else {
                    return Err(Resigned);
                };
                let topic = (&*source.topic, place.topic);
                match self.new_records.least_ms(topic, to_ms, &ended).await {
                    Poll::Ready(least_ms) => arrived_from_ms = least_ms,
                    Poll::Pending => continue,
                }
            }
            let repeated_to_ms = controller.read(|image| repeated_to_ms(image, &source.topic));
            {
                let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
                for (_, change) in &changes {
                    if std::mem::take(&mut source.is_cut) {
                        history.note_missing_until(change);
                    }
                    let may_repeat = Some(change.window_start.milliseconds()) <= repeated_to_ms;
                    if !(may_repeat && history.has_event(&source.topic, change)) {
                        history.note(&source.topic, &Arc::new(change.clone()));
                    }
                }
            }
            source.next_offset = chunk.next_offset;
            if chunk.next_offset <= source.known_offset {
                continue;
            }
            let changes = changes.into_iter();
            let new = changes.filter(|(offset, _)| *offset >= source.known_offset);
            let new: Vec<Change> = new.map(|(_, change)| change).collect();
            request(&self.mailbox, || {
                Request::Event(Event::Read {
                    topic: source.topic.clone(),
                    place: *place,
                    next_offset: chunk.next_offset,
                    history_to_ms,
                    arrived_from_ms,
                    changes: new.clone(),
                })
            })
            .await?;
            source.known_offset = chunk.next_offset;
            self.positions.insert(*place, chunk.next_offset);
        }
        Ok(has_read)
    }
}

/// Decodes the changes in `chunk` from offset `from`. If they exceed the size limit, stops early
/// and lowers `chunk.next_offset`.
async fn changes(topic: &str, chunk: &mut Chunk, from: i64) -> Vec<(i64, Change)> {
    let mut bytes = 0;
    let mut changes = Vec::new();
    let mut unreadable = 0;
    let mut note = |offset: i64, reason: &dyn std::fmt::Display| {
        unreadable += 1;
        if unreadable == 1 {
            logging::warn!(topic, offset, %reason, "a record is not an alert state change, and is skipped");
        }
    };
    for slice in &chunk.slices {
        for batch in BatchIter::new(slice.clone()) {
            let (header, batch) = match batch {
                Ok(batch) => batch,
                Err(error) => {
                    note(from, &error);
                    break;
                }
            };
            if header.is_control() || header.is_internal() {
                continue;
            }
            let pieces = match Pieces::open_waiting(&batch).await {
                Ok(pieces) => pieces,
                Err(error) => {
                    note(header.base_offset, &error);
                    continue;
                }
            };
            for piece in pieces {
                let Ok(records) = piece.inspect_err(|error| note(header.base_offset, error)) else {
                    break;
                };
                for record in records.iter() {
                    let record = match record {
                        Ok(record) => record,
                        Err(error) => {
                            note(header.base_offset, &error);
                            break;
                        }
                    };
                    if record.offset < from {
                        continue;
                    }
                    if bytes > DECOMPRESSED_BYTES_MAX {
                        chunk.next_offset = record.offset;
                        return changes;
                    }
                    bytes += record.value.map_or(0, <[u8]>::len);
                    match Change::read(record.key, record.value) {
                        Ok(change) => changes.extend(change.map(|change| (record.offset, change))),
                        Err(reason) => note(record.offset, &reason),
                    }
                }
            }
        }
    }
    changes
}
