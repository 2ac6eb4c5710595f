//! The rules of joins, one by one. `random.rs` compares whole histories with a model.

use super::{NOTHING, Rig, plain};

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
fn a_pair_has_both_records_the_later_time_and_the_first_key() {
    let mut rig = orders("within: 10ms", "");
    rig.put(0, 20, Some("click"), Some("{'s':1}"));
    for time_ms in [9, 10, 30, 31] {
        rig.put(
            1,
            time_ms,
            Some("order"),
            Some(&format!("{{'s':1.0,'at':{time_ms}}}")),
        );
    }
    rig.send(0, 99, "{}");
    rig.flush();
    assert_eq!(plain(&rig.outputs.results[0].key), "click");
    assert_eq!(
        rig.advance(99),
        [
            "20 {c:{s:1},o:{s:1.0,at:10}}",
            "30 {c:{s:1},o:{s:1.0,at:30}}"
        ]
    );
}

#[test]
fn a_record_is_alone_once_its_interval_is_over() {
    let mut rig = orders(
        "within: { after: 10ms }, type: left",
        "where: o.s is null\nselect: [s: c.s]",
    );
    rig.send(0, 5, "{'s':1}");
    rig.send(0, 5, "{'s':2}");
    rig.send(1, 6, "{'s':1}");
    assert_eq!(rig.advance(14), NOTHING);
    assert_eq!(rig.advance(15), ["5 {s:2}"]);
}

#[test]
fn the_clock_ends_intervals_but_drops_nothing() {
    let mut rig = orders("within: 1m, type: left", "select: [s: o.s]");
    rig.send(0, 5, "{'s':1}");
    assert_eq!(rig.wait_until(60_005), NOTHING);
    assert_eq!(rig.wait_until(60_006), ["5 {s:null}"]);
    rig.send(1, 7, "{'s':1}");
    assert_eq!(rig.wait_until(80_000), ["7 {s:1}"]);
}

#[test]
fn a_record_behind_the_watermark_finds_all_partners_or_is_late() {
    let mut rig = orders("within: 10ms", "select: [at: o._time]\nlate: { topic: l }");
    rig.send(0, 0, "{'s':1}");
    rig.advance(19);
    rig.send(1, 10, "{'s':1}");
    rig.send(1, 9, "{'s':1}");
    assert_eq!(rig.results(), ["10 {at:10}"]);
    assert_eq!(plain(&rig.outputs.late[0].record.value), "{s:1}");
}

#[test]
fn a_pair_counts_only_in_the_windows_that_have_both_records() {
    let rest = "time: record\nwindow: { hopping: 3s, every: 1s }\naggregate: { n: count(*), paired: count(o.s) }";
    let mut rig = orders("within: same window, type: left", rest);
    rig.send(0, 3_500, "{'s':1}");
    rig.send(1, 2_500, "{'s':1}");
    let results = rig
        .advance(9_000)
        .join("\n")
        .replace("1970-01-01T00:00:0", "")
        .replace(".000Z", "");
    assert_eq!(
        results,
        "3999 {window_start:1,window_end:4,n:1,paired:1}\n\
         4999 {window_start:2,window_end:5,n:1,paired:1}\n\
         5999 {window_start:3,window_end:6,n:1,paired:0}"
    );
}

#[test]
fn a_pair_that_cannot_be_computed_is_a_dead_letter() {
    let mut rig = orders("within: 1s", "select: [share: o.n / c.n]");
    rig.send(0, 1, "{'s':1,'n':0}");
    rig.send(1, 2, "{'s':1,'n':3}");
    assert_eq!(rig.advance(2), NOTHING);
    let letter = &rig.outputs.dead_letters[0].letter;
    assert_eq!(letter.reason, "share: /: division by zero");
    assert_eq!(plain(&letter.record.value), "{c.s:1,c.n:0,o.s:1,o.n:3}");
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
fn a_row_that_has_changed_is_no_longer_found_by_its_old_value() {
    let mut rig = users("team = u.team");
    rig.put(1, 1, Some("a"), Some("{'team':1,'country':'NL'}"));
    rig.put(1, 1, Some("b"), Some("{'team':1,'country':'SE'}"));
    rig.put(1, 5, Some("a"), Some("{'team':2,'country':'NL'}"));
    rig.send(0, 4, "{'team':1}");
    rig.send(0, 5, "{'team':1}");
    assert_eq!(rig.advance(5), ["4 {in:NL}", "4 {in:SE}", "5 {in:SE}"]);
}

#[test]
fn the_oldest_version_stands_in_for_those_that_compaction_has_removed() {
    let mut rig = users("user = u.key");
    rig.put(1, 10, Some("new"), Some("{'country':'NL'}"));
    rig.offsets[1] += 1;
    rig.put(1, 10, Some("changed"), Some("{'country':'SE'}"));
    rig.send(0, 1, "{'user':'new'}");
    rig.send(0, 2, "{'user':'changed'}");
    assert_eq!(rig.advance(2), ["1 {in:null}", "2 {in:SE}"]);
}

#[test]
fn a_table_without_times_also_serves_events_of_before_it_was_written() {
    let mut rig = Rig::new(
        "from: { topic: clicks }\ntime: { field: at }\njoin: [{ table: users, on: user = users.key }]\nselect: [in: users.country]",
    );
    rig.put(1, 9_000, Some("a"), Some("{'country':'NL'}"));
    rig.send(0, 9_001, "{'user':'a','at':'1970-01-01T00:00:01Z'}");
    assert_eq!(rig.advance(1_000), ["1000 {in:NL}"]);
}

#[test]
fn a_pattern_gets_the_records_of_an_outer_join_in_order() {
    let rest = "pattern: { sequence: [a: o.s is null, b: o.s is not null], within: 1s }\nselect: [a: a.c.s, b: b.c.s]";
    let mut rig = orders("within: 100ms, type: left", rest);
    rig.send(0, 1, "{'s':1}");
    rig.send(0, 2, "{'s':2}");
    rig.send(1, 3, "{'s':2}");
    assert_eq!(rig.advance(103), ["3 {a:1,b:2}"]);
}

#[test]
fn a_deletion_does_not_reach_the_row_that_follows_it() {
    let mut rig = users("user = u.key");
    rig.put(1, 20, Some("a"), None);
    rig.put(1, 10, Some("a"), Some("{'country':'SE'}"));
    rig.send(0, 30, "{'user':'a'}");
    assert_eq!(rig.advance(30), ["30 {in:SE}"]);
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
        .caught_up(crate::compiled::flow::source_id(1, 0), 0)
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
