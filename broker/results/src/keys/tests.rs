//! Reads by key, against those of a broker that has no index and no memory for rows.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value as Json;
use streamgauge_jobs::log::JobLog;
use streamgauge_jobs::test_util::Random;
use streamgauge_jobs::test_util::memory::MemoryCluster;
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};
use streamgauge_protocol::compression::Compression;
use tempfile::TempDir;

use super::*;
use crate::list::{ListQuery, Order};

const MINUTE: i64 = 60_000;
const T0: i64 = 20_000 * 86_400_000;
const NOW: i64 = T0 + 60 * MINUTE;

const TABLE: &str = "topic: totals\nfrom: { topic: payments }\ngroup_by: [card, shop]\n\
                     aggregate: { total: sum(amount) }\n";
/// The lateness lets results come in any order.
const WINDOWS: &str = "time: record\nwindow: { tumbling: 1m }\nkey: group\nallowed_lateness: 1h\n";
/// As JSON. Several have the same text, or are equal in SQL.
const CARDS: [&str; 14] = [
    "7",
    "\"7\"",
    "\"07\"",
    "7.5",
    "null",
    "\"null\"",
    "true",
    "\"\"",
    "\"a\\\"é\"",
    "1700000000",
    "\"2023-11-14T22:13:20Z\"",
    "89014103211118510720",
    "89014103211118510721",
    "[1]",
];
const SHOPS: [&str; 2] = ["\"amber\"", "3"];

struct World {
    cluster: Arc<MemoryCluster>,
    directory: TempDir,
    results: Results,
    declaration: String,
    partitions: usize,
    /// Makes each value unique.
    written: i64,
    leader_epoch: i32,
}

/// The number of a card and of a shop, a minute, and false for a tombstone.
type Row = (usize, usize, i64, bool);

impl World {
    fn new(has_windows: bool, partitions: usize) -> World {
        let (cluster, directory) = (MemoryCluster::new(), tempfile::tempdir().unwrap());
        let declaration = [TABLE, if has_windows { WINDOWS } else { "" }].concat();
        cluster.create("payments", 1, None);
        cluster.create("totals", partitions, Some(&declaration));
        World {
            results: indexing(&cluster, directory.path()),
            cluster,
            directory,
            declaration,
            partitions,
            written: 0,
            leader_epoch: 0,
        }
    }

    fn restart(&mut self) {
        self.results = indexing(&self.cluster, self.directory.path());
    }

    /// Appends a batch to each partition that has one of the rows.
    fn write(&mut self, rows: &[Row], compression: Compression) {
        let mut batches = BTreeMap::new();
        for (card, shop, minute, has_value) in rows {
            self.written += 1;
            let card_json = CARDS
                .get(*card)
                .map_or(card.to_string(), |it| (*it).to_owned());
            let group = format!("\"card\":{card_json},\"shop\":{}", SHOPS[*shop]);
            let (end_ms, total) = (T0 + minute * MINUTE, self.written);
            let end = timestamp_text(end_ms);
            let value = format!("{{\"window_end\":\"{end}\",{group},\"total\":{total}}}");
            // A nested value is NULL for listings, so it belongs to that partition.
            let owner = if card_json == "[1]" { 4 } else { *card };
            let batch = batches.entry(owner % self.partitions).or_insert_with(|| {
                (BatchBuilder::new().compression(compression)).leader_epoch(self.leader_epoch)
            });
            let (key, value) = (
                format!("{{{group}}}"),
                has_value.then_some(value.as_bytes()),
            );
            batch.push(end_ms - 1, Some(key.as_bytes()), value, &[]);
        }
        for (partition, batch) in batches {
            (self.cluster.partition("totals", partition)).append_committed(batch.build().unwrap());
        }
    }

    /// Writes a row for each of these numbers of cards.
    fn write_cards(&mut self, cards: Range<usize>) {
        let rows = Vec::from_iter(cards.map(|card| (card, 0, 1, true)));
        self.write(&rows, Compression::None);
    }

