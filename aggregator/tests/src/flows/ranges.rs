//! Lookups by subnet and by range, against a scan of all versions.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use proptest::prelude::*;
use proptest::sample::select;

use super::Rig;

/// A condition, and the JSON of a value.
type Spelling = (&'static str, fn(i64) -> String);

const BETWEEN: &str = "e.x BETWEEN r.low AND r.high";
const SUBNET: &str = "ip_in_subnet(e.x, r.net)";

/// Each keeps the order of the numbers from 0 to 4,095.
const SPELLINGS: &[Spelling] = &[
    (BETWEEN, |n| (n - 2_000).to_string()),
    (BETWEEN, |n| {
        format!("'{}'", 4_000_000_000_000_000_000 + n * 300)
    }),
    ("r.high >= e.x and not (1 = 2) and e.x >= r.low", |n| {
        format!("{}", n as f64 / 64.0 - 3.0)
    }),
    (BETWEEN, |n| {
        format!(
            "'2026-01-01T{:02}:{:02}:{:02}Z'",
            n / 3_600,
            n / 60 % 60,
            n % 60
        )
    }),
    (BETWEEN, |n| format!("'a common start {n:04}'")),
    (SUBNET, |n| format!("'{}'", ipv4(n))),
    (SUBNET, |n| format!("'[::ffff:{}]:443'", ipv4(n))),
    (SUBNET, |n| {
        format!(
            "'{}'",
            Ipv6Addr::from_bits(0x2001 << 112 | (n as u128) << 76)
        )
    }),
];

fn ipv4(n: i64) -> Ipv4Addr {
    Ipv4Addr::from_bits(10 << 24 | (n as u32) << 6)
}

/// A row with the range of so many bits that has `n`, and that range.
fn row((on, spell): Spelling, n: i64, bits: u32) -> (String, (i64, i64)) {
    if !on.contains("net") {
        let high = (n + (1 << bits) - 2).min(4_095);
        return (
            format!("'low':{},'high':{}", spell(n), spell(high.max(0))),
            (n, high.max(0)),
        );
    }
    let net = match spell(n).starts_with("'2001") {
        true => format!("{}/{}", spell(n).trim_matches('\''), 52 - bits),
        false => format!("{}/{}", ipv4(n), 26 - bits),
    };
    let hosts = (1 << bits) - 1;
    (format!("'net':'{net}'"), (n & !hosts, n | hosts))
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_row_meets_all_ranges_of_its_time_in_whatever_order_they_come(
        spelling in select(SPELLINGS),
        (kind, revises) in (select(&["inner", "left"][..]), any::<bool>()),
        arrivals in prop::collection::vec((0..7u32, 0..4_096i64, 0..13u32, 0..40i64, 0..6), 0..40),
    ) {
        let mut rig = Rig::with_defaults(&format!(
            "from: {{ topic: e }}\ntime: {{ field: t }}\nselect: {{ id: e.id, range: r.id }}\n\
             join: [{{ table: r, type: {kind}, on: \"{}\" }}]\n{}",
            spelling.0,
            if revises { "" } else { "allowed_lateness: 0s" }
        ));
        rig.now_ms = 1_767_225_700_000;
        let (mut versions, mut lookups) = (BTreeMap::new(), Vec::new());
        for (id, &(key, n, bits, time, flush)) in arrivals.iter().enumerate() {
            // Without revisions, only records in order have the results of the query.
            let time = 1_767_225_600_000 + if revises { time * 40 } else { 0 } + id as i64;
            if key < 4 {
                let (fields, range) = row(spelling, n, bits);
                let json = format!("{{'t':{time},'id':{id},{fields}}}");
                rig.put(1, time, Some(&key.to_string()), Some(&json));
                versions.insert((key, time), (id, range));
            } else {
                // Half of the lookups are at the edge of a range.
                let edge = versions.values().nth(bits as usize % 4).filter(|_| n % 2 == 0);
                let edges = edge.map(|(_, (low, high))| [low - 1, *low, *high, high + 1]);
                let n = edges.map_or(n, |it| it[n as usize / 2 % 4].clamp(0, 4_095));
                rig.send(0, time, &format!("{{'t':{time},'id':{id},'x':{}}}", spelling.1(n)));
                lookups.push((id, time, n));
            }
            if flush == 0 {
                rig.move_watermarks(time);
                rig.flush();
            }
        }
        rig.move_watermarks(rig.now_ms);
        let mut expected = Vec::new();
        for (id, time, n) in lookups {
            let valid = (0..4).filter_map(|key| versions.range((key, 0)..=(key, time)).last());
            let found = valid.filter(|(_, (_, (low, high)))| (*low..=*high).contains(&n));
            let mut found = Vec::from_iter(found.map(|(_, (range, _))| range.to_string()));
            if found.is_empty() && kind == "left" {
                found.push("null".to_owned());
            }
            expected.extend(found.iter().map(|range| format!("{{id:{id},range:{range}}}")));
        }
        expected.sort();
        let mut found = match revises {
            true => rig.rows(),
            false => Vec::from_iter(rig.results().iter().map(|it| it[14..].to_owned())),
        };
        found.sort();
        prop_assert_eq!(found, expected);
        prop_assert_eq!(rig.outputs.dead_letters.len(), 0);
    }
}
