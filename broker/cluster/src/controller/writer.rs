//! Writes the controller's decisions to the metadata log.

use std::sync::Arc;

use streamgauge_config::{BrokerConfig, TopicConfig};
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::peers::directory::replacement_epoch;
use streamgauge_replica::shard::event::{Acks, AppendError};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::{PartitionKey, PartitionView};
use streamgauge_replica::topics::TopicRegistry;
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::applier::Applier;
use super::decide::Refusal;
use super::image::Image;
use super::levels;
use super::opening::{Members, Placed, wait_until_serving};
use super::record::MetadataRecord;
use super::rejoin::Member;
use super::shared_image::SharedImage;
use super::snapshot::{Contents, UnknownLevel};
use super::store_claim::StoreClaim;
use super::{Controller, METADATA_TOPIC, METADATA_TOPIC_ID, QUEUE_LENGTH_MAX, Write};

/// A snapshot is written in batches of about this size.
const SNAPSHOT_BATCH_BYTES: usize = 512 * 1024;

/// The minimum segment size of the metadata log.
const SEGMENT_BYTES_MIN: i64 = 4 * 1024;

/// The reason why the metadata log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    #[error("the metadata log cannot be opened: {0}")]
    Open(String),
    #[error("the metadata log cannot be read at offset {offset}: {reason}")]
    Read { offset: i64, reason: String },
    #[error(transparent)]
    UnknownLevel(#[from] UnknownLevel),
    #[error(
        "this data directory belongs to cluster {found}, but the configuration names {expected}"
    )]
    OtherCluster { found: String, expected: String },
}

/// Writes the metadata log while this broker leads it; run by one task.
pub struct Writer {
    log: PartitionHandle,
    image: SharedImage,
    config: Arc<BrokerConfig>,
    writes: mpsc::Receiver<Write>,
    applied: watch::Receiver<i64>,
    contents: watch::Receiver<Contents>,
}

/// Like [`open_as`], for a broker's first data directory.
pub async fn open(
    placed: Placed,
    topics: Arc<TopicRegistry>,
) -> Result<(Controller, Writer, Applier, i64), ControllerError> {
    open_as(placed, topics, Uuid::nil()).await
}

/// Opens the metadata log and builds the image from what is committed. The applier first opens the
/// partitions of that image that belong to this broker; then it has applied everything up to the
/// returned offset.
pub async fn open_as(
    placed: Placed,
    topics: Arc<TopicRegistry>,
    directory_id: Uuid,
) -> Result<(Controller, Writer, Applier, i64), ControllerError> {
    let log = open_log(&placed, replacement_epoch(directory_id)).await?;
    let member = Member {
        broker: placed.config.node_id,
        directory_id,
    };
    let image = SharedImage::default();
    let (write_tx, writes) = mpsc::channel(QUEUE_LENGTH_MAX);
    let (version, changes) = watch::channel(0);
    let (applied_tx, applied) = watch::channel(0);
    let (contents_tx, contents) = watch::channel(Contents::default());
    let config = Arc::clone(&placed.config);
    let mut applier = Applier::new(
        log.clone(),
        image.clone(),
        topics,
        placed.clone(),
        version,
        applied_tx,
        contents_tx,
    );
    applier.member = member;
    let controller = Controller {
        image: image.clone(),
        writes: write_tx,
        changes,
        log: log.clone(),
        applied: applied.clone(),
        tidying: Arc::clone(&applier.tidying),
        placed: Arc::new(placed),
        member,
    };
    let writer = Writer {
        log,
        image,
        config,
        writes,
        applied,
        contents,
    };
    let read_to = applier.read_image()?;
    Ok((controller, writer, applier, read_to))
}

async fn open_log(placed: &Placed, joins_after: u64) -> Result<PartitionHandle, ControllerError> {
    let key = PartitionKey {
        topic_id: METADATA_TOPIC_ID,
        index: 0,
    };
    let config = Arc::new(metadata_log_config(&placed.config));
    let voters = placed.config.voters();
    let opened = placed
        .open(
            &Arc::from(METADATA_TOPIC),
            key,
            config,
            Members::of_the_metadata(voters),
            Vec::new(),
            Some(joins_after),
        )
        .finish()
        .await
        .map_err(|error| ControllerError::Open(error.to_string()))?;
    let handle = opened.handle;
    // Wait for leadership only if the log has no peers. The settings name only the initial voters:
    // others may vote by now, and this broker reaches them only after the log is open.
    if !opened.has_peers {
        wait_until_serving(&handle).await;
        let view = handle.view();
        if let Some(reason) = view.failure().filter(|_| !view.is_serving()) {
            return Err(ControllerError::Open(reason.to_owned()));
        }
    }
    Ok(handle)
}

