//! `WHERE t > now() - INTERVAL …` in a job, against the same query over all records so far.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;

use super::Rig;

/// Each keeps the records of the last 50 ms, and counts them by `k`.
const JOBS: &[&str] = &[
    "from: { topic: e }\nwhere: _timestamp > now() - interval '0.05' second and v > 0\n\
     group_by: [k]\naggregate: { n: count(*), top: max(v) }",
    "sql: SELECT k, count(*) AS n, max(v) AS top FROM e WHERE v > 0 \
     AND CURRENT_TIMESTAMP - INTERVAL '0.049' SECOND <= _timestamp GROUP BY k",
    "from: { topic: e }\njoin: [{ table: u, type: left, on: e.k = u.key }]\n\
     where: e._timestamp > now() - interval '0.05' second and e.v > 0\n\
     group_by: { k: e.k }\naggregate: { n: count(*), top: 'max(e.v + coalesce(u.zero, 0))' }",
];

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn the_rows_are_those_of_the_query_at_the_time_of_the_job(
        job in select(JOBS),
        arrivals in prop::collection::vec((0..3i32, 0..5i32, 0..12i64, 0..70i64, 0..3), 0..60),
    ) {
        let (mut rig, mut now, mut records) = (Rig::with_defaults(job), 1_000, Vec::new());
        for (k, v, step, delay, flush) in arrivals {
            now += step;
            rig.send(0, now - delay, &format!("{{'k':{k},'v':{v}}}"));
            records.push((now - delay, k, v));
            if job.contains("join") && v == 0 {
                // The rows that this revises may have expired.
                rig.put(1, now - delay, Some(&k.to_string()), Some("{'zero':0}"));
            }
            if flush > 0 {
                continue;
            }
            rig.move_watermarks(now - 1);
            // A lookup holds back the rows of the current millisecond.
            let waits = |time: i64| job.contains("join") && time == now;
            let mut groups = BTreeMap::new();
            for (_, k, v) in records.iter().filter(|it| it.0 > now - 50 && it.2 > 0 && !waits(it.0)) {
                let (n, top) = groups.entry(k).or_insert((0, v));
                (*n, *top) = (*n + 1, v.max(*top));
            }
            let rows = groups.iter().map(|(k, (n, top))| format!("{{k:{k},n:{n},top:{top}}}"));
            prop_assert_eq!(rig.rows(), Vec::from_iter(rows));
        }
        rig.move_watermarks(now + 49);
        prop_assert_eq!(rig.rows(), [""; 0]);
        // A record changes one row when it comes, and one when it expires.
        let counted = records.iter().filter(|(_, _, v)| *v > 0).count();
        prop_assert!(rig.outputs.results.len() <= 2 * counted);
    }
}
