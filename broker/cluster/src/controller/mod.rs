//! The metadata of the cluster: a log of typed records, and the image that is built from it.
//!
//! The log is a Raft group like any partition; the broker that leads it is the controller. Its
//! writer runs a decision on the image, appends the records to `__cluster_metadata` and waits until
//! they are committed and applied. On every broker an applier follows the log: it opens or removes
//! the affected local partitions, and applies the records to the image. All other code only reads
//! the image.
//!
//! [`snapshot`] explains how the log is kept short, and [`levels`] how brokers of two versions read
//! the same log.

mod applier;
pub mod assignment;
pub mod command;
pub mod cordon;
pub mod countdown;
pub mod decide;
pub mod features;
mod first_release_jobs;
pub mod gaps;
pub mod image;
pub mod implied_retention;
pub(crate) mod job_cleanup;
pub mod job_gaps;
pub mod job_producers;
pub mod job_steps;
pub mod levels;
pub mod mirrors;
pub mod namesakes;
mod opening;
pub mod reassign;
pub mod record;
pub(crate) mod rejoin;
mod reopen;
mod shared_image;
pub mod snapshot;
mod stated_lateness;
pub mod store_claim;
pub mod topic_configs;
pub mod web_sessions;
pub mod witnesses;
mod writer;

use std::sync::Arc;

use streamgauge_protocol::error::ErrorCode;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use uuid::Uuid;

use decide::Refusal;
use image::Image;
use record::MetadataRecord;
use rejoin::Member;
use shared_image::SharedImage;
use streamgauge_replica::shard::event::{Event, WitnessEvent};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::PartitionKey;

pub use applier::Applier;
pub use opening::Placed;
pub use writer::{ControllerError, Writer, open, open_as};

/// The topic of the metadata log; clients do not see it in Metadata.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// The id that Kafka gives to that topic (`Uuid.METADATA_TOPIC_ID`).
pub const METADATA_TOPIC_ID: Uuid = Uuid::from_u128(1);

/// The maximum number of decisions queued for the writer.
const QUEUE_LENGTH_MAX: usize = 1024;

type Decide = Box<dyn FnOnce(&Image) -> Vec<MetadataRecord> + Send>;

/// A queued decision, and the sender that reports its outcome to the caller.
pub(crate) struct Write {
    decide: Decide,
    done: oneshot::Sender<Result<(), Refusal>>,
}

/// A handle for reading the metadata image and requesting changes to it.
#[derive(Clone)]
pub struct Controller {
    image: SharedImage,
    writes: mpsc::Sender<Write>,
    changes: watch::Receiver<u64>,
    log: PartitionHandle,
    /// The offset after the last record in the image.
    applied: watch::Receiver<i64>,
    tidying: Arc<Notify>,
    placed: Arc<Placed>,
    member: Member,
}

impl Controller {
    /// Whether this broker is the controller: it leads the metadata log.
    pub fn is_active(&self) -> bool {
        self.log.view().is_serving()
    }

    /// The broker that is the controller, as far as this broker knows; -1 if there is none.
    pub fn leader(&self) -> i32 {
        self.log.view().leader()
    }

    pub fn leader_epoch(&self) -> i32 {
        self.log.view().leader_epoch()
    }

    /// This broker's replica of the metadata log.
    pub fn log(&self) -> &PartitionHandle {
        &self.log
    }

    /// The offset after the last record in the image.
    pub fn applied_offset(&self) -> i64 {
        *self.applied.borrow()
    }

    /// Requests removal of the remaining files of deleted topics. Call it only once the image is at
    /// least as new as the files, or a new topic's files could be mistaken for strays.
    pub fn remove_strays(&self) {
        self.tidying.notify_one();
    }

    /// The latest leader epoch that this broker has recorded as a partition's witness.
    pub async fn witnessed_epoch(&self, group: PartitionKey) -> Option<i32> {
        let (reply, answer) = oneshot::channel();
        let question = WitnessEvent::LeaderEpoch { group, reply };
        self.placed.shard(group)?.send(Event::Witnesses(question));
        answer.await.ok()
    }

    /// The id of this broker's data directory.
    pub(crate) fn directory_id(&self) -> Uuid {
        self.member.directory_id
    }

    /// Whether this broker's witness of a partition may answer the replica on the broker `from`.
    pub fn may_witness(&self, group: PartitionKey, from: i32) -> bool {
        !self.member.is_replacement()
            || self.read(|image| self.member.may_witness(image, group, from))
    }

    /// If this broker's data directory replaces a lost one, waits until the image shows the new
    /// one.
    pub async fn wait_rejoined(&self) {
        let mut changes = self.changes();
        while !self.read(|image| self.member.is_current(image)) && changes.changed().await.is_ok() {
        }
    }

    /// Waits until the image holds all records below that offset.
    pub async fn wait_applied(&self, offset: i64) {
        // Ignore the error: it means that the applier has stopped, and will apply nothing more.
        drop(
            self.applied
                .clone()
                .wait_for(|applied| *applied >= offset)
                .await,
        );
    }

    /// Runs `look` on the image under its read lock; see [`SharedImage::read`].
    pub fn read<T>(&self, look: impl FnOnce(&Image) -> T) -> T {
        self.image.read(look)
    }

    /// See [`Image::cores`].
    pub fn set_own_cores(&self, cores: usize) {
        self.image
            .change(|image| image.own_cores = i32::try_from(cores).ok());
    }

    /// Returns a receiver that is notified when the image changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// Runs `decide` on the latest image, and commits the records that it returns.
    ///
    /// Returns the second result of `decide` once the records are committed and applied, and their
    /// partitions are open.
    pub fn write<T, F>(&self, decide: F) -> impl Future<Output = Result<T, Refusal>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Image) -> (Vec<MetadataRecord>, T) + Send + 'static,
    {
        let (answer_tx, answer_rx) = oneshot::channel();
        let (done_tx, done_rx) = oneshot::channel();
        let decide: Decide = Box::new(move |image| {
            let (records, answer) = decide(image);
            drop(answer_tx.send(answer));
            records
        });
        let stopping = || {
            Refusal::new(
                ErrorCode::NotController,
                "the controller is stopping; ask again",
            )
        };
        let writes = self.writes.clone();
        async move {
            writes
                .send(Write {
                    decide,
                    done: done_tx,
                })
                .await
                .map_err(|_| stopping())?;
            done_rx.await.map_err(|_| stopping())??;
            answer_rx.await.map_err(|_| stopping())
        }
    }
}
