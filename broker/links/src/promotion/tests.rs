//! Tests the comparison of a mirror with its source.

use std::collections::BTreeMap;

use proptest::prelude::*;
use streamgauge_client::CommittedOffset;
use streamgauge_client::admin::ConfigEntry;
use streamgauge_config::ConfigMap;

use super::compare::{Comparison, Facts, Findings, Group, GroupKind, Log, Replicas, compare};
use crate::offsets::Origin;
use crate::topic_configs::Layers;

fn at(offset: i64) -> CommittedOffset {
    let metadata = "client".to_owned();
    CommittedOffset { offset, metadata }
}

fn log(start: i64, end: i64) -> Log {
    Log {
        starts: vec![start],
        ends: vec![end],
    }
}

/// A mirror that equals its source, with a group that is at offset 5 on both.
fn equal() -> Facts {
    let group = Group {
        name: "billing".to_owned(),
        source: BTreeMap::from([(0, at(5))]),
        here: BTreeMap::from([(0, (at(5), Origin::Copy))]),
        ..Group::default()
    };
    Facts {
        source: log(2, 10),
        earlier_ends: vec![10],
        here: log(2, 10),
        unverified: Vec::new(),
        first_offsets: vec![0],
        replicas: Replicas {
            source: 1,
            here: 1,
            brokers: 3,
            is_set_by_link: false,
        },
        groups: vec![group],
    }
}

/// The source's `retention.ms` is 100.
fn compare_with(facts: &Facts, retention_of_link: Option<&str>) -> Comparison {
    let retention = |value: &str| ConfigMap::from([("retention.ms".to_owned(), value.to_owned())]);
    let source = ConfigEntry {
        name: "retention.ms".to_owned(),
        value: Some("100".to_owned()),
        is_own: true,
    };
    let layers = Layers {
        source: Some(&[source]),
        link: Some(&retention_of_link.map(retention).unwrap_or_default()),
        current: &retention(retention_of_link.unwrap_or("100")),
        managed: None,
        defaults: &ConfigMap::new(),
    };
    compare(facts, layers)
}

/// A letter for each finding: loss, wait, change and difference.
fn letters(found: &Findings) -> String {
    let lists = [
        &found.losses,
        &found.waiting_for,
        &found.changes,
        &found.differences,
    ];
    let all = ["L", "W", "C", "D"].into_iter().zip(lists);
    all.map(|(letter, list)| letter.repeat(list.len()))
        .collect()
}

#[test]
fn each_difference_is_a_loss_a_wait_a_change_or_named() {
    fn ahead(facts: &mut Facts, origin: Origin) {
        facts.groups[0].here.insert(0, (at(8), origin));
    }
    fn unmatched(facts: &mut Facts) -> &mut Group {
        facts.groups[0].kind = GroupKind::Unmatched;
        &mut facts.groups[0]
    }
    fn share(facts: &mut Facts) -> &mut Group {
        let group = &mut facts.groups[0];
        group.kind = GroupKind::Share;
        group.here.insert(0, (at(5), Origin::Unknown));
        group
    }
    type Case = (fn(&mut Facts), &'static str, &'static str);
    let cases: &[Case] = &[
        (|_| (), "", ""),
        (|it| it.here = log(2, 9), "W", "offset 9 of 10"),
        (|it| it.here = log(2, 11), "L", "has lost records"),
        (|it| it.earlier_ends = vec![9], "W", "stop its producers"),
        (|it| it.unverified = vec![0], "W", "verify that partition 0"),
        (
            |it| it.here = log(4, 10),
            "L",
            "offsets 2 to 3 of partition 0",
        ),
        (|it| it.here = log(6, 10), "LL", "has yet to read"),
        (|it| it.here = log(0, 10), "D", "the source has deleted"),
        (
            |it| (it.here, it.first_offsets) = (log(4, 10), vec![4]),
            "D",
            "from: latest",
        ),
        (
            |it| (it.here, it.first_offsets) = (log(4, 10), vec![3]),
            "L",
            "has deleted them",
        ),
        (|it| it.replicas.source = 3, "C", "from 1 to 3"),
        (|it| it.replicas.source = 4, "CD", "3 here and 4"),
        (|it| it.replicas.here = 3, "D", "3 here and 1"),
        (
            |it| (it.replicas.source, it.replicas.is_set_by_link) = (3, true),
            "D",
            "the link",
        ),
        (|it| it.groups[0].is_reading = true, "W", "still reads"),
        (|it| ahead(it, Origin::Copy), "C", "rewound here too"),
        (|it| ahead(it, Origin::Client), "D", "a client committed"),
        (|it| ahead(it, Origin::Unknown), "L", "If it was rewound"),
        (
            |it| it.groups[0].source.clear(),
            "D",
            "no offset on the source",
        ),
        (|it| share(it).here.clear(), "D", "start offsets alone"),
        (|it| share(it).is_reading = true, "WD", "still reads"),
        (
            |it| share(it).source.clear(),
            "DDD",
            "share.auto.offset.reset",
        ),
        (
            |it| drop(share(it).source.insert(0, at(3))),
            "LD",
            "If it was rewound",
        ),
        (
            |it| share(it).has_other_type_here = true,
            "L",
            "only one of",
        ),
        (
            |it| it.groups[0].has_other_type_here = true,
            "L",
            "only one of",
        ),
        (
            |it| it.groups[0].kind = GroupKind::Ignored,
            "D",
            "is ignored",
        ),
        (|it| unmatched(it).has_members_here = true, "", ""),
        (
            |it| unmatched(it).is_reading = true,
            "L",
            "add it to the link",
        ),
        (|it| unmatched(it).here.clear(), "L", "add it to the link"),
    ];
    for (number, (change, expected, text)) in cases.iter().enumerate() {
        let mut facts = equal();
        change(&mut facts);
        let found = compare_with(&facts, None).findings;
        assert_eq!(letters(&found), *expected, "case {number}: {found:?}");
        assert!(
            format!("{found:?}").contains(text),
            "case {number}: {found:?}"
        );
    }
}

