//! The thread pool that all queries of a process share: one thread for each core but the first.
//!
//! They are neither tokio's workers nor its blocking threads, so no request waits in their queue.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;

type Task = Box<dyn FnOnce() + Send>;

pub(super) static COUNT: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(0, |cores| cores.get() - 1));

static QUEUE: LazyLock<SyncSender<Task>> = LazyLock::new(|| {
    let (sender, receiver) = sync_channel(*COUNT);
    let receiver = Arc::new(Mutex::new(receiver));
    for _ in 0..*COUNT {
        let (builder, tasks) = (thread::Builder::new(), Arc::clone(&receiver));
        // Ignore a failure to spawn: without the thread, queries are only slower.
        drop(
            builder
                .name("query".to_owned())
                .spawn(move || serve(&tasks)),
        );
    }
    sender
});

/// Queues a task on the pool, or drops it if all threads are busy. Its query then does the work.
pub(super) fn spawn(task: Task) {
    drop(QUEUE.try_send(task));
}

fn serve(tasks: &Mutex<Receiver<Task>>) {
    while let Some(task) = tasks.lock().ok().and_then(|tasks| tasks.recv().ok()) {
        // Survive a panic. The task's query fails, since it gets no result.
        drop(catch_unwind(AssertUnwindSafe(task)));
        streamgauge_process::heap::trim();
    }
}
