//! The thread of a shard and the pools that run its effects.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Select, Sender, unbounded};
use streamgauge_process::clock;
use streamgauge_process::fatal::Failures;
use streamgauge_process::heap;
use streamgauge_storage::StorageError;
use streamgauge_storage::disk::Disk;

use super::core::{Lane, Shard, ShardSettings, open_shards};
use super::event::{Effect, Event, GroupMessage, SyncOf};
use super::handle::ShardHandle;
use crate::replication::hibernation::Mark;
use crate::space::Space;

/// A small stack for the disk I/O threads: they are many, they do not recurse, and `ulimit -d`
/// counts their whole stacks.
const HELPER_STACK_BYTES: usize = 512 << 10;

/// The interval between a shard's ticks.
const TICK: Duration = Duration::from_millis(100);

/// The most events that a shard handles before it flushes, which bounds the first one's latency.
const EVENTS_PER_TURN_MAX: usize = 1024;

/// The number of files that are synced concurrently. Syncs of different files overlap in the device
/// and the journal, but more than a few threads gain nothing.
const SYNC_THREADS: usize = 8;

/// A lane of blocking tasks has a thread for each shard, and at least this many.
const LANE_THREADS_MIN: usize = 4;

/// Sends messages to other brokers. It must not block, and so drops and reports what it cannot
/// send.
pub trait Outbound: Send + Sync {
    fn send(&self, to: i32, messages: Vec<GroupMessage>);

    /// Sends a shard heartbeat to a broker.
    fn shard_heartbeat(&self, to: i32, mark: Mark);
}

/// Starts a thread for each shard of a broker, in shard order. With `space`, the shards keep the
/// free disk space above a floor; see [`Shard::guard_space`].
pub fn start_all(
    settings: impl IntoIterator<Item = ShardSettings>,
    disk: &Arc<dyn Disk>,
    space: Option<&Arc<Space>>,
    pools: &Pools,
    outbound: &Arc<dyn Outbound>,
    failures: &Failures,
) -> Result<Vec<(ShardHandle, JoinHandle<()>)>, StorageError> {
    let shards = (0..).zip(open_shards(settings, disk, clock::now_ms())?);
    let spawn = |(number, shard)| {
        spawn(
            number,
            shard,
            space.cloned(),
            pools,
            Arc::clone(outbound),
            failures,
        )
    };
    shards.map(spawn).collect()
}

fn spawn(
    number: u32,
    mut shard: Shard,
    space: Option<Arc<Space>>,
    pools: &Pools,
    outbound: Arc<dyn Outbound>,
    failures: &Failures,
) -> Result<(ShardHandle, JoinHandle<()>), StorageError> {
    let name = format!("shard-{number}");
    if let Some(space) = space {
        shard.guard_space(space);
    }
    let (mailbox, events) = unbounded();
    let handle = ShardHandle::new(mailbox);
    let (own, pools, failures) = (handle.clone(), pools.clone(), failures.clone());
    let thread = std::thread::Builder::new()
        .name(name.clone())
        .spawn(move || {
            failures.guard(&name, || run(shard, &events, &own, &pools, &*outbound));
        })
        .map_err(StorageError::from)?;
    Ok((handle, thread))
}

fn run(
    mut shard: Shard,
    events: &Receiver<Event>,
    own: &ShardHandle,
    pools: &Pools,
    outbound: &dyn Outbound,
) {
    let (mut next_tick, mut waiting) = (Instant::now() + TICK, waiting_for(events));
    while !shard.is_closed() {
        let ready = waiting.select_deadline(next_turn(&shard, next_tick)).ok();
        let Ok(first) = ready.map(|it| it.recv(events)).transpose() else {
            return;
        };
        let begun = Instant::now();
        let now_ms = clock::now_ms();
        for event in first
            .into_iter()
            .chain(events.try_iter().take(EVENTS_PER_TURN_MAX))
        {
            #[cfg(debug_assertions)]
            panic_if_told(&event);
            shard.handle(event, now_ms);
        }
        if begun >= next_tick {
            next_tick = begun + TICK;
            shard.handle(Event::Tick, now_ms);
            heap::trim();
        }
        let effects = shard.flush(clock::now_ms());
        send_all(&mut shard, outbound);
        for effect in effects {
            pools.submit(effect, own.clone());
        }
        own.meters().turns.record(begun.elapsed());
    }
}

/// Returns a `Select` that sleeps as soon as the channel is empty. `Receiver::recv` first spins and
/// yields, which is wasted during a sync, and on a busy machine each yield costs a time slice.
fn waiting_for<T>(channel: &Receiver<T>) -> Select<'_> {
    let mut waiting = Select::new();
    waiting.recv(channel);
    waiting
}

