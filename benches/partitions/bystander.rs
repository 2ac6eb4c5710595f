//! A producer that has nothing to do with an event, and what it notices of that event.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::load::{Connection, produce_request};
use streamgauge_benches::server::settle;
use streamgauge_tests::fetch::target_dir;

use crate::{Figures, milliseconds, small_batch};

pub const TOPIC: &str = "bystander";
/// Enough to have some on each shard of a small machine.
pub const PARTITIONS: i32 = 8;
const INTERVAL: Duration = Duration::from_millis(5);
/// Seldom enough to add no load.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Brokers go on with a deletion or with rolls after they have answered.
const TIME_MIN: Duration = Duration::from_secs(4);

/// Writes to these partitions in turn, first in quiet and then during the event.
pub fn watch(leaders: &[(i32, SocketAddr)], event: impl FnOnce() + Send) -> Figures {
    let open = |&(partition, address)| {
        (
            Connection::open(address),
            produce_request(TOPIC, partition, &small_batch(0)),
        )
    };
    let mut targets: Vec<_> = leaders.iter().map(open).collect();
    for (connection, request) in &mut targets {
        connection.produce(TOPIC, [&request[..]; 300], 5);
    }
    settle();
    let ticks_before = machine_ticks();
    let quiet = write_until(&mut targets, || true);
    let is_over = AtomicBool::new(false);
    let (during, took, probed) = thread::scope(|scope| {
        let event = scope.spawn(|| {
            let begun = Instant::now();
            event();
            begun.elapsed()
        });
        let writer = scope.spawn(|| write_until(&mut targets, || is_over.load(Relaxed)));
        let probe = scope.spawn(|| probe_until(|| is_over.load(Relaxed)));
        let took = event.join();
        is_over.store(true, Relaxed);
        (
            writer.join().expect("the writes end well"),
            took.expect("the event ends well"),
            probe.join().expect("the probe ends well"),
        )
    });
    let ticks = machine_ticks();
    let [stolen, all] = [0, 1].map(|at| ticks[at] - ticks_before[at]);
    let (before, p99) = (milliseconds(&quiet, 0.99), milliseconds(&during, 0.99));
    let figures = [
        ("done after s", took.as_secs_f64()),
        ("others before, p99 ms", before),
        ("others meanwhile, p99 ms", p99),
        ("others meanwhile, most ms", milliseconds(&during, 1.0)),
        ("a bare sync meanwhile, most ms", probed.as_secs_f64() * 1e3),
        ("CPU taken by the host, %", 100.0 * stolen / all),
        ("p99 grows by the factor", p99 / before),
    ];
    figures.map(|(row, figure)| (row.to_owned(), figure)).into()
}

/// The sorted times of the answers. A record that has to wait for earlier ones counts from when it
/// was due; otherwise a stall of any length would be a single slow record.
fn write_until(targets: &mut [(Connection, Vec<u8>)], is_over: impl Fn() -> bool) -> Vec<Duration> {
    let begun = Instant::now();
    let mut times = Vec::new();
    let mut end = None;
    loop {
        if begun.elapsed() >= TIME_MIN && is_over() {
            end.get_or_insert_with(Instant::now);
        }
        let mut due = begun + INTERVAL * times.len() as u32;
        if end.is_some_and(|end| due > end) {
            break;
        }
        if let Some(early) = due.checked_duration_since(Instant::now()) {
            thread::sleep(early);
            due = Instant::now();
        }
        let (connection, request) = &mut targets[times.len() % targets.len()];
        connection.produce(TOPIC, [&request[..]], 1);
        times.push(due.elapsed());
    }
    times.sort();
    times
}

/// The longest time that the machine itself takes to wake a thread and to sync a sector. A stall
/// that shows here, too, does not come from a broker's threads.
fn probe_until(is_over: impl Fn() -> bool) -> Duration {
    let path = target_dir().join(format!("probe-{}", std::process::id()));
    let file = File::create_new(&path).expect("a file can be made");
    fs::remove_file(path).expect("it can be removed");
    let (begun, mut longest) = (Instant::now(), Duration::ZERO);
    while begun.elapsed() < TIME_MIN || !is_over() {
        let due = Instant::now() + PROBE_INTERVAL;
        thread::sleep(PROBE_INTERVAL);
        file.write_all_at(&[7; 512], 0).expect("the disk has room");
        file.sync_data().expect("the file is synced");
        longest = longest.max(due.elapsed());
    }
    longest
}

/// The time that the host of a virtual machine has kept from it so far, and all time of its CPUs.
fn machine_ticks() -> [f64; 2] {
    let stat = fs::read_to_string("/proc/stat").expect("Linux");
    // The first line has eight kinds of time, and the stolen time is the last of them.
    let kinds = stat.split_whitespace().skip(1).take(8);
    let kinds: Vec<f64> = kinds.map(|ticks| ticks.parse().expect("ticks")).collect();
    [kinds[7], kinds.iter().sum()]
}
