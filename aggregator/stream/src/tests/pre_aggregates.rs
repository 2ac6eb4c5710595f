//! A pre-aggregate has the same effect as its records.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use streamgauge_catalog::check::compile;
use streamgauge_formats::decode::columns::ColumnDecoder;
use streamgauge_formats::format::Format;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};

use crate::combine::offset_counts::OffsetCounts;
use crate::combine::pre_aggregate::{PreAggregate, PreAggregateStart, PreAggregator};
use crate::combine::{Combiner, CombinerConfig};
use crate::merge::{Merger, MergerConfig};

const NOW_MS: i64 = 1_760_000_000_000;
const SOURCES: [i32; 3] = [0, 1, 2];
const KINDS: usize = 7;
const COUNTS: &str =
    "group_by: [k]\naggregate: { n: count(*), l: last_value(t) }\nlate: { topic: l }";

fn plan(kind: usize) -> Arc<Plan> {
    let body = match kind {
        0 => format!("{COUNTS}\nwindow: {{ tumbling: 10ms }}"),
        1 => format!("{COUNTS}\nwindow: {{ hopping: 30ms, every: 10ms }}\nallowed_lateness: 10ms"),
        2 => format!("{COUNTS}\nwindow: {{ session: 8ms }}"),
        3 => format!("{COUNTS}\nwindow: {{ tumbling: 10ms }}\ntop: {{ n: 2, by: [n, k] }}"),
        4 => format!("{COUNTS}\ntop: {{ n: 2, by: [n, k] }}").replace("late: { topic: l }", ""),
        5 => "pattern: { by: [k], sequence: [a: k > 0, b: k > 0], within: 9ms }\n\
              select: { first: a.t, second: b.t }\nlate: { topic: l }"
            .to_owned(),
        _ => "select: [k, t]".to_owned(),
    };
    let text = format!(
        "topic: t\nfrom: {{ topic: s }}\ntime: {{ field: t, unit: ms, max_out_of_orderness: 3ms }}\n\
         where: k > 0\ndead_letter: {{ topic: d }}\n{body}"
    );
    Arc::new(compile("t", &text).unwrap())
}

fn combiner(plan: &Arc<Plan>) -> Combiner {
    let config = CombinerConfig {
        empty_range_interval_ms: 0,
        ..CombinerConfig::new(2, 3)
    };
    let mut combiner = Combiner::new(Arc::clone(plan), config);
    for source in SOURCES {
        combiner.assign_source(source, 0, 0, 0);
    }
    combiner
}

fn pre_aggregate(
    plan: &Arc<Plan>,
    start: &PreAggregateStart,
    batches: &[(i32, Bytes)],
) -> PreAggregate {
    let mut pre_aggregator = PreAggregator::new(Arc::clone(plan), start.clone());
    for (source, batch) in batches {
        pre_aggregator
            .read(*source, |combiner| {
                combiner.add_batch(*source, batch, NOW_MS)
            })
            .unwrap();
    }
    let mut bytes = Vec::new();
    pre_aggregator.finish().encode(&mut bytes);
    PreAggregate::decode(&bytes.into()).unwrap()
}

