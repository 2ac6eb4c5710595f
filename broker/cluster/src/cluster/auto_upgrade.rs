//! Raises `metadata.version` to the highest level once every broker's [`Countdown`] is over.
//!
//! A broker stores the elapsed time in the file `upgrade-countdown` of its data directory, which
//! the previous release ignores. The file is removed once the level has been raised.
//!
//! ```text
//! {"level":35,"counted_ms":3600000}
//! ```

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use streamgauge_config::{AUTO_UPGRADE_DELAY, dynamic_long};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_process::{blocking, clock, logging};
use streamgauge_storage::checkpoint::{read_file, replace_file};
use streamgauge_storage::disk::Disk;

use super::node::Node;
use crate::controller::countdown::Countdown;
use crate::controller::image::Image;
use crate::controller::levels::{Direction, KNOWN, Levels, METADATA_VERSION, change_level};
use crate::controller::record::MetadataRecord;

const FILE_NAME: &str = "upgrade-countdown";
const TICK: Duration = Duration::from_secs(1);
/// How often the countdown is saved, and so the most progress that a restart loses.
const SAVE_INTERVAL_MS: i64 = 60_000;

/// The response to [`super::ClusterRequest::Levels`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Readiness {
    #[serde(flatten)]
    pub levels: Levels,
    /// Whether the broker's countdown has ended. The previous release neither sends nor reads this.
    #[serde(default)]
    pub is_due: bool,
}

