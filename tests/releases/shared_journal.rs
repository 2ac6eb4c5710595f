//! The journal that all shards share, from level 34 on. As in [`crate::journal`], it has the only
//! copy of acknowledged writes, here of a partition on each shard.

use std::path::{Path, PathBuf};

use streamgauge_tests::broker::{Broker, only_streamgauge};

use crate::journal::{check_only_in_journal, lose_unsynced};
use crate::links::expect;
use crate::{SETTINGS, here, kept_level, level, levels_from, pack, say, unpack};

const FIRST_LEVEL: i16 = 34;

/// Neighbouring partitions go to different shards, so each shard has one.
const SHARDS: i64 = 4;

/// Each log that loses its last writes, with a text from the last of them.
const LOST: [(&str, &str); 4] = [
    ("orders-0", r#""n":3}"#),
    ("orders-1", r#""n":13}"#),
    ("orders-2", r#""n":23}"#),
    ("orders-3", r#""n":33}"#),
];

fn archive(level: i16) -> PathBuf {
    here().join(format!("{level}-shared-journal-killed.tar.gz"))
}

fn start(prepare: impl FnOnce(&Path)) -> Broker {
    let shards = format!("streamgauge.shards={SHARDS}");
    let settings = [&SETTINGS[1..], &[&shards]].concat();
    level::open("releases-shared-journal", &settings, prepare)
}

/// Writes a record to each partition. Its `n` has the partition and the round as digits.
fn produce(broker: &Broker, round: i64) {
    for partition in 0..SHARDS {
        let record = format!("{{\"n\":{}}}\n", 10 * partition + round);
        let command = format!("produce orders --partition {partition}");
        say(broker, &command, &record);
    }
}

fn upgrade(level: i16) {
    let mut broker = start(|data| {
        unpack(&archive(level), data);
        check_only_in_journal(data, &LOST);
        for shard in 1..SHARDS {
            let directory = data.join(format!("raft-state-{shard}"));
            assert!(directory.exists() && !directory.join("journal-0").exists());
        }
    });
    let check = |broker: &Broker| {
        let all = (0..SHARDS).flat_map(|partition| 10 * partition..=10 * partition + 4);
        expect(broker, "orders", all);
    };
    produce(&broker, 4);
    check(&broker);
    broker.kill_and_restart();
    check(&broker);
    level::raise_and_restart(&mut broker);
    check(&broker);
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    let mut broker = start(|_| ());
    say(&broker, &format!("topic create orders -p {SHARDS}"), "");
    produce(&broker, 0);
    // A journal's file is freed after 10 s. The restart gives the last writes all of that time.
    broker.stop();
    broker.restart();
    produce(&broker, 1);
    lose_unsynced(&mut broker, &LOST, |broker| {
        produce(broker, 2);
        produce(broker, 3);
    });
    pack(&broker, &archive(kept_level()));
    drop(broker);
    upgrade(kept_level());
}

#[test]
fn the_writes_of_all_shards_come_back_from_one_journal() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        upgrade(level);
    }
}
