//! The rules of patterns. `tests/flink` compares random ones with Apache Flink.

use super::{NOTHING, Rig};

/// Each step takes the events that have its letter. Event n is at millisecond n. A match is shown
/// as the numbers of its events, and the time at which it was certain.
#[track_caller]
fn check(steps: &str, options: &str, events: &str, expected: &str) {
    let step = |step: &str| {
        let letter = &step.trim_start_matches('!')[..1];
        format!(
            "'{}': \"kind like '%{letter}%'\"",
            step.replace('!', "not ")
        )
    };
    let steps: Vec<String> = steps.split(' ').map(step).collect();
    let mut rig = Rig::new(&format!(
        "from: {{ topic: s }}\npattern: {{ sequence: [{}], within: 6ms, {options} }}\n\
         select: {{ e: 'array_agg(_time, 9)' }}",
        steps.join(", ")
    ));
    for (time_ms, kind) in (1..).zip(events.split(' ')) {
        rig.send(0, time_ms, &format!("{{'kind':'{kind}'}}"));
        rig.flush();
    }
    let found = rig.advance(99).into_iter().map(|result| {
        let (time, events) = result.split_once(' ').unwrap();
        format!(
            "{}@{time}",
            events.matches(char::is_numeric).collect::<String>()
        )
    });
    assert_eq!(found.collect::<Vec<_>>().join(" "), expected);
    assert_eq!(rig.merger.state_size().bytes, 0);
}

#[test]
fn other_events_may_lie_between_steps_unless_the_pattern_is_strict() {
    check("a b", "", "a x b a b", "13@3 45@5");
    check("a b", "strict: true", "a x b a b", "45@5");
    check("a b+ c", "", "a b x b c", "1245@5");
}

#[test]
fn a_match_is_shorter_than_within() {
    check("a b", "", "a x x x x b", "16@6");
    check("a b", "", "a a x x x x b", "27@7");
}

#[test]
fn quantifiers_count_events() {
    check("a{3}", "", "a a x a a", "124@4");
    check("a{2,3} b", "strict: true", "a b a a a a b", "4567@7");
    check("a b* c", "", "a c a b c", "12@2 345@5");
    check("a b? c", "strict: true", "a bc c", "12@2");
    check("a b+ c", "", "a b bc c", "1234@4");
    check("a b+? c", "", "a b bc c", "123@3");
}

#[test]
fn a_repetition_at_the_end_grows_until_it_cannot() {
    check("a b+", "", "a b x b", "124@7");
    check("a b+", "strict: true", "a b b a b", "123@4 45@10");
    check("a b+?", "", "a b b", "12@2");
}

#[test]
fn an_absent_event_ends_a_partial_match() {
    check("a !b", "", "a a b a x", "4@10");
    check("a !b", "strict: true", "a x b a x", "4@10");
    check("a !b", "", "a x x x x x b", "1@7");
    check("a !b c", "", "a b c a x c", "46@6");
    check("a b+ !c", "", "a c b b", "134@7");
    check("a b+ !c", "", "a b c b", "");
    check("a{2} !b", "", "a b a a", "34@9");
    check("a !b c", "", "a bc", "12@2");
}

#[test]
fn the_search_goes_on_where_after_match_says() {
    let events = "ab ab ab ab ab";
    check("a b{2}", "", events, "123@3");
    check(
        "a b{2}",
        "after_match: to next",
        events,
        "123@3 234@4 345@5",
    );
    check("a b{2}", "after_match: to last b", events, "123@3 345@5");
    check("a{2} b", "after_match: to first b", events, "123@3 345@5");
}

const FRAUD: &str = "\
from: { topic: payments }
pattern:
  by: [card]
  sequence:
    - a: amount < 2
    - b+: amount > 500 and country <> a.country
    - not c: kind = 'confirmed'
  within: 10m
select: { card: a.card, tested: a.amount, stolen: sum(b.amount), times: count(b) }
";

#[test]
fn absence_is_reported_by_the_clock() {
    let mut rig = Rig::new(FRAUD);
    for (time_ms, rest) in (0..).zip([
        "1,'country':'NL'",
        "600,'country':'US'",
        "700,'country':'NL'",
        "800.5,'country':'BR'",
    ]) {
        rig.send(0, time_ms, &format!("{{'card':1,'amount':{rest}}}"));
        rig.send(0, time_ms, &format!("{{'card':2,'amount':{rest}}}"));
    }
    rig.send(0, 9, "{'card':2,'kind':'confirmed'}");
    assert_eq!(rig.wait_until(599_999), NOTHING);
    assert_eq!(
        rig.wait_until(600_000),
        ["600000 {card:1,tested:1,stolen:1400.5,times:2}"]
    );
    assert_eq!(rig.advance(700_000), NOTHING);
}

