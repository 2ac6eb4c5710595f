//! The rules of patterns. `tests/flink` compares random ones with Apache Flink, and
//! `testdata/flows/patterns.txt` has examples with conditions and the clock.

use super::Rig;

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
