//! A journal that has the only copy of acknowledged writes, from level 33 on.
//!
//! SIGKILL alone loses nothing of a segment, because the page cache has it. So `keep` also cuts the
//! bytes that were synced only in the journal, as a power loss would.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use streamgauge_tests::broker::{Broker, only_streamgauge};

use crate::links::{expect, produce};
use crate::{SETTINGS, here, kept_level, level, levels_from, pack, say, unpack};

const FIRST_LEVEL: i16 = 33;

/// The last record of `orders` that stays in its segment, and the last one in the journal.
const LAST_SYNCED: i64 = 2;
const LAST: i64 = 8;

/// Each log that loses its last writes, with a text from the last of them.
const LOST: [(&str, &str); 4] = [
    ("orders-0", r#""n":8}"#),
    ("returns-0", r#""n":21}"#),
    ("__consumer_offsets-0", "last-readers"),
    ("__cluster_metadata-0", "123456789"),
];

fn archive(level: i16) -> PathBuf {
    here().join(format!("{level}-journal-killed.tar.gz"))
}

fn segment(data: &Path, log: &str) -> PathBuf {
    data.join(log).join(format!("{:020}.log", 0))
}

/// Asserts that the journal has the last writes, and that their segments do not.
pub fn check_only_in_journal(data: &Path, lost: &[(&str, &str)]) {
    let has = |file: PathBuf, text: &str| {
        String::from_utf8_lossy(&fs::read(file).expect("a file")).contains(text)
    };
    let journal = ["journal-0", "journal-1"].map(|name| data.join("raft-state-0").join(name));
    for (log, text) in lost {
        assert!(!has(segment(data, log), text), "{log} has {text}");
        let is_copied = journal.iter().any(|file| has(file.clone(), text));
        assert!(is_copied, "the journal lacks {text}");
    }
}

/// Runs `write`, kills the broker, and cuts the segments of these logs back to where they were.
pub fn lose_unsynced(broker: &mut Broker, lost: &[(&str, &str)], write: impl FnOnce(&Broker)) {
    let segments = Vec::from_iter(lost.iter().map(|(log, _)| {
        let path = segment(&broker.data_dir(), log);
        let file = File::options().write(true).open(path).expect("a segment");
        (file.metadata().expect("its length").len(), file)
    }));
    write(broker);
    broker.kill();
    for (length, file) in segments {
        file.set_len(length).expect("the segment can be cut");
    }
}

fn upgrade(level: i16) {
    let mut broker = level::open("releases-journal", &SETTINGS, |data| {
        unpack(&archive(level), data);
        check_only_in_journal(data, &LOST);
    });
    // A record that the journal did not bring back would give its offset to the next one.
    let next = LAST + 1;
    produce(&broker, "orders", next..=next);
    produce(&broker, "returns", 22..=22);
    check(&broker);
    let read = say(&broker, "consume orders --group last-readers -n 1", "");
    assert!(read.contains(r#""n":5}"#), "the group goes on: {read}");
    // This version has begun a journal of its own, so the segments must have everything.
    broker.kill_and_restart();
    check(&broker);
    level::raise_and_restart(&mut broker);
    check(&broker);
}

fn check(broker: &Broker) {
    let all = 0..=LAST + 1;
    assert_eq!(expect(broker, "orders", all.clone()), Vec::from_iter(all));
    assert_eq!(expect(broker, "returns", 20..=22), [0, 1, 2]);
    let described = say(broker, "topic describe returns", "");
    assert!(described.contains("123456789"), "{described}");
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    let mut broker = Broker::start_with("releases-keep-journal", &SETTINGS);
    say(&broker, "topic create orders", "");
    say(&broker, "topic create returns", "");
    produce(&broker, "orders", 0..=LAST_SYNCED);
    // Creates the log of committed offsets.
    let first = "consume orders --group first-readers --from-beginning -n 1";
    say(&broker, first, "");
    // A journal's file is freed after 10 s. The restart gives the last writes all of that time.
    broker.stop();
    broker.restart();
    say(&broker, "consume orders --group first-readers -n 1", "");
    produce(&broker, "returns", 20..=20);

    lose_unsynced(&mut broker, &LOST, |broker| {
        for n in LAST_SYNCED + 1..=LAST {
            produce(broker, "orders", n..=n);
        }
        produce(broker, "returns", 21..=21);
        let last = "consume orders --group last-readers --from-beginning -n 5";
        say(broker, last, "");
        say(broker, "topic alter returns -c segment.bytes=123456789", "");
    });
    pack(&broker, &archive(kept_level()));
    upgrade(kept_level());
}

#[test]
fn acknowledged_writes_come_back_from_the_journal_of_a_release() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        upgrade(level);
    }
}
