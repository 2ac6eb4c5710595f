//! Runs work that waits for a disk, or computes for long, without holding up a tokio worker.
//!
//! On a single-threaded runtime the work runs inline. The simulators use such runtimes: their disks
//! never wait, and they could not order the work of another thread. So the work must not wait for
//! another task of its runtime.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, block_in_place, spawn_blocking};

/// Runs `work` on a blocking thread, where it keeps running if the caller is cancelled.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    match is_single_threaded() {
        true => Ok(work()),
        false => spawn_blocking(work).await,
    }
}

/// Runs borrowing `work` on this thread, while another thread takes over the worker's tasks.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match is_single_threaded() {
        true => work(),
        false => block_in_place(work),
    }
}

fn is_single_threaded() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn a_single_thread_does_the_work_itself() {
        let id = || thread::current().id();
        assert_eq!([run(id).await.unwrap(), in_place(id)], [id(); 2]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_goes_on_while_the_work_waits_for_it() {
        let wait_for_task = || {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(7) });
            receiver.recv_timeout(std::time::Duration::from_secs(60))
        };
        let both = async move { [run(wait_for_task).await.unwrap(), in_place(wait_for_task)] };
        assert_eq!(tokio::spawn(both).await.unwrap(), [Ok(7); 2]);
    }
}
