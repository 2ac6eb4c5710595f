//! A digest has the same effect as its records.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use streamgauge_protocol::batch::BatchBuilder;

use crate::compiled::plan::Plan;
use crate::engine::combine::digest::{Digest, DigestStart, Digester};
use crate::engine::combine::{Combiner, CombinerConfig};
use crate::engine::merge::{Merger, MergerConfig};
use crate::validation::check::compile;

const NOW_MS: i64 = 1_760_000_000_000;
const SOURCES: [i32; 3] = [0, 1, 2];
const COUNTS: &str =
    "group_by: [k]\naggregate: { n: count(*), l: last_value(t) }\nlate: { topic: l }";

fn plan(kind: usize) -> Arc<Plan> {
    let body = match kind {
        0 => format!("{COUNTS}\nwindow: {{ tumbling: 10ms }}"),
        1 => format!("{COUNTS}\nwindow: {{ hopping: 30ms, every: 10ms }}\nallowed_lateness: 10ms"),
        2 => format!("{COUNTS}\nwindow: {{ session: 8ms }}"),
        3 => format!("{COUNTS}\nwindow: {{ tumbling: 10ms }}\ntop: {{ n: 2, by: [n, k] }}"),
        4 => format!("{COUNTS}\ntop: {{ n: 2, by: [n, k] }}").replace("late: { topic: l }", ""),
        _ => "select: [k, t]".to_owned(),
    };
    let text = format!(
        "topic: t\nfrom: {{ topic: s }}\ntime: {{ field: t, unit: ms, max_out_of_orderness: 3ms }}\n\
         where: k > 0\ndead_letter: {{ topic: d }}\n{body}"
    );
    Arc::new(compile("t", &text).unwrap())
}

fn combiner(plan: &Arc<Plan>) -> Combiner<Plan> {
    let config = CombinerConfig {
        empty_cover_interval_ms: 0,
        ..CombinerConfig::new(2, 3)
    };
    let mut combiner = Combiner::new(Arc::clone(plan), config);
    for source in SOURCES {
        combiner.assign_source(source, 0, 0, 0);
    }
    combiner
}

fn digest(plan: &Arc<Plan>, start: &DigestStart, batches: &[(i32, Bytes)]) -> Digest {
    let mut digester = Digester::new(Arc::clone(plan), start.clone());
    for (source, batch) in batches {
        digester
            .read(*source, |combiner| {
                combiner.add_batch(*source, batch, NOW_MS)
            })
            .unwrap();
    }
    let mut bytes = Vec::new();
    digester.finish().encode(&mut bytes);
    Digest::decode(&bytes.into()).unwrap()
}

/// Flushes after each round. With digests, the first batch of a round is still read directly.
fn outputs(plan: &Arc<Plan>, batches: &[(i32, Bytes)], by_digests: bool) -> Vec<String> {
    let mut combiner = combiner(plan);
    let mut mergers =
        [0, 1].map(|at| Merger::new(Arc::clone(plan), at, 3, MergerConfig::default()));
    let mut said = Vec::new();
    for round in batches.chunks(4) {
        let (direct, others) = round.split_at(if by_digests { 1 } else { round.len() });
        for (source, batch) in direct {
            combiner.add_batch(*source, batch, NOW_MS).unwrap();
        }
        let start = combiner.digest_start(&SOURCES);
        assert!(
            combiner
                .add_digest(&start, digest(plan, &start, others), NOW_MS)
                .unwrap()
        );
        said.push(format!(
            "{:?} {:?}",
            combiner.counters().records_in,
            combiner.counters().bad
        ));
        for batch in combiner.flush(0) {
            let merger = &mut mergers[batch.internal_partition as usize];
            let values = Vec::from_iter(batch.records.iter().map(|record| &record[..]));
            let outputs = merger
                .apply(merger.next_offset(), merger.next_offset() + 1, &values)
                .unwrap();
            assert_eq!(merger.counters().rows_for_closed_windows, 0);
            said.push(format!("{outputs:?}"));
        }
    }
    assert!(
        combiner
            .counters()
            .bad
            .keys()
            .all(|reason| !reason.contains("time"))
    );
    said
}

proptest! {
    #[test]
    fn digests_give_the_outputs_of_their_records(
        kind in 0..6usize,
        batches in prop::collection::vec((0..3usize, prop::collection::vec((0..8i64, 0..5u8), 1..6)), 1..40),
    ) {
        let (mut offsets, mut time) = ([0; 3], NOW_MS);
        let batches = Vec::from_iter(batches.into_iter().map(|(source, records)| {
            let mut builder = BatchBuilder::new().base_offset(offsets[source]);
            for (back, key) in records {
                offsets[source] += 1;
                time += 2;
                let end = if key == 4 { "" } else { "}" };
                let value = format!("{{\"t\":{},\"k\":{key}{end}", time - back.pow(3) / 4);
                builder.push(time, None, Some(value.as_bytes()), &[]);
            }
            (SOURCES[source], builder.build().unwrap())
        }));
        let plan = plan(kind);
        prop_assert_eq!(outputs(&plan, &batches, true), outputs(&plan, &batches, false));
    }
}

#[test]
fn a_digest_is_refused_once_the_combiner_has_gone_on() {
    let plan = plan(0);
    let batch = BatchBuilder::new()
        .record(0, None, Some(br#"{"t":1760000000000,"k":1}"#))
        .build()
        .unwrap();
    let is_taken_after = |meanwhile: fn(&mut Combiner<Plan>)| {
        let mut combiner = combiner(&plan);
        let start = combiner.digest_start(&[0]);
        meanwhile(&mut combiner);
        combiner
            .add_digest(&start, digest(&plan, &start, &[(0, batch.clone())]), 0)
            .unwrap()
    };
    assert!(is_taken_after(|combiner| combiner
        .advance_watermark(1, 50)
        .unwrap()));
    assert!(!is_taken_after(|combiner| combiner.skip_to(0, 1).unwrap()));
    assert!(!is_taken_after(|combiner| {
        combiner.advance_watermark(1, 50).unwrap();
        combiner.advance_watermark(2, 50).unwrap();
        // The partition is idle for longer than its grace period.
        combiner.caught_up(0, NOW_MS).unwrap();
        combiner.caught_up(0, i64::MAX).unwrap();
        combiner.has_unread(0).unwrap();
    }));
}