    async fn total_of(&self, card: usize) -> Option<i64> {
        let (rows, _) = list(&self.results, of_card(card)).await;
        serde_json::from_slice::<Json>(rows.first()?).unwrap()["total"].as_i64()
    }

    /// The runs and the manifest.
    fn files(&self) -> Vec<PathBuf> {
        let topics = fs::read_dir(self.directory.path().join("keys"));
        let topics = topics.into_iter().flatten().map(|it| it.unwrap().path());
        let files = topics.flat_map(|it| fs::read_dir(it).unwrap());
        Vec::from_iter(BTreeSet::from_iter(files.map(|it| it.unwrap().path())))
    }
}

/// The paused clock advances only once the work in the background is done.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

fn indexing(cluster: &Arc<MemoryCluster>, directory: &Path) -> Results {
    let results = Results::new(cluster.clone());
    drop(results.cache_in(directory.to_owned()));
    results
}

fn scanning(cluster: &Arc<MemoryCluster>) -> Results {
    let mut results = Results::new(cluster.clone());
    results.bytes_max = 0;
    results
}

fn of_card(card: usize) -> ListQuery {
    ListQuery {
        after_ms: i64::MIN,
        until_ms: i64::MAX,
        order: Order::NewestFirst,
        results_max: 100,
        place: None,
        filter: GroupFilter {
            values: vec![(0, card.to_string()), (1, "amber".to_owned())],
            part: None,
        },
    }
}

/// The rows of all pages, and the total of a table.
async fn list(results: &Results, mut request: ListQuery) -> (Vec<Bytes>, Option<usize>) {
    let (topic, mut found) = (results.topic("totals").unwrap(), Vec::new());
    loop {
        let (page, total) = match topic.is_table() {
            true => {
                let rows = results
                    .list_rows(&topic, request.clone(), NOW)
                    .await
                    .unwrap();
                (rows.list, rows.total)
            }
            false => (results.list(&topic, request.clone()).await.unwrap(), None),
        };
        found.extend(page.results);
        if page.next.is_none() {
            return (found, total);
        }
        request.place = page.next;
    }
}

fn random_request(random: &mut Random, has_windows: bool) -> ListQuery {
    let label = |json: &str| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
    let mut values = Vec::new();
    for (column, known) in [&CARDS[..], &SHOPS[..]].into_iter().enumerate() {
        for _ in 0..=random.below(3) {
            let json = known[random.below(known.len() as u64) as usize];
            values.push((column, label(json)));
        }
    }
    let mut time = |open| match random.below(4) {
        0 => T0 + random.below(12) as i64 * MINUTE,
        _ => open,
    };
    ListQuery {
        after_ms: time(i64::MIN),
        until_ms: time(i64::MAX),
        order: match has_windows && random.below(2) == 0 {
            true => Order::OldestFirst,
            false => Order::NewestFirst,
        },
        results_max: 1 + random.below(6) as usize,
        place: None,
        filter: GroupFilter {
            values,
            part: (random.below(8) == 0).then(|| "7".to_owned()),
        },
    }
}

