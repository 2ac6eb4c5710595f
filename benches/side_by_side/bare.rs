//! The least that a gigabyte or a record can cost here: loops of system calls, without a broker.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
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
        socket.read_exact(&mut requests)?;
        file.write_all(&requests)?;
        file.sync_data()?;
        socket.write_all(&[0])
    });

    let fetches = FETCH_PASSES * PAYLOAD_BYTES / FETCH_BYTES;
    let fetch = cost(fetches, 1, FETCH_BYTES, |socket, number| {
        socket.read_exact(&mut [0])?;
        let mut position = (number * FETCH_BYTES % PAYLOAD_BYTES) as u64;
        let end = position + FETCH_BYTES as u64;
        while position < end {
            let left = (end - position) as usize;
            rustix::fs::sendfile(&*socket, &file, Some(&mut position), left)?;
        }
        Ok(())
    });
    let (produced, fetched) = (syncs * requests.len(), fetches * FETCH_BYTES);
    [
        produce * 1e9 / produced as f64,
        fetch * 1e9 / fetched as f64,
    ]
}

/// CPU microseconds for a small record that is synced before its answer. The cheapest sync is that
/// of a sector which is written over in place.
pub fn record_cost() -> f64 {
    let (file, mut sector) = (scratch_file(), [0; SECTOR_BYTES]);
    file.write_all_at(&sector, 0).expect("the disk has room");
    let seconds = cost(LATENCY_COUNT, SECTOR_BYTES, 1, |socket, _| {
        socket.read_exact(&mut sector)?;
        file.write_all_at(&sector, 0)?;
        file.sync_data()?;
        socket.write_all(&[0])
    });
    seconds * 1e6 / LATENCY_COUNT as f64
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
    mut serve: impl FnMut(&mut TcpStream, usize) -> std::io::Result<()>,
) -> f64 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut client = TcpStream::connect(listener.local_addr().expect("a port")).expect("a socket");
    let (mut socket, _) = listener.accept().expect("a socket");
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
    let cpu = || cpu_seconds_in(&fs::read_to_string("/proc/thread-self/stat").expect("Linux"));
    let before = cpu();
    for number in 0..count {
        serve(&mut socket, number).expect("a request is served");
    }
    cpu() - before
}
