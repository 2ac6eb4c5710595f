//! Keeps a broker's files out of the page cache, as if they were much larger than the memory.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use streamgauge_benches::server::{Server, files_below};

const INTERVAL: Duration = Duration::from_millis(20);

/// Evicts the files again and again, until it is dropped.
pub struct Eviction(Option<(Sender<()>, JoinHandle<()>)>);

impl Eviction {
    pub fn start(server: &Server) -> Eviction {
        let (process_id, directory) = (server.process_id(), server.data_dir());
        if let Err(error) = evict(process_id, &directory) {
            eprintln!("pages that the broker has mapped stay in the cache: {error}");
        }
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                _ = evict(process_id, &directory);
            }
        });
        Eviction(Some((stop, thread)))
    }
}

impl Drop for Eviction {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            thread.join().expect("evicting does not panic");
        }
    }
}

fn evict(process_id: u32, directory: &Path) -> std::io::Result<()> {
    let unmapped = page_out(process_id, directory);
    for file in files_below(directory).iter().flat_map(File::open) {
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    unmapped
}

/// `posix_fadvise` skips mapped pages, and the broker maps its logs. This needs CAP_SYS_NICE.
fn page_out(process_id: u32, directory: &Path) -> std::io::Result<()> {
    let pid = Pid::from_raw(process_id as i32).expect("a process id");
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    let maps = fs::read_to_string(format!("/proc/{process_id}/maps"))?;
    let directory = directory.canonicalize()?;
    let is_log = |line: &&str| line.contains(&*directory.to_string_lossy());
    for line in maps.lines().filter(is_log) {
        let bounds = line.split([' ', '-']).take(2);
        let bounds = Vec::from_iter(bounds.map(|it| usize::from_str_radix(it, 16).expect(line)));
        let range = libc::iovec {
            iov_base: bounds[0] as *mut libc::c_void,
            iov_len: bounds[1] - bounds[0],
        };
        let (call, fd) = (libc::SYS_process_madvise, process.as_raw_fd());
        // SAFETY: the call reads one `iovec`, whose addresses are those of the other process.
        if unsafe { libc::syscall(call, fd, &raw const range, 1_usize, libc::MADV_PAGEOUT, 0) } < 0
        {
            let error = std::io::Error::last_os_error();
            // Otherwise the file was unmapped meanwhile.
            if error.raw_os_error() != Some(libc::ENOMEM) {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Reads a broker's files into the page cache.
pub fn fill(server: &Server) {
    for mut file in files_below(&server.data_dir()).iter().flat_map(File::open) {
        _ = std::io::copy(&mut file, &mut std::io::sink());
    }
}

/// The bytes that the broker has read from the disk so far.
pub fn bytes_read(server: &Server) -> u64 {
    let counts = fs::read_to_string(format!("/proc/{}/io", server.process_id()));
    let counts = counts.expect("the broker is running");
    let count = counts
        .lines()
        .find_map(|it| it.strip_prefix("read_bytes: "));
    count.and_then(|it| it.parse().ok()).expect("a count")
}