/// Writes, and then lets one thing happen to the logs, the broker or its files.
async fn change(world: &mut World, random: &mut Random) {
    for _ in 0..random.below(4) {
        let rows = Vec::from_iter((0..random.below(25)).map(|_| {
            let (card, shop) = (random.below(CARDS.len() as u64 + 4), random.below(2));
            (
                card as usize,
                shop as usize,
                random.below(12) as i64,
                random.below(5) > 0,
            )
        }));
        world.write(
            &rows,
            [Compression::None, Compression::Lz4][random.below(2) as usize],
        );
    }
    let partition = random.below(world.partitions as u64) as usize;
    let log = world.cluster.partition("totals", partition);
    match random.below(14) {
        0 | 1 => log.compact(),
        2 => {
            let offset = random.below(log.stable_offset() as u64 + 1) as i64;
            log.delete_records(offset).await.unwrap();
        }
        3 | 4 => {
            settle().await;
            world.restart();
        }
        5 => {
            settle().await;
            world.cluster.delete("totals");
            (world.cluster).create("totals", world.partitions, Some(&world.declaration));
        }
        6 => {
            settle().await;
            let mut files = world.files();
            files.sort_by_key(|it| it.metadata().unwrap().len());
            let [number, at] = [(); 2].map(|()| random.below(1 << 20) as usize);
            if let Some(file) = files.get(number % files.len().max(1)) {
                let mut bytes = fs::read(file).unwrap();
                let at = at % (bytes.len() + 1);
                match bytes.get_mut(at).filter(|_| at.is_multiple_of(2)) {
                    Some(byte) => *byte ^= 1,
                    None => bytes.truncate(at),
                }
                fs::write(file, bytes).unwrap();
            }
            // A second failure within this time would turn the index off.
            tokio::time::advance(Duration::from_secs(130)).await;
        }
        7 => world.leader_epoch += 1,
        // The index follows and rebuilds by itself.
        8 => sleep(2 * FOLLOW_INTERVAL).await,
        _ => {}
    }
}

#[tokio::test(start_paused = true)]
async fn reads_by_key_equal_those_of_a_scan() {
    let mut rows = 0;
    for seed in 0..test_scale::count(10, 200) {
        let (mut random, has_windows) = (Random(seed), seed % 2 == 1);
        let mut world = World::new(has_windows, 1 + random.below(3) as usize);
        for step in 0..20 {
            change(&mut world, &mut random).await;
            for _ in 0..random.below(4) {
                let request = random_request(&mut random, has_windows);
                let (found, total) = list(&world.results, request.clone()).await;
                let (expected, _) = list(&scanning(&world.cluster), request.clone()).await;
                assert_eq!(found, expected, "seed {seed}, step {step}: {request:?}");
                assert_eq!(total, (!has_windows).then_some(found.len()), "seed {seed}");
                rows += found.len();
            }
        }
        assert_eq!(lock(&world.results.tables).known.len(), 0, "seed {seed}");
    }
    assert!(rows > 200, "{rows}");
}

