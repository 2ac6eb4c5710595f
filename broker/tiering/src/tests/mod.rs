//! Archivers and readers over real logs, with a store in memory that fails.

mod costs;
mod histories;
pub(crate) mod memory_store;
mod replicas;
mod restores;
mod throttled;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::ids::to_base64;
use streamgauge_replica::shard::tiers::RemoteError;
use streamgauge_storage::log::remote::Extent;
use uuid::Uuid;

use self::memory_store::{FIRST_EPOCH, Fault, MemoryStore};
use crate::cache::{Cache, Part};
use crate::deleted_topics::{delete_if_marked, mark};
use crate::epochs::{Fence, Marker};
use crate::tree;

#[tokio::test]
async fn only_the_folder_of_a_topic_that_was_seen_deleted_is_deleted() {
    let store = &MemoryStore::claimed();
    let epoch = FIRST_EPOCH;
    let fence = Fence { store, epoch };
    let ids = [7, 8, 9].map(Uuid::from_u128);
    let [deleted, unknown] = [ids[0], ids[1]].map(to_base64);
    for folder in [&deleted, &unknown] {
        store.insert(&format!("{folder}/0/0/a.log"), vec![7; 10].into());
    }
    assert_eq!(delete_if_marked(fence, &deleted).await, Ok(false));
    // The third topic has no objects, and gets no marker.
    let seen = HashSet::from([ids[0], ids[2]]);
    mark(fence, &seen).await.unwrap();
    assert_eq!(delete_if_marked(fence, &deleted).await, Ok(true));
    assert_eq!(delete_if_marked(fence, &unknown).await, Ok(false));
    let mut names = store.names();
    names.retain(|name| !name.starts_with("epochs/"));
    assert_eq!(names, [format!("{unknown}/0/0/a.log")]);
}

#[tokio::test]
async fn neither_cluster_deletes_a_topic_that_a_restore_has_brought_back() {
    let (store, id) = (&MemoryStore::claimed(), Uuid::from_u128(7));
    let (topic, mut epoch) = (to_base64(id), FIRST_EPOCH);
    store.insert(&format!("{topic}/0/0/a.log"), vec![7; 10].into());
    let old = Fence { store, epoch };
    mark(old, &HashSet::from([id])).await.unwrap();
    epoch.number += 1;
    let new = Fence { store, epoch };
    new.mark(Marker::Claimed).await.unwrap();
    assert!(delete_if_marked(old, &topic).await.is_err());
    new.mark(Marker::Active).await.unwrap();
    assert_eq!(delete_if_marked(new, &topic).await, Ok(false));
    assert_eq!(store.objects().len(), 1);
}

#[test]
fn the_root_stays_small_however_many_objects_there_are() {
    let mut root = Vec::new();
    for number in 0..100_000 {
        let object = Extent {
            level: 0,
            id: 0,
            sequence: 0,
            base_offset: number,
            end_offset: number + 1,
            position: number.unsigned_abs(),
            bytes: 1,
            index_bytes: 0,
            max_timestamp: 0,
            uploaded_ms: 0,
        };
        let pages = tree::append(&mut root, object, 32);
        assert!(pages.iter().all(|(page, _)| page.end_offset == number + 1));
        assert!(root.len() <= 4 * 31);
    }
    assert_eq!(root.iter().map(|it| it.bytes).sum::<u64>(), 100_000);
}

#[tokio::test(start_paused = true)]
async fn a_download_outlives_its_reader_and_the_cache_keeps_its_bound() {
    let store = Arc::new(MemoryStore::default());
    store.insert("a", vec![7; 1_000_000].into());
    store.set_fault(Fault::Slow);
    let access = store.access();
    let cache = Cache::new(access.clone(), 50_000);
    for from in (0..1_000_000).step_by(10_000) {
        let part = Part {
            name: "a".to_owned(),
            bytes: from..from + 10_000,
        };
        let get = || cache.get(part.clone(), Some(&Arc::default()), Some);
        assert_eq!([get(), get()], [const { Err(RemoteError::Pending) }; 2]);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(get().map(|it| it.len()), Ok(10_000));
        assert!((1..=50_000).contains(&access.status.cached_bytes()));
    }
    assert_eq!(access.status.downloaded_bytes.get(), 1_000_000);
}

#[tokio::test(start_paused = true)]
async fn adjacent_parts_are_read_ahead_in_one_request_and_fail_alone() {
    let store = Arc::new(MemoryStore::default());
    store.insert("a", Vec::from_iter(0..60u8).into());
    let cache = Cache::new(store.access(), 50_000);
    let decode = |content: Bytes| content.first().copied().filter(|first| *first != 40);
    let get = |from: u64| {
        let (name, bytes) = ("a".to_owned(), from..from + 10);
        cache.get(Part { name, bytes }, Some(&Arc::default()), decode)
    };
    assert_eq!(get(20), Err(RemoteError::Pending));
    for _ in 0..2 {
        let ranges = (0..6).map(|it| (it * 10..it * 10 + 10, decode));
        cache.read_ahead("a", ranges.collect());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut runs = store.runs();
    runs.sort_unstable();
    assert_eq!(runs, [1, 2, 3]);
    assert_eq!([0, 10, 20, 30, 50].map(get), [0, 10, 20, 30, 50].map(Ok));
    assert!(matches!(get(40), Err(RemoteError::Failed(_))));
}
