//! The least that a gigabyte or a record can cost here: loops of system calls, without a broker.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, mpsc};
use std::thread;

use streamgauge_benches::server::{cpu_seconds_in, settle};
use streamgauge_tests::fetch::target_dir;

use crate::{BATCH_BYTES, FETCH_PASSES, IN_FLIGHT, LATENCY_COUNT, PAYLOAD_BYTES};

const FETCH_BYTES: usize = 1 << 20;
const SECTOR_BYTES: usize = 512;

/// CPU seconds for a gigabyte that is produced, and for one that is fetched.
pub fn costs() -> [f64; 2] {
    let mut file = scratch_file();

    // At best, all requests in flight share one write and one sync.
    let mut requests = vec![0; IN_FLIGHT * BATCH_BYTES];
    let syncs = PAYLOAD_BYTES.div_ceil(requests.len());
    let produce = cost(syncs, requests.len(), 1, |socket, _| {
        socket.as_ref().read_exact(&mut requests)?;
        file.write_all(&requests)?;
        file.sync_data()?;
        socket.as_ref().write_all(&[0])
    });

    let fetches = FETCH_PASSES * PAYLOAD_BYTES / FETCH_BYTES;
    let fetch = cost(fetches, 1, FETCH_BYTES, |socket, number| {
        socket.as_ref().read_exact(&mut [0])?;
        let mut position = (number * FETCH_BYTES % PAYLOAD_BYTES) as u64;
        let end = position + FETCH_BYTES as u64;
        while position < end {
            let left = (end - position) as usize;
            rustix::fs::sendfile(socket, &file, Some(&mut position), left)?;
        }
        Ok(())
    });
    let (produced, fetched) = (syncs * requests.len(), fetches * FETCH_BYTES);
    [
        produce * 1e9 / produced as f64,
        fetch * 1e9 / fetched as f64,
    ]
}

/// CPU microseconds for a small record that is synced before its answer. One thread appends it to a
/// log. A second one writes it over a sector in place, which is the cheapest sync, and answers.
pub fn record_cost() -> f64 {
    let (mut log, journal, mut sector) = (scratch_file(), scratch_file(), [0; SECTOR_BYTES]);
    journal.write_all_at(&sector, 0).expect("the disk has room");
    let (records, queue) = mpsc::channel::<(Arc<TcpStream>, [u8; SECTOR_BYTES])>();
    let syncs = thread::spawn(move || {
        for (socket, sector) in queue {
            journal.write_all_at(&sector, 0)?;
            journal.sync_data()?;
            socket.as_ref().write_all(&[0])?;
        }
        std::io::Result::Ok(thread_seconds())
    });
    let seconds = cost(LATENCY_COUNT, SECTOR_BYTES, 1, |socket, _| {
        socket.as_ref().read_exact(&mut sector)?;
        log.write_all(&sector)?;
        (records.send((Arc::clone(socket), sector))).map_err(std::io::Error::other)
    });
    drop(records);
    let of_syncs = syncs.join().expect("no panic").expect("a sync");
    (seconds + of_syncs) * 1e6 / LATENCY_COUNT as f64
}

fn thread_seconds() -> f64 {
    cpu_seconds_in(&fs::read_to_string("/proc/thread-self/stat").expect("Linux"))
}

fn scratch_file() -> File {
    let path = target_dir().join(format!("bare-{}", std::process::id()));
    let file = File::create_new(&path).expect("a file can be made");
    fs::remove_file(path).expect("it can be removed");
    file
}

/// Serves requests of a client on this thread, and returns its CPU seconds.
fn cost(
    count: usize,
    request_bytes: usize,
    answer_bytes: usize,
    mut serve: impl FnMut(&Arc<TcpStream>, usize) -> std::io::Result<()>,
) -> f64 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut client = TcpStream::connect(listener.local_addr().expect("a port")).expect("a socket");
    let socket = Arc::new(listener.accept().expect("a socket").0);
    for end in [&client, &socket] {
        end.set_nodelay(true).expect("a socket option");
    }
    settle();
    thread::spawn(move || {
        let (request, mut answer) = (vec![7; request_bytes], vec![0; answer_bytes]);
        for _ in 0..count {
            client.write_all(&request).expect("a request is taken");
            client.read_exact(&mut answer).expect("an answer");
        }
    });
    let before = thread_seconds();
    for number in 0..count {
        serve(&socket, number).expect("a request is served");
    }
    thread_seconds() - before
}
