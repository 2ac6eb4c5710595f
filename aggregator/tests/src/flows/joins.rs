//! The rules of joins that need more than the commands of `testdata/flows/joins.txt`.

use streamgauge_physical_plan::events::source_id;

use super::Rig;

fn orders(join: &str, rest: &str) -> Rig {
    Rig::new(&format!(
        "from: {{ topic: clicks, as: c }}\njoin: [{{ topic: orders, as: o, on: c.s = o.s, {join} }}]\n{rest}"
    ))
}

fn users(on: &str) -> Rig {
    Rig::new(&format!(
        "from: {{ topic: clicks }}\njoin: [{{ table: users, as: u, on: {on}, type: left }}]\nselect: [in: u.country]"
    ))
}

#[test]
fn a_table_is_read_as_of_the_events_time() {
    for on in ["user = u.key", "user = u.id"] {
        let mut rig = users(on);
        rig.put(1, 10, Some("7"), Some("{'id':7,'country':'NL'}"));
        rig.put(1, 20, Some("7"), Some("{'id':7,'country':'SE'}"));
        rig.put(1, 30, Some("7"), None);
        for time_ms in [9, 10, 19, 20, 30] {
            rig.send(0, time_ms, "{'user':7}");
        }
        assert_eq!(rig.advance(10), ["9 {in:null}", "10 {in:NL}"]);
        assert_eq!(
            rig.advance(30),
            ["19 {in:NL}", "20 {in:SE}", "30 {in:null}"]
        );
        assert_eq!(rig.merger.state_size().bytes, 0, "the key is gone");
    }
}

#[test]
fn the_oldest_version_stands_in_for_those_that_compaction_has_removed() {
    let mut rig = users("user = u.key");
    rig.put(1, 10, Some("new"), Some("{'country':'NL'}"));
    rig.offsets
        .entry(source_id(1, 0))
        .and_modify(|offset| *offset += 1);
    rig.put(1, 10, Some("changed"), Some("{'country':'SE'}"));
    rig.send(0, 1, "{'user':'new'}");
    rig.send(0, 2, "{'user':'changed'}");
    assert_eq!(rig.advance(2), ["1 {in:null}", "2 {in:SE}"]);
}

#[test]
fn large_results_come_in_small_portions() {
    let mut rig = users("user = u.key");
    rig.merger.config.results_max = 10_000;
    rig.put(
        1,
        0,
        Some("a"),
        Some(&format!("{{'country':'{}'}}", "x".repeat(1 << 20))),
    );
    (0..30).for_each(|time_ms| rig.send(0, time_ms, "{'user':'a'}"));
    rig.combiner
        .caught_up(streamgauge_physical_plan::events::source_id(1, 0), 0)
        .unwrap();
    let batch = rig.combiner.flush(0).remove(0);
    let values: Vec<&[u8]> = batch.records.iter().map(|record| &record[..]).collect();
    assert_eq!(rig.merger.apply(0, 1, &values).unwrap().results.len(), 8);
}

#[test]
fn a_record_whose_pairs_would_be_nested_too_deep_is_unreadable() {
    let mut rig = orders("within: 1s", "");
    for depth in [126, 127] {
        rig.send(
            0,
            1,
            &format!("{{'z':{}{}}}", "[".repeat(depth), "]".repeat(depth)),
        );
    }
    assert_eq!(
        rig.combiner.counters().bad["the value is nested too deep"].count,
        1
    );
}