/// The metadata log's config. It has no retention, since only a snapshot makes records obsolete.
/// Segments are small, so that those before a snapshot can be removed soon.
fn metadata_log_config(broker: &BrokerConfig) -> TopicConfig {
    let bytes = i64::from(broker.metadata_log_max_record_bytes_between_snapshots) / 4;
    let segment_bytes_max = broker.topic_defaults.segment_bytes;
    TopicConfig {
        retention_ms: -1,
        retention_bytes: -1,
        segment_bytes: i32::try_from(bytes.max(SEGMENT_BYTES_MIN))
            .unwrap_or(i32::MAX)
            .min(segment_bytes_max),
        // Raft needs a majority in any case, and the metadata needs no more than that.
        min_insync_replicas: 1,
        flush: streamgauge_config::Flush::BeforeAcknowledge,
        max_message_bytes: i32::MAX,
        message_timestamp_type: streamgauge_config::TimestampType::CreateTime,
        ..broker.topic_defaults.clone()
    }
}

impl Writer {
    /// Handles queued decisions until all senders have been dropped.
    pub async fn run(mut self) {
        // The leader epoch for which `take_over` last succeeded.
        let mut led_epoch = -1;
        let view = Arc::clone(self.log.view());
        loop {
            tokio::select! {
                // Poll requests first, so that callers get a response even if a full disk keeps
                // failing `take_over`.
                biased;
                write = self.writes.recv() => {
                    let Some(write) = write else { return };
                    let result = self.write(write.decide).await;
                    // The caller may have dropped the receiver.
                    drop(write.done.send(result));
                    self.shorten_log().await;
                }
                () = until_leading(&view, led_epoch) => {
                    let epoch = view.leader_epoch();
                    if self.take_over().await.is_ok() {
                        logging::info!(epoch, "this broker is the controller");
                        led_epoch = epoch;
                        self.shorten_log().await;
                    }
                }
            }
        }
    }

    /// Starts a term as the controller: waits until the image has all committed records, and writes
    /// the cluster id and the highest feature level to a new log.
    async fn take_over(&mut self) -> Result<(), Refusal> {
        self.catch_up().await;
        if self.image.read(|image| !image.cluster_id().is_empty()) {
            return self.raise_old_level().await;
        }
        let configured = self.config.cluster_id.clone();
        let cluster_id = configured.unwrap_or_else(|| {
            streamgauge_process::ids::to_base64(streamgauge_process::ids::new_id())
        });
        let level = levels::KNOWN.max;
        // Write the restore claim first, so that no broker sees the cluster id without it.
        let restore = self.config.remote().restores.then(|| {
            let claim = StoreClaim::of_restore();
            MetadataRecord::StoreClaim { claim }
        });
        let first = [
            MetadataRecord::Cluster { cluster_id },
            MetadataRecord::Level { level },
        ];
        let records = restore.into_iter().chain(first).collect();
        self.commit(records).await
    }

    /// Raises the level to the last release's if it is lower, before any other decision. Older
    /// brokers cannot connect to this one, so a majority of the voters has been started with this
    /// release.
    async fn raise_old_level(&mut self) -> Result<(), Refusal> {
        let (from, level) = (self.image.read(Image::level), levels::LAST_RELEASE);
        if from >= level || self.image.read(|image| image.cluster_id().is_empty()) {
            return Ok(());
        }
        self.commit(vec![MetadataRecord::Level { level }]).await?;
        logging::info!(
            "raised {} from {from} to {level}; earlier releases can no longer open this data",
            levels::METADATA_VERSION
        );
        Ok(())
    }