#[test]
fn a_partial_match_outlives_a_pause_in_old_records() {
    let mut rig = Rig::new(FRAUD);
    rig.send(0, 0, "{'card':1,'amount':1,'country':'NL'}");
    assert_eq!(rig.wait_until(5_000_000), NOTHING);
    rig.send(0, 1, "{'card':1,'amount':600,'country':'US'}");
    assert_eq!(rig.wait_until(6_000_000).len(), 1);
}

#[test]
fn a_match_waits_for_one_that_began_earlier() {
    let text = "from: { topic: s }\npattern: { sequence: [a: n < 9, b: n = a.n + 10], within: 9ms }\nselect: [n: a.n]";
    for (last, expected) in [(11, "4 {n:1}"), (99, "10 {n:2}")] {
        let mut rig = Rig::new(text);
        for (time_ms, n) in (1..).zip([1, 2, 12, last]) {
            rig.send(0, time_ms, &format!("{{'n':{n}}}"));
        }
        assert_eq!(rig.advance(99), [expected]);
    }
}

#[test]
fn conditions_see_the_event_as_part_of_its_step() {
    let mut rig = Rig::new(
        "from: { topic: s }\npattern:\n  strict: true\n  sequence:\n\
         \x20 - up+: sum(up.n) < 9 and (last(up.n, 1) is null or n > last(up.n, 1))\n\
         select: { first: first(n), second: 'first(up.n, 1)', last: n, all: count(*) }",
    );
    for (time_ms, n) in (1..).zip([1, 2, 4, 5, 3, 9]) {
        rig.send(0, time_ms, &format!("{{'n':{n}}}"));
    }
    assert_eq!(
        rig.advance(99)[..2],
        [
            "4 {first:1,second:2,last:4,all:3}",
            "5 {first:5,second:null,last:5,all:1}"
        ]
    );
}

#[test]
fn events_are_put_in_order_and_late_ones_are_named() {
    let mut rig = Rig::new(
        "from: { topic: s }\ntime: { max_out_of_orderness: 5ms }\npattern: { sequence: [a: n = 1, b: n = 2], within: 1s }\nselect: [at: a._time]",
    );
    for (time_ms, n) in [(20, 2), (15, 1), (14, 1)] {
        rig.send(0, time_ms, &format!("{{'n':{n}}}"));
    }
    assert_eq!(rig.advance(20), ["20 {at:15}"]);
    assert_eq!(rig.outputs.late[0].event_time, 14);
}

#[test]
fn the_state_of_a_key_is_bounded_and_says_so_once() {
    let mut rig = Rig::new(
        "from: { topic: s }\npattern: { sequence: [a+: n = 1, b: n = 2], within: 1h, max_partial_matches: 5 }\nselect: [n: count(a)]",
    );
    let sizes = [1..20, 20..200].map(|times| {
        times.for_each(|time_ms| rig.send(0, time_ms, "{'n':1}"));
        rig.flush();
        rig.merger.state_size().bytes
    });
    assert_eq!(sizes[0], sizes[1]);
    assert_eq!(rig.outputs.dead_letters.len(), 1);
    rig.send(0, 200, "{'n':2}");
    assert_eq!(rig.advance(200), ["200 {n:199}"]);
}

#[test]
fn an_event_that_a_step_cannot_judge_is_a_dead_letter() {
    let mut rig = Rig::new(FRAUD);
    rig.send(0, 0, "{'card':1,'amount':'much'}");
    rig.advance(0);
    assert_eq!(
        rig.outputs.dead_letters[0].letter.reason,
        "step a: comparison: cannot compare a string with a number"
    );
}

#[test]
fn an_event_does_not_follow_a_later_one_that_the_clock_has_released() {
    let mut rig = Rig::new(
        "from: { topic: s }\ntime: { max_out_of_orderness: 5s }\npattern: { sequence: [a: n = 1, b: n = 2], within: 1m }",
    );
    rig.send(0, 5_000, "{'n':1}");
    rig.wait_until(20_000);
    rig.send(0, 2_000, "{'n':2}");
    assert_eq!(rig.advance(99_000), NOTHING);
}