#[test]
fn a_share_group_gets_the_start_offset_of_the_source() {
    let mut facts = equal();
    facts.groups[0].kind = GroupKind::Share;
    facts.groups[0].here.clear();
    let comparison = compare_with(&facts, None);
    assert_eq!(comparison.commits, [("billing".to_owned(), 0, at(5))]);
    assert_eq!(comparison.share_groups, ["billing"]);
}

#[test]
fn only_a_shorter_retention_of_the_link_excuses_deleted_records() {
    let here = log(4, 10);
    let facts = Facts { here, ..equal() };
    for (retention, expected) in [("5", "DD"), ("100", "L"), ("-1", "LD")] {
        assert_eq!(
            letters(&compare_with(&facts, Some(retention)).findings),
            expected
        );
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_promotion_that_goes_on_loses_nothing_and_a_silent_one_leaves_no_difference(
        starts in (0..2i64, 0..2i64),
        ends in (3..5i64, 3..5i64),
        replicas in (1..3usize, 1..3usize, 1..3usize),
        there in 0..4i64,
        here in prop::option::of((0..4i64, 0..3usize)),
        is_matched: bool,
    ) {
        let origins = [Origin::Copy, Origin::Client, Origin::Unknown];
        let here = here.map(|(offset, origin)| (at(offset), origins[origin]));
        let mut facts = equal();
        (facts.source, facts.here) = (log(starts.0, ends.0), log(starts.1, ends.1));
        facts.earlier_ends = vec![ends.0];
        (facts.replicas.source, facts.replicas.here, facts.replicas.brokers) = replicas;
        let group = &mut facts.groups[0];
        group.kind = if is_matched { GroupKind::Copied } else { GroupKind::Unmatched };
        group.source = BTreeMap::from([(0, at(there))]);
        group.here = here.iter().map(|it| (0, it.clone())).collect();

        let Comparison { findings, commits, replicas: after, .. } = compare_with(&facts, None);
        if findings.losses.is_empty() && findings.waiting_for.is_empty() {
            let committed = commits.first().map(|(_, _, it)| it.offset);
            let position = committed.or(here.as_ref().map(|(it, _)| it.offset));
            let is_own = here.is_some_and(|(_, origin)| origin == Origin::Client);
            prop_assert!(ends.0 == ends.1 && starts.1 <= starts.0);
            prop_assert!(position == Some(there) || is_own);
            if findings.differences.is_empty() {
                prop_assert_eq!((starts.1, after, position), (starts.0, replicas.0, Some(there)));
            }
        }
    }
}
