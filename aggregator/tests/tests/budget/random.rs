//! Random declarations on random records. `BUDGET_SEEDS=200` runs more seeds.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::job::Case;
use crate::{LIMITS, MIB, repeated};

/// An expression over the text field `s` of the given input or step.
fn text(of: &'static str) -> impl Strategy<Value = String> {
    let shapes = vec![
        "#",
        "upper(#)",
        "replace(#, 'x', #)",
        "concat(#, #, #, #, #, #)",
    ];
    let step = select(shapes);
    (step.clone(), step)
        .prop_map(move |(outer, inner)| outer.replace('#', &inner.replace('#', &format!("{of}.s"))))
}

fn aggregate(of: &'static str) -> impl Strategy<Value = String> {
    let functions = [
        "max(#)",
        "count(distinct #)",
        "approx_count_distinct(#)",
        "count(#)",
    ];
    (select(functions.to_vec()), text(of)).prop_map(|(call, text)| call.replace('#', &text))
}

fn columns(
    column: impl Strategy<Value = String>,
    count_max: usize,
) -> impl Strategy<Value = String> {
    (column, select(vec![1, count_max]))
        .prop_map(|(column, count)| repeated(count, |at| format!("c{at}: \"{column}\"")))
}

fn joins() -> impl Strategy<Value = String> {
    let join = (
        select(vec!["k", "k", "n"]),
        select(vec!["inner", "left", "full"]),
        0..3,
    );
    prop::collection::vec(join, 0..4).prop_map(|joins| {
        let all = repeated(joins.len(), |at| match joins[at] {
            (on, _, 0) => format!("{{ table: u, as: j{at}, on: e.{on} = j{at}.{on} }}"),
            (on, kind, _) => format!(
                "{{ topic: s, as: j{at}, on: e.{on} = j{at}.{on}, type: {kind}, within: 1m }}"
            ),
        });
        if joins.is_empty() {
            all
        } else {
            format!("join: [{all}]")
        }
    })
}

fn sink() -> impl Strategy<Value = String> {
    let windows = select(vec![
        "tumbling: 1h",
        "hopping: 10s, every: 10ms",
        "session: 1ms",
    ]);
    let groups = prop_oneof![Just("e.n".to_owned()), Just("e.k".to_owned()), text("e")];
    let steps = select(vec![
        "a+: true, z: e.k = 2",
        "a: true, b*: true, not z: e.k = 9",
    ]);
    prop_oneof![
        columns(text("e"), 40).prop_map(|columns| format!("select: {{ {columns} }}")),
        (windows, groups, columns(aggregate("e"), 20)).prop_map(
            |(window, group, columns)| format!(
                "window: {{ {window} }}\ngroup_by: {{ g: \"{group}\" }}\naggregate: {{ {columns} }}"
            )
        ),
        (steps, columns(aggregate("a"), 2)).prop_map(|(steps, columns)| format!(
            "pattern: {{ sequence: [{steps}], within: 1m, after_match: to next }}\n\
             select: {{ {columns} }}"
        )),
    ]
}

/// Few large records or many small ones, with few keys.
fn records() -> impl Strategy<Value = Vec<(i64, String)>> {
    select(vec![(200, 10), (8, 1_000), (4, 900_000usize)]).prop_flat_map(|(count, bytes)| {
        prop::collection::vec((0..3, bytes / 2..=bytes), count).prop_map(|records| {
            let record = |(at, (key, bytes)): (i64, (i32, usize))| {
                let text = "x".repeat(bytes);
                (at, format!(r#"{{"k":{key},"n":{at},"s":"{text}{at}"}}"#))
            };
            (0..).zip(records).map(record).collect()
        })
    })
}

fn case() -> impl Strategy<Value = Case> {
    (joins(), sink(), records()).prop_map(|(joins, sink, records)| {
        // Sessions cannot follow a join.
        let joins = if sink.contains("session") { "" } else { &joins };
        let sink = match joins.is_empty() {
            true => sink,
            false => sink.replace("a.s", "a.e.s"),
        };
        Case {
            declaration: format!(
                "from: {{ topic: s, as: e }}\ntime: record\n{LIMITS}\n{joins}\n{sink}"
            ),
            inputs: vec![records; 4],
            portions_max: 12,
        }
    })
}

#[test]
fn random_jobs_stay_within_their_budget() {
    for seed in test_scale::seeds("BUDGET", 2, 16) {
        let bytes = [seed.to_le_bytes(); 4].concat();
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
        let mut runner = TestRunner::new_with_rng(Config::default(), random);
        let case = case().new_tree(&mut runner).unwrap().current();
        let outcome = case.run();
        let (peak, state) = (outcome.peak_bytes, outcome.state_bytes);
        assert!(
            // The last step before the limit may store a row of the maximum size.
            peak <= 96 * MIB && state <= 40 * MIB,
            "seed {seed}: {peak} bytes allocated, {state} bytes of state\n{}",
            case.declaration
        );
    }
}