#[tokio::test(start_paused = true)]
async fn a_key_that_has_moved_to_another_partition_keeps_its_row() {
    let mut world = World::new(false, 2);
    let rows = [true, true, true, false].map(|has_value| (100, 0, 1, has_value));
    world.write(&rows, Compression::None);
    world.cluster.grow("totals", 3);
    world.partitions = 3;
    world.write(&[(100, 0, 1, true)], Compression::None);
    assert_eq!(world.total_of(100).await, Some(5));
    assert_eq!(
        list(&scanning(&world.cluster), of_card(100)).await.0.len(),
        1
    );
    let (topic, filter) = (world.results.topic("totals").unwrap(), of_card(100).filter);
    let found = world.results.records_by_key(&topic, &filter).await.unwrap();
    let counts = found.unwrap().into_iter().map(|it| it.batches.len());
    assert_eq!(Vec::from_iter(counts), [0, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn an_index_is_kept_through_a_restart_and_compaction() {
    let mut world = World::new(false, 1);
    world.write_cards(100..128);
    assert_eq!(world.total_of(105).await, Some(6));
    let files = world.files();
    // The last indexed record is removed.
    world.write_cards(127..128);
    world.cluster.partition("totals", 0).compact();
    world.restart();
    assert_eq!(world.total_of(127).await, Some(29));
    assert!(files.len() > 1 && world.files() == files, "{files:?}");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_index_is_built_again() {
    for is_manifest in [false, true] {
        let mut world = World::new(false, 1);
        world.write_cards(100..128);
        assert_eq!(world.total_of(100).await, Some(1));
        let files = world.files().into_iter();
        for file in files.filter(|it| it.ends_with("manifest") == is_manifest) {
            let mut bytes = fs::read(&file).unwrap();
            // In a run, that is the offset of an entry.
            let at = bytes.len() - 8;
            bytes[at] ^= 1;
            fs::write(file, bytes).unwrap();
        }
        world.restart();
        for card in 100..128 {
            assert_eq!(world.total_of(card).await, Some(card as i64 - 99));
        }
        assert_eq!(lock(&world.results.tables).known.len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_index_of_records_that_a_recovery_has_replaced_is_not_used() {
    for (restarts, cards, compacts) in [
        (false, 200..203, false),
        (true, 200..240, false),
        (true, 200..240, true),
    ] {
        let mut world = World::new(false, 1);
        world.write_cards(50..51);
        world.write_cards(100..130);
        assert_eq!(world.total_of(100).await, Some(2));
        let log = world.cluster.partition("totals", 0);
        log.rewind(1);
        // With the records, the entry shows the change; without them, the epoch does.
        world.leader_epoch += i32::from(compacts);
        world.write_cards(cards.clone());
        if compacts {
            world.write_cards(cards.start + 1..cards.end);
            log.compact();
        }
        if restarts {
            world.restart();
        }
        assert_eq!(
            [world.total_of(200).await, world.total_of(100).await],
            [Some(32), None]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_entries_of_removed_records_and_of_deleted_topics_leave_the_disk() {
    let mut world = World::new(false, 1);
    let log = world.cluster.partition("totals", 0);
    for first in (100..2_100).step_by(20) {
        log.delete_records(log.stable_offset()).await.unwrap();
        world.write_cards(first..first + 20);
        assert!(world.total_of(first).await.is_some());
        sleep(FOLLOW_INTERVAL).await;
    }
    settle().await;
    let bytes: u64 = world
        .files()
        .iter()
        .map(|it| it.metadata().unwrap().len())
        .sum();
    assert!((1..8_000).contains(&bytes), "{bytes}");
    world.cluster.delete("totals");
    let sweeping = world.results.cache_in(world.directory.path().to_owned());
    (tokio::time::timeout(2 * SWEEP_INTERVAL, sweeping).await).unwrap_err();
    assert_eq!(world.files(), [] as [PathBuf; 0]);
}

#[tokio::test(start_paused = true)]
async fn without_a_usable_directory_rows_are_scanned() {
    let mut world = World::new(false, 1);
    fs::write(world.directory.path().join("keys"), "").unwrap();
    world.write_cards(100..130);
    assert_eq!(world.total_of(129).await, Some(30));
    assert_eq!(lock(&world.results.tables).known.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_query_gets_all_spellings_of_a_key_unless_a_record_contradicts_its_own() {
    let mut world = World::new(false, 1);
    world.write_cards(0..CARDS.len());
    world.write_cards(0..1);
    let offsets = async |card: &str| {
        let filter = GroupFilter {
            values: vec![(0, card.to_owned()), (1, "amber".to_owned())],
            part: None,
        };
        let topic = world.results.topic("totals").unwrap();
        let found = world
            .results
            .records_by_key(&topic, &filter)
            .await
            .unwrap()?;
        let offset = |batch| BatchRecords::open(batch, 0).unwrap().header().base_offset;
        Some(Vec::from_iter(found[0].batches.iter().map(offset)))
    };
    assert_eq!(offsets("7.0").await, Some(vec![1, 2, 14]));
    assert_eq!(offsets("1700000000000").await, Some(vec![9, 10]));
    assert_eq!(offsets("89014103211118510720").await, Some(vec![11]));
    assert_eq!(offsets("8").await, Some(vec![]));
    let (key, value) = (
        br#"{"card":7,"shop":"amber"}"#,
        br#"{"card":8,"shop":"amber"}"#,
    );
    let batch = BatchBuilder::new().record(T0, Some(key), Some(value));
    let log = world.cluster.partition("totals", 0);
    log.append_committed(batch.build().unwrap());
    assert_eq!(offsets("7").await, None);
    log.delete_records(log.stable_offset()).await.unwrap();
    assert_eq!(offsets("7").await, Some(vec![]));
}