    /// Writes a snapshot if it is time for one, and removes what the last snapshot has replaced.
    async fn shorten_log(&mut self) {
        let bytes_max = self.config.metadata_log_max_record_bytes_between_snapshots;
        let contents = *self.contents.borrow();
        if contents.wants_snapshot(bytes_max.unsigned_abs().into())
            && let Err(error) = self.write_snapshot().await
        {
            logging::warn!(%error, "no snapshot of the metadata was written");
        }
        let snapshot = self.contents.borrow().snapshot;
        if let Some(begins_at) = snapshot
            && begins_at > self.log.view().log_start_offset()
            && self.log.view().is_serving()
            && let Err(error) = self.log.delete_records(begins_at).await
        {
            logging::warn!(%error, "metadata from before a snapshot was not removed");
        }
    }

    /// Writes the image into the log; see [`super::snapshot`].
    async fn write_snapshot(&mut self) -> Result<(), AppendError> {
        self.catch_up().await;
        let begins_at = *self.applied.borrow();
        let image = self.image.read(Image::clone);
        let mut next = begins_at;
        let mut pieces = image.pieces().peekable();
        while pieces.peek().is_some() {
            let mut batch = BatchBuilder::new();
            let (now_ms, mut bytes) = (clock::now_ms(), 0);
            while bytes < SNAPSHOT_BATCH_BYTES
                && let Some(piece) = pieces.next()
            {
                let record = MetadataRecord::Snapshot { begins_at, piece }.encode();
                batch.push(now_ms, None, Some(&record), &[]);
                bytes += record.len();
            }
            let batch = batch
                .build()
                .map_err(|error| AppendError::InvalidRecord(error.to_string()))?;
            let appended = self.log.append(batch, Acks::All).answer().await?;
            if appended.base_offset != next {
                // Another record was appended in between, which invalidates this snapshot.
                return Err(AppendError::NotLeader);
            }
            next = appended.last_offset + 1;
        }
        // If the applier has stopped, it has logged an error.
        drop(self.applied.wait_for(|applied| *applied >= next).await);
        logging::info!(
            begins_at,
            records = next - begins_at,
            "wrote a snapshot of the metadata"
        );
        Ok(())
    }

    /// Waits until the image holds all that is committed.
    async fn catch_up(&mut self) {
        let end = self.log.view().high_watermark();
        // If the applier has stopped, it has logged an error.
        drop(self.applied.wait_for(|applied| *applied >= end).await);
    }

    async fn write(&mut self, decide: super::Decide) -> Result<(), Refusal> {
        if !self.log.view().is_serving() {
            return Err(not_controller());
        }
        // Catch up first, so that a new leader does not decide on a stale image.
        self.catch_up().await;
        self.raise_old_level().await?;
        let records = self.image.read(decide);
        self.commit(records).await
    }

    async fn commit(&mut self, records: Vec<MetadataRecord>) -> Result<(), Refusal> {
        let migrations = (self.image).read(|image| super::stated_lateness::before(image, &records));
        for migration in migrations {
            self.append(migration).await?;
        }
        self.append(records).await
    }

    async fn append(&mut self, records: Vec<MetadataRecord>) -> Result<(), Refusal> {
        if records.is_empty() {
            return Ok(());
        }
        let failed = |error: String| {
            logging::error!(%error, "metadata could not be written");
            Refusal::new(ErrorCode::KafkaStorageError, error)
        };
        let mut batch = BatchBuilder::new();
        let now_ms = clock::now_ms();
        for record in records {
            let record = self.image.read(|image| record.for_level_of(image));
            batch.push(now_ms, None, Some(&record.encode()), &[]);
        }
        let batch = batch.build().map_err(|error| failed(error.to_string()))?;
        let appended = match self.log.append(batch, Acks::All).answer().await {
            Ok(appended) => appended,
            Err(AppendError::NotLeader) => return Err(not_controller()),
            Err(error) => return Err(failed(error.to_string())),
        };
        let end = appended.last_offset + 1;
        drop(self.applied.wait_for(|applied| *applied >= end).await);
        Ok(())
    }
}

/// Waits until this broker leads the log in an epoch other than `epoch`.
async fn until_leading(view: &PartitionView, epoch: i32) {
    let changed = Arc::new(tokio::sync::Notify::new());
    loop {
        view.wake(&changed);
        if view.is_serving() && view.leader_epoch() != epoch {
            return;
        }
        changed.notified().await;
    }
}

fn not_controller() -> Refusal {
    Refusal::new(
        ErrorCode::NotController,
        "this broker is not the controller; ask again",
    )
}
