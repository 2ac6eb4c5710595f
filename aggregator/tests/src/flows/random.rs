//! Two interval joins in a row against nested loops, with records out of order and late.

use std::collections::BTreeMap;

use proptest::prelude::*;
use streamgauge_physical_plan::events::source_id;

use super::Rig;

const KINDS: [&str; 4] = ["inner", "left", "right", "full"];

#[derive(Clone, Copy, Debug)]
struct Record {
    id: i64,
    time: i64,
    /// 0 stands for NULL.
    key: u8,
}

/// A position in [`KINDS`], `before` and `after`.
type Join = (usize, i64, i64);
type Joined = [Option<Record>; 3];

fn time_of(joined: &Joined) -> i64 {
    joined
        .iter()
        .flatten()
        .map(|record| record.time)
        .max()
        .unwrap()
}

fn join(
    left: &[Joined],
    right: &[Record],
    input: usize,
    (kind, before, after): Join,
) -> Vec<Joined> {
    let fit = |left: &Joined, right: &Record| {
        let is_equal =
            |own: Record| own.key == right.key && own.key > 0 && (own.id + right.id) % 5 != 0;
        left[input - 1].is_some_and(is_equal)
            && (-before..=after).contains(&(right.time - time_of(left)))
    };
    let with = |mut left: Joined, right: &Record| {
        left[input] = Some(*right);
        left
    };
    let mut joined = Vec::new();
    for left in left {
        let pairs = right.iter().filter(|right| fit(left, right));
        joined.extend((kind & 1 != 0 && pairs.clone().count() == 0).then_some(*left));
        joined.extend(pairs.map(|right| with(*left, right)));
    }
    let alone = right
        .iter()
        .filter(|right| kind & 2 != 0 && !left.iter().any(|left| fit(left, right)));
    joined.extend(alone.map(|right| with([None; 3], right)));
    joined
}

fn declaration(joins: [Join; 2], disorder_ms: i64, aggregates: bool) -> String {
    let mut text =
        format!("from: {{ topic: a }}\ntime: {{ max_out_of_orderness: {disorder_ms}ms }}\njoin:\n");
    for ((kind, before, after), (left, right)) in joins.into_iter().zip([("a", "b"), ("b", "c")]) {
        text += &format!(
            "- {{ topic: {right}, on: {left}.k = {right}.k and ({left}.id + {right}.id) % 5 <> 0, \
             type: {}, within: {{ before: {before}ms, after: {after}ms }} }}\n",
            KINDS[kind]
        );
    }
    text += "where: a.id is distinct from 3 and b.id is distinct from 2\n";
    text + match aggregates {
        true => "window: { tumbling: 8ms }\naggregate: { n: count(*) }",
        false => "select: [a: a.id, b: b.id, c: c.id]",
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn joins_give_what_nested_loops_give(
        joins in prop::array::uniform2((0..4usize, 0..12i64, 0..12i64)),
        is_unordered: bool,
        aggregates: bool,
        arrivals in prop::collection::vec((0..3usize, 0..3u8, 0..16i64, 0..6u8), 0..60),
    ) {
        // An outer join may have passed a record on alone before an out-of-order event joins it.
        let joins =
            joins.map(|(kind, before, after)| (if is_unordered { 0 } else { kind }, before, after));
        let mut rig = Rig::new(&declaration(joins, if is_unordered { 0 } else { 15 }, aggregates));
        let mut records: [Vec<Record>; 3] = Default::default();
        for (now, (input, key, back, flush)) in (20..).zip(arrivals) {
            let record = Record { id: rig.offsets[&source_id(input, 0)], time: now - back, key };
            let key = if key == 0 { "null".to_owned() } else { key.to_string() };
            rig.send(input, record.time, &format!("{{'id':{},'k':{key}}}", record.id));
            records[input].push(record);
            if flush == 0 {
                rig.flush();
            }
        }
        let mut found = rig.advance(1_000);
        prop_assert_eq!(rig.merger.state_size().groups, 0);
        prop_assert!(is_unordered || rig.outputs.late.is_empty());
        for (input, records) in records.iter_mut().enumerate() {
            let late = rig.outputs.late.iter().map(|late| &late.record);
            let late = late.filter(|late| late.source_partition == source_id(input, 0));
            records.retain(|record| late.clone().all(|late| late.offset != record.id));
        }
        let first: Vec<Joined> = records[0].iter().map(|a| [Some(*a), None, None]).collect();
        let mut joined = join(&join(&first, &records[1], 1, joins[0]), &records[2], 2, joins[1]);
        joined.retain(|[a, b, _]| a.is_none_or(|a| a.id != 3) && b.is_none_or(|b| b.id != 2));
        let mut expected = Vec::new();
        if aggregates {
            let mut counts = BTreeMap::new();
            for joined in &joined {
                *counts.entry(time_of(joined) | 7).or_insert(0) += 1;
            }
            expected.extend(counts.iter().map(|(time, count)| format!("{time} n:{count}}}")));
            for result in &mut found {
                result.drain(result.find('{').unwrap()..result.rfind("n:").unwrap());
            }
        } else {
            expected.extend(joined.iter().map(|joined| {
                let [a, b, c] = joined.map(|part| part.map_or("null".into(), |part| part.id.to_string()));
                format!("{} {{a:{a},b:{b},c:{c}}}", time_of(joined))
            }));
        }
        found.sort();
        expected.sort();
        prop_assert_eq!(found, expected);
    }
}