impl Readiness {
    pub fn of(node: &Node) -> Self {
        Self {
            levels: KNOWN,
            is_due: node.cluster.is_upgrade_due.load(Ordering::Relaxed),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Stored {
    level: i16,
    counted_ms: i64,
}

/// This broker's countdown for the automatic upgrade of `metadata.version`.
pub struct AutoUpgrade {
    node: Arc<Node>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    countdown: Countdown,
    saved_ms: i64,
}

impl AutoUpgrade {
    /// Resumes the saved countdown, or returns `None` if the cluster is at the highest level. Call
    /// this before the broker registers: only its old registration shows whether it has run the
    /// previous release since the countdown was saved.
    pub fn open(node: &Arc<Node>, disk: &Arc<dyn Disk>) -> Option<Self> {
        if node.controller.read(Image::level) >= KNOWN.max {
            return None;
        }
        let path = node.directory.join(FILE_NAME);
        // If the file is missing or unreadable, the countdown restarts.
        let bytes = read_file(&**disk, &path).ok().flatten().unwrap_or_default();
        let stored = serde_json::from_slice::<Stored>(&bytes).ok();
        let stored = stored.filter(|it| it.level == KNOWN.max);
        let countdown = Countdown::resume(stored.map_or(0, |it| it.counted_ms));
        let mut upgrade = Self {
            node: Arc::clone(node),
            disk: Arc::clone(disk),
            path,
            countdown,
            saved_ms: countdown.counted_ms(),
        };
        upgrade.count();
        Some(upgrade)
    }

    /// Runs the countdown until the level has been raised, or the broker stops.
    pub async fn run(mut self) {
        let node = Arc::clone(&self.node);
        let mut announced_delay_ms = None;
        while node.controller.read(Image::level) < KNOWN.max {
            self.count();
            let dynamic = |image: &Image| dynamic_long(image, node.id(), AUTO_UPGRADE_DELAY);
            let delay_ms = node.controller.read(dynamic);
            let delay_ms = delay_ms.unwrap_or(node.config.auto_upgrade_delay_ms);
            let remaining_ms = self.countdown.remaining_ms(delay_ms);
            let applied_delay_ms = self.countdown.remaining_ms(0).map(|_| delay_ms);
            if applied_delay_ms.is_some() && applied_delay_ms != announced_delay_ms {
                announce(remaining_ms);
            }
            announced_delay_ms = applied_delay_ms;
            let is_due = remaining_ms == Some(0);
            node.cluster.is_upgrade_due.store(is_due, Ordering::Relaxed);
            if is_due && node.controller.is_active() {
                raise(&node).await;
            }
            tokio::select! {
                biased;
                () = node.stopping() => return,
                () = tokio::time::sleep(TICK) => {}
            }
        }
        let level = KNOWN.max;
        logging::info!("{METADATA_VERSION} is now {level}; a rollback is no longer possible");
        // Ignore errors: a leftover file is harmless, since it applies only to this level.
        drop(self.disk.remove_file(&self.path));
    }

    fn count(&mut self) {
        let are_all_upgraded = self.node.controller.read(|image| {
            let mut brokers = image.brokers();
            brokers.all(|it| it.known_levels().contains(KNOWN.max))
        });
        self.countdown.observe(are_all_upgraded, clock::steady_ms());
        let (level, counted_ms) = (KNOWN.max, self.countdown.counted_ms());
        if (0..SAVE_INTERVAL_MS).contains(&(counted_ms - self.saved_ms)) {
            return;
        }
        // Numbers cannot fail to serialise.
        let bytes = serde_json::to_vec(&Stored { level, counted_ms }).unwrap_or_default();
        match blocking::in_place(|| replace_file(&*self.disk, &self.path, &bytes)) {
            Ok(()) => self.saved_ms = counted_ms,
            Err(error) => logging::debug!(%error, "the upgrade countdown was not saved"),
        }
    }
}

fn announce(remaining_ms: Option<i64>) {
    let level = KNOWN.max;
    match remaining_ms {
        Some(remaining_ms) => logging::info!(
            "all brokers are upgraded, so {METADATA_VERSION} rises to {level} at {} at the \
             earliest, which rules out a rollback; to hold it, set {AUTO_UPGRADE_DELAY}=-1",
            timestamp_text(clock::now_ms().saturating_add(remaining_ms))
        ),
        None => logging::info!(
            "all brokers are upgraded, but {AUTO_UPGRADE_DELAY}=-1 holds {METADATA_VERSION}; \
             remove that setting, or raise the level to {level} with kafka-features.sh"
        ),
    }
}

/// Polls the other brokers, and raises the level if all their countdowns have ended. A failure is
/// retried on the next tick.
async fn raise(node: &Node) {
    let own_id = node.id();
    let others = node.controller.read(Image::broker_ids).into_iter();
    let asked = others
        .filter(|id| *id != own_id)
        .map(|id| async move { Some((id, node.readiness_of(id).await?)) });
    let answers = join_all(asked).await.into_iter().flatten().collect();
    let decide = move |image: &Image| (Vec::from_iter(decide(image, own_id, &answers)), ());
    if let Err(refusal) = node.controller.write(decide).await {
        logging::debug!(%refusal, "the level was not raised");
    }
}

/// Returns the record that raises the level if all brokers are due. Runs on the controller, whose
/// own countdown has ended. A broker that is down is missing from `answers`.
fn decide(
    image: &Image,
    own_id: i32,
    answers: &BTreeMap<i32, Readiness>,
) -> Option<MetadataRecord> {
    let is_due = |id: i32| {
        // Check the setting too, since it may have disabled the upgrade after the broker responded.
        let is_held = dynamic_long(image, id, AUTO_UPGRADE_DELAY).is_some_and(|ms| ms < 0);
        !is_held && (id == own_id || answers.get(&id).is_some_and(|it| it.is_due))
    };
    if !image.brokers().all(|it| is_due(it.node_id)) {
        return None;
    }
    change_level(image, own_id, &BTreeMap::new(), KNOWN.max, Direction::Up).ok()?
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::controller::image::BrokerInfo;
    use crate::controller::levels::LAST_RELEASE;

    const DUE: &str = r#"{"min":29,"max":35,"is_due":true}"#;
    const COUNTING: &str = r#"{"min":29,"max":35,"is_due":false}"#;
    const OF_LAST_RELEASE: &str = r#"{"min":29,"max":34}"#;

    fn register(image: &mut Image, node_id: i32, max: i16) {
        image.apply(MetadataRecord::Broker(BrokerInfo {
            node_id,
            directory_id: Uuid::from_u128(1),
            host: "b".into(),
            port: 9092,
            endpoints: Vec::new(),
            rack: None,
            peer: None,
            levels: Some(Levels { max, ..KNOWN }),
        }));
    }

    fn cluster() -> Image {
        let mut image = Image::default();
        image.apply(MetadataRecord::Level {
            level: LAST_RELEASE,
        });
        (1..=3).for_each(|id| register(&mut image, id, KNOWN.max));
        image
    }

    /// Whether controller 1 raises the level on these answers of brokers 2 and 3.
    fn raises(image: &Image, answers: &[&str]) -> bool {
        let answers = answers.iter().map(|it| serde_json::from_str(it).unwrap());
        decide(image, 1, &(2..).zip(answers).collect()).is_some()
    }

    #[test]
    fn the_level_rises_only_if_every_registered_broker_is_due() {
        let image = cluster();
        assert!(raises(&image, &[DUE, DUE]));
        assert!(!raises(&image, &[DUE, COUNTING]));
        assert!(!raises(&image, &[DUE, OF_LAST_RELEASE]));
        assert!(!raises(&image, &[DUE]), "broker 3 is down");
    }

    #[test]
    fn a_hold_or_a_rollback_overtakes_the_answers() {
        let mut held = cluster();
        held.apply(MetadataRecord::BrokerConfigs {
            broker_id: None,
            configs: [(AUTO_UPGRADE_DELAY.to_owned(), "-1".to_owned())].into(),
        });
        assert!(!raises(&held, &[DUE, DUE]));
        let mut rolled_back = cluster();
        register(&mut rolled_back, 3, LAST_RELEASE);
        assert!(!raises(&rolled_back, &[DUE, DUE]));
    }

    #[test]
    fn the_last_release_reads_the_answer() {
        let (levels, is_due) = (KNOWN, true);
        let answer = serde_json::to_vec(&Readiness { levels, is_due }).unwrap();
        assert_eq!(serde_json::from_slice::<Levels>(&answer).unwrap(), KNOWN);
    }
}