/// The deadline for the next iteration of the event loop if no event arrives.
fn next_turn(shard: &Shard, next_tick: Instant) -> Instant {
    shard.next_flush_ms().map_or(next_tick, |due_ms| {
        let wait_ms = u64::try_from(due_ms - clock::now_ms()).unwrap_or(0);
        next_tick.min(Instant::now() + TICK.min(Duration::from_millis(wait_ms)))
    })
}

/// In debug builds, panics when a partition of the topic named by `PANIC_ON_TOPIC` is opened. A
/// test uses it to crash a shard, which no file corruption does reliably.
#[cfg(debug_assertions)]
fn panic_if_told(event: &Event) {
    if let Event::Open(open) = event
        && std::env::var_os("PANIC_ON_TOPIC").is_some_and(|topic| topic == *open.topic)
    {
        panic!("told to panic on topic {}", open.topic);
    }
}

/// Sends the shard's messages, batched by destination broker, and then its shard heartbeats.
fn send_all(shard: &mut Shard, outbound: &dyn Outbound) {
    let mut by_broker: Vec<(i32, Vec<GroupMessage>)> = Vec::new();
    for (to, message) in shard.take_outbox() {
        match by_broker.iter_mut().find(|(broker, _)| *broker == to) {
            Some((_, messages)) => messages.push(message),
            None => by_broker.push((to, vec![message])),
        }
    }
    for (to, messages) in by_broker {
        outbound.send(to, messages);
    }
    for (to, mark) in shard.take_shard_heartbeats() {
        outbound.shard_heartbeat(to, mark);
    }
}

/// The thread pools for blocking disk I/O, shared by all shards of a broker.
#[derive(Clone)]
pub struct Pools {
    syncs: Sender<Job>,
    /// One thread, so that the blocks which queue up during a sync share the next one.
    journal: Sender<Job>,
    /// A separate thread for the journal's checkpoints, which may sync thousands of files.
    checkpoints: Sender<Job>,
    lent: Sender<Job>,
    files: Sender<Job>,
    reads: Sender<Job>,
}

struct Job {
    effect: Effect,
    submitted: Instant,
    shard: ShardHandle,
}

impl Pools {
    /// Starts the threads; they end when the last handle is dropped.
    pub fn start(shards: usize, failures: &Failures) -> std::io::Result<Self> {
        let threads = shards.max(LANE_THREADS_MIN);
        Ok(Self {
            syncs: start_pool("sync", SYNC_THREADS, failures)?,
            journal: start_pool("journal", 1, failures)?,
            checkpoints: start_pool("checkpoint", 1, failures)?,
            lent: start_pool("upkeep", threads, failures)?,
            files: start_pool("files", threads, failures)?,
            reads: start_pool("catch-up", threads, failures)?,
        })
    }

    fn submit(&self, effect: Effect, shard: ShardHandle) {
        let pool = match &effect {
            Effect::Sync { of, .. } => match of {
                SyncOf::Journal => &self.journal,
                SyncOf::Checkpoint => &self.checkpoints,
                SyncOf::Log(_) | SyncOf::States => &self.syncs,
            },
            Effect::BlockingTask(blocking_task) => match blocking_task.lane {
                Lane::Lent => &self.lent,
                Lane::Files => &self.files,
                Lane::Reads => &self.reads,
            },
        };
        // Ignore the result: the pool's threads live as long as this sender does.
        drop(pool.send(Job {
            effect,
            submitted: Instant::now(),
            shard,
        }));
    }
}

/// Starts a thread pool and returns its queue. The queue needs no bound: a replica has at most one
/// job in it, or one for each follower.
fn start_pool(name: &str, threads: usize, failures: &Failures) -> std::io::Result<Sender<Job>> {
    let (jobs, queue) = unbounded();
    for number in 0..threads {
        let (queue, failures) = (queue.clone(), failures.clone());
        let name = format!("{name}-{number}");
        std::thread::Builder::new()
            .stack_size(HELPER_STACK_BYTES)
            .name(name.clone())
            .spawn(move || failures.guard(&name, || run_jobs(&queue)))?;
    }
    Ok(jobs)
}

fn run_jobs(queue: &Receiver<Job>) {
    let mut waiting = waiting_for(queue);
    while let Ok(job) = waiting.select().recv(queue) {
        let ended = job.effect.run();
        if matches!(ended, Event::Synced { of, .. } if of != SyncOf::Checkpoint) {
            job.shard.meters().syncs.record(job.submitted.elapsed());
        }
        job.shard.send(ended);
        heap::trim();
    }
}
