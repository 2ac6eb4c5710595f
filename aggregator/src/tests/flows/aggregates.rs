//! Aggregates over joined records.

use super::Rig;

/// The aggregate over the three pairs that one record makes with earlier ones.
fn of_three_pairs(aggregate: &str) -> String {
    let mut rig = Rig::new(&format!(
        "from: {{ topic: a }}\njoin: {{ topic: b, on: a.k = b.k, within: 1s }}\ntime: record\n\
         window: {{ tumbling: 1s }}\naggregate:\n  x: {aggregate}"
    ));
    for value in 1..=3 {
        rig.send(0, value, &format!("{{'k':1,'v':{value}}}"));
    }
    rig.send(1, 10, "{'k':1}");
    let results = rig.advance(9000).concat();
    let (_, value) = results.split_once("x:").unwrap();
    value.trim_end_matches('}').to_owned()
}

#[test]
fn a_sum_over_no_values_is_null() {
    assert_eq!(of_three_pairs("sum(b.v)"), "null");
}

#[test]
fn a_list_has_all_pairs_of_one_record() {
    assert_eq!(of_three_pairs("array_agg(a.v, 5)"), "[1,2,3]");
    assert_eq!(of_three_pairs("array_agg(a.v, 2)"), "[1,2]");
    assert_eq!(of_three_pairs("max_by(a.v, a.v % 2, 2)"), "[1,3]");
    assert_eq!(of_three_pairs("min_by(a.v, a.v % 2, 2)"), "[2,1]");
}
