//! `/metrics`: this broker's metrics in Prometheus' text format.
//!
//! [`families`] is the table of all metrics. A broker reports only on what it leads, coordinates or
//! runs itself, so sums over all brokers are correct. The text is written on a separate thread in
//! small chunks, and no lock is held for longer than it takes to copy a list.

mod clients;
pub mod families;
mod groups;
mod health;
mod jobs;
mod links;
mod points;
pub mod process;
mod receivers;
pub mod recorder;
mod remote;
pub mod sampler;
mod share;
mod text;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_alerting::overview::Health;
use streamgauge_node::services::Broker;
use streamgauge_node::services::group_progress::{self, GroupProgress};
use streamgauge_process::clock;
pub use text::Format;
use text::Text;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
pub use topics::Topics;

/// How many clients may read the metrics at a time.
pub const SCRAPES_MAX: usize = 2;
/// How long a scrape waits for its permit, and then for the group coordinators.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a scrape waits for the notifier, which may still be loading.
const NOTIFIER_PATIENCE: Duration = Duration::from_secs(1);
/// The time limit for a client to read the whole response.
const READ_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum number of chunks queued for the client.
const PIECES_MAX: usize = 4;

/// Appended to a truncated response. Prometheus then rejects the whole scrape, instead of treating
/// the missing metrics as gone.
const CUT_OFF: &[u8] = b"\n! cut off: the client has not taken the text in time\n";

/// A scrape in progress, which yields the response in chunks.
pub struct Scrape {
    pieces: mpsc::Receiver<Piece>,
    is_over: bool,
}

enum Piece {
    Text(Bytes),
    /// Everything has been written.
    End,
}

/// Starts writing the metrics on a blocking thread. Fails with the reason if the broker is too
/// busy.
pub async fn scrape(broker: &Arc<Broker>, format: Format) -> Result<Scrape, &'static str> {
    let place = timeout(PATIENCE, Arc::clone(&broker.scrapes).acquire_owned()).await;
    let Ok(Ok(place)) = place else {
        return Err("other clients are reading the metrics; retry");
    };
    let groups = timeout(PATIENCE, group_progress::of_groups_here(broker)).await;
    let groups = groups.map_err(|_| "the consumer groups did not report in time; retry")?;
    // This fails at once on a broker that does not run the notifier.
    let receivers = timeout(NOTIFIER_PATIENCE, broker.notifier.health()).await;
    let receivers = receivers.ok().and_then(Result::ok).unwrap_or_default();
    let (sender, pieces) = mpsc::channel(PIECES_MAX);
    let (broker, runtime) = (Arc::clone(broker), Handle::current());
    tokio::task::spawn_blocking(move || {
        write(
            &broker, &groups, &receivers, format, &runtime, &sender, place,
        );
    });
    Ok(Scrape {
        pieces,
        is_over: false,
    })
}

/// Writes all metrics to `pieces`, blocking whenever the client falls behind.
fn write(
    broker: &Broker,
    groups: &[GroupProgress],
    receivers: &BTreeMap<String, Health>,
    format: Format,
    runtime: &Handle,
    pieces: &mpsc::Sender<Piece>,
    place: OwnedSemaphorePermit,
) {
    let deadline = Instant::now() + READ_TIME_MAX;
    let send = |piece| {
        let sent = runtime.block_on(timeout_at(deadline, pieces.send(piece)));
        matches!(sent, Ok(Ok(())))
    };
    let mut sink = |text| send(Piece::Text(text));
    let node = &broker.node;
    let mut text = Text::new(format, node.config.metrics_partitions, &mut sink);
    let (now_ms, topics) = (clock::now_ms(), Topics::read(node));

    health::write_as_exporter(&mut text, node);
    topics.write_as_exporter(&mut text, node.id());
    groups::write_as_exporter(&mut text, groups, now_ms);

    topics.write_as_kafka(&mut text);
    health::write_as_kafka(&mut text, broker);
    groups::write_as_kafka(&mut text, groups);

    jobs::write(&mut text, broker.jobs.all(), now_ms);
    receivers::write(&mut text, receivers);
    links::write(&mut text, broker);
    remote::write(&mut text, node);
    share::write(&mut text, broker);
    health::write(&mut text, broker);
    let (reporting, left_out) = broker.telemetry.reporting(clock::steady_ms());
    clients::write(&mut text, &reporting, left_out);
    if text.end() {
        send(Piece::End);
    }
    drop(place);
}

impl Scrape {
    /// The next piece of text; `None` at its end.
    pub async fn next(&mut self) -> Option<Bytes> {
        if self.is_over {
            return None;
        }
        let piece = self.pieces.recv().await;
        if let Some(Piece::Text(text)) = piece {
            return Some(text);
        }
        self.is_over = true;
        piece.is_none().then(|| Bytes::from_static(CUT_OFF))
    }
}