/// Flushes after each round. With pre-aggregates, the first batch of a round is still read
/// directly.
fn outputs(plan: &Arc<Plan>, batches: &[(i32, Bytes)], by_pre_aggregates: bool) -> Vec<String> {
    let mut combiner = combiner(plan);
    let mut mergers =
        [0, 1].map(|at| Merger::new(Arc::clone(plan), at, 3, MergerConfig::default()));
    let mut said = Vec::new();
    for round in batches.chunks(4) {
        let (direct, others) = round.split_at(if by_pre_aggregates { 1 } else { round.len() });
        for (source, batch) in direct {
            combiner.add_batch(*source, batch, NOW_MS).unwrap();
        }
        let start = combiner.pre_aggregate_start(&SOURCES);
        assert!(
            combiner
                .add_pre_aggregate(&start, pre_aggregate(plan, &start, others), NOW_MS)
                .unwrap()
        );
        said.push(format!(
            "{:?} {:?}",
            combiner.counters().records_in,
            combiner.counters().bad
        ));
        for batch in combiner.flush(0) {
            let offset_counts = combiner
                .flushed_offset_counts(batch.internal_partition)
                .unwrap();
            assert_eq!(
                OffsetCounts::decode(&offset_counts.encode()).unwrap().panes,
                offset_counts.panes
            );
            said.push(format!("{:?}", offset_counts.panes));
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

/// Reads each split directly, or by a pre-aggregate that was begun before any of its round was
/// added. Also returns the number of pre-aggregates that were taken.
fn outputs_ahead(plan: &Arc<Plan>, batches: &[(i32, Bytes)], way: Way) -> (Vec<String>, usize) {
    let mut combiner = combiner(plan);
    let mut mergers =
        [0, 1].map(|at| Merger::new(Arc::clone(plan), at, 3, MergerConfig::default()));
    let add = |combiner: &mut Combiner, (source, batch): &(i32, Bytes)| {
        let Some(wanted) = plan.wanted_of(0).filter(|_| way == Way::Columns) else {
            return combiner.add_batch(*source, batch, NOW_MS);
        };
        let places = wanted.columns_of(&wanted).unwrap();
        let mut decoder = ColumnDecoder::new(&Format::Json, Arc::new(wanted), &plan.schemas);
        let columns = decoder.decode(std::slice::from_ref(batch));
        combiner.add_columns(*source, &columns, &places, NOW_MS)
    };
    let (mut said, mut taken) = (Vec::new(), 0);
    for round in batches.chunks(6) {
        let splits = round
            .chunks(2)
            .flat_map(|it| it.chunk_by(|a, b| a.0 == b.0));
        let splits = Vec::from_iter(splits.map(|split| {
            let mut pre_aggregator = combiner.pre_aggregator_ahead(split[0].0).unwrap();
            for batch in split {
                let offset = BatchHeader::parse(&batch.1).unwrap().base_offset;
                pre_aggregator.read(offset, |it| add(it, batch)).unwrap();
            }
            (split, pre_aggregator.finish())
        }));
        for (split, pre_aggregate) in splits {
            if way != Way::Direct
                && combiner
                    .add_pre_aggregate_ahead(pre_aggregate, NOW_MS)
                    .unwrap()
            {
                taken += 1;
                continue;
            }
            for batch in split {
                add(&mut combiner, batch).unwrap();
            }
        }
        for batch in combiner.flush(0) {
            let offset_counts = combiner
                .flushed_offset_counts(batch.internal_partition)
                .unwrap();
            said.push(format!("{:?}", offset_counts.panes));
            for (source, it) in &offset_counts.by_source {
                said.push(format!(
                    "{source}: {:?}",
                    (it.sent, it.filtered, it.unreadable)
                ));
            }
            let merger = &mut mergers[batch.internal_partition as usize];
            let values = Vec::from_iter(batch.records.iter().map(|record| &record[..]));
            let offset = merger.next_offset();
            let outputs = merger.apply(offset, offset + 1, &values).unwrap();
            assert_eq!(merger.counters().rows_for_closed_windows, 0);
            said.push(format!("{outputs:?}"));
        }
    }
    (said, taken)
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Direct,
    Batches,
    Columns,
}

/// A record is given by how far it lags in event time, and its key. Key 4 makes it unreadable.
fn batches_of(batches: Vec<(usize, Vec<(i64, u8)>)>) -> Vec<(i32, Bytes)> {
    let (mut offsets, mut time) = ([0; 3], NOW_MS);
    Vec::from_iter(batches.into_iter().map(|(source, records)| {
        let mut builder = BatchBuilder::new().base_offset(offsets[source]);
        for (back, key) in records {
            offsets[source] += 1;
            time += 2;
            let end = if key == 4 { "" } else { "}" };
            let value = format!("{{\"t\":{},\"k\":{key}{end}", time - back.pow(3) / 4);
            builder.push(time, None, Some(value.as_bytes()), &[]);
        }
        (SOURCES[source], builder.build().unwrap())
    }))
}

#[test]
fn pre_aggregates_ahead_of_ordered_records_are_taken() {
    let batches = batches_of(vec![(0, vec![(0, 1), (0, 2)]); 12]);
    for kind in 0..KINDS {
        assert_eq!(outputs_ahead(&plan(kind), &batches, Way::Columns).1, 6);
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn pre_aggregates_ahead_give_the_outputs_of_their_records(
        kind in 0..KINDS,
        batches in prop::collection::vec((0..3usize, prop::collection::vec((0..8i64, 0..5u8), 1..6)), 1..40),
    ) {
        let (plan, batches) = (plan(kind), batches_of(batches));
        let (expected, _) = outputs_ahead(&plan, &batches, Way::Direct);
        for way in [Way::Batches, Way::Columns] {
            prop_assert_eq!(&outputs_ahead(&plan, &batches, way).0, &expected);
        }
    }

    #[test]
    fn pre_aggregates_give_the_outputs_of_their_records(
        kind in 0..KINDS,
        batches in prop::collection::vec((0..3usize, prop::collection::vec((0..8i64, 0..5u8), 1..6)), 1..40),
    ) {
        let (plan, batches) = (plan(kind), batches_of(batches));
        prop_assert_eq!(outputs(&plan, &batches, true), outputs(&plan, &batches, false));
    }
}

#[test]
fn a_pre_aggregate_is_refused_once_the_combiner_has_gone_on() {
    let plan = plan(0);
    let batch = BatchBuilder::new()
        .record(0, None, Some(br#"{"t":1760000000000,"k":1}"#))
        .build()
        .unwrap();
    let is_taken_after = |meanwhile: fn(&mut Combiner)| {
        let mut combiner = combiner(&plan);
        let start = combiner.pre_aggregate_start(&[0]);
        meanwhile(&mut combiner);
        combiner
            .add_pre_aggregate(
                &start,
                pre_aggregate(&plan, &start, &[(0, batch.clone())]),
                0,
            )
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
