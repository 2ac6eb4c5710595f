//! Declarations of flows that are refused.

use crate::validation::change::{Change, check_change};
use crate::validation::check::compile;

#[track_caller]
fn refused(fields: &str, expected: &str) {
    let text = format!("topic: t\nfrom: {{ topic: s, as: c }}\n{fields}");
    let mistakes = compile("t", &text).map(drop).unwrap_err();
    assert!(
        mistakes.contains(expected) && mistakes.lines().count() == 1,
        "{mistakes}"
    );
}

#[test]
fn a_join_that_cannot_work_is_refused() {
    refused(
        "join: [{ topic: o, on: c.a = o.a }]",
        "join.within: is missing",
    );
    refused(
        "join: [{ topic: o, on: c.a < o.a, within: 1m }]",
        "needs an equality",
    );
    refused(
        "join: [{ topic: o, on: a = o.a, within: 1m }]",
        "3:24: join.on: 'a' does not say which topic",
    );
    refused(
        "join: [{ topic: o, on: c.a = o.a, within: same window }]",
        "window: is missing",
    );
    refused(
        "join: [{ table: o, on: c.a = o.key, type: full }]",
        "join.type: a table",
    );
    refused(
        "join: [{ table: t, on: c.a = t.key }]",
        "is already the source",
    );
    refused(
        "join: [{ table: o, on: p.a = o.key }, { table: p, on: c.a = p.key }]",
        "joined later",
    );
}

#[test]
fn a_pattern_that_cannot_work_is_refused() {
    let pattern = |steps: &str| format!("pattern: {{ within: 1m, sequence: [{steps}] }}\n");
    refused(&pattern("a: x, a: y"), "'a' is used twice");
    refused(&pattern("a*: x, not b: y, d: z"), "must occur");
    refused(&pattern("a++: x"), "'a++' is no step");
    refused(
        &pattern("a: x, b: sum(a.n + b.n) > 1"),
        "must be of the same step",
    );
    refused(&pattern("a: n > prev(n)"), "last(x, 1)");
    refused(
        "pattern: { sequence: [a: x, b: y] }",
        "pattern.within: is missing",
    );
    refused(
        &(pattern("a: x") + "window: { tumbling: 1m }"),
        "window: belongs to aggregations",
    );
}

#[test]
fn fields_without_effect_are_refused() {
    refused(
        "select: [a]\nemit: on_change",
        "emit: belongs to aggregations",
    );
    refused("late: { topic: l }", "no record is late");
    refused("select: [n: count(*)]", "cannot be used on a single record");
}

#[test]
fn a_running_flow_keeps_its_meaning() {
    let text = "topic: t\nfrom: { topic: s }\njoin: [{ topic: o, on: k = o.k, within: 1m }]\nwhere: n > 1\n\
                pattern: { by: [k], sequence: [a: x], within: 2m }\nselect: [v]";
    let change = |old: &str, new: &str| {
        check_change(
            &compile("t", text).unwrap(),
            &compile("t", &text.replace(old, new)).unwrap(),
        )
    };
    assert_eq!(change("n > 1", "n>1"), Change::None);
    for (old, new, part) in [
        ("1m", "3m", "join"),
        ("o.k", "o.j", "join"),
        ("> 1", "> 2", "where"),
        ("a:", "a+:", "pattern"),
        ("[v]", "[w]", "select"),
    ] {
        assert_eq!(
            change(old, new),
            Change::NeedsFreshState(vec![part.to_owned()])
        );
    }
}
