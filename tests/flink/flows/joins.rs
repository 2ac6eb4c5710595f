//! Random interval, window and temporal joins.

use streamgauge_tests::random::Random;

use super::{Case, Oracle, Right, columns, seconds};

const KINDS: [&str; 4] = ["inner", "left", "full", "right"];
const CONDITIONS: [&str; 4] = [
    "l.k = r.k",
    "r.k = l.k AND l.v < r.v",
    "l.k = r.k AND MOD(l.v, 2) = MOD(r.v, 2)",
    "l.v = r.v",
];
const FILTERS: [&str; 4] = ["TRUE", "TRUE", "l.v > 2", "r.id IS NULL OR l.v + r.v > 6"];
const PAIR: [&str; 2] = ["l.id", "r.id"];
const TOTALS: [&str; 4] = ["SUM(l.id)", "SUM(r.id)", "COUNT(*)", "MAX(r.v)"];

pub fn interval(seed: u64, random: &mut Random) -> Case {
    let (kind, on, filter) = (
        random.one_of(&KINDS),
        random.one_of(&CONDITIONS),
        random.one_of(&FILTERS),
    );
    let (before, after) = (random.below(3) * 4, 1 + random.below(15));
    let (select, selected) = columns(&PAIR);
    Case {
        yaml: format!(
            "{}where: {filter}\nselect: {select}",
            join(
                seed,
                "topic",
                kind,
                on,
                &format!("within: {{ before: {before}s, after: {after}s }}")
            )
        ),
        columns: PAIR.len(),
        oracle: Oracle::Sql(format!(
            "SELECT {selected} FROM l_{seed} AS l {kind} JOIN r_{seed} AS r ON {on} \
             AND r.t BETWEEN l.t - {} AND l.t + {} WHERE {filter}",
            seconds(before),
            seconds(after)
        )),
        right: Right::Stream,
    }
}

pub fn window(seed: u64, random: &mut Random) -> Case {
    let (kind, on) = (random.one_of(&KINDS), random.one_of(&CONDITIONS));
    let step = 2 + random.below(8);
    let size = step * (2 + random.below(2));
    let both = format!("{}, {}", seconds(step), seconds(size));
    let (window, function, lengths) = match random.below(3) {
        0 => (format!("tumbling: {size}s"), "TUMBLE", seconds(size)),
        1 => (format!("hopping: {size}s, every: {step}s"), "HOP", both),
        _ => (
            format!("cumulative: {size}s, every: {step}s"),
            "CUMULATE",
            both,
        ),
    };
    let [left, right] = ["l", "r"].map(|side| format!("(SELECT * FROM TABLE({function}(TABLE {side}_{seed}, DESCRIPTOR(t), {lengths}))) {side}"));
    let (field, expressions, grouping) = match matches!(*kind, "inner" | "left") && random.one_in(2)
    {
        true => (
            "aggregate",
            &TOTALS[..],
            " GROUP BY l.window_start, l.window_end",
        ),
        false => ("select", &PAIR[..], ""),
    };
    let (yaml, selected) = columns(expressions);
    Case {
        yaml: format!(
            "{}window: {{ {window} }}\n{field}: {yaml}",
            join(seed, "topic", kind, on, "within: same window")
        ),
        columns: expressions.len(),
        oracle: Oracle::Sql(format!(
            "SELECT {selected} FROM {left} {kind} JOIN {right} ON {on} \
             AND l.window_start = r.window_start AND l.window_end = r.window_end{grouping}"
        )),
        right: Right::Stream,
    }
}

pub fn temporal(seed: u64, random: &mut Random) -> Case {
    let (kind, on) = (random.one_of(&KINDS[..2]), random.one_of(&CONDITIONS[..2]));
    let (field, expressions, grouping) = match random.one_in(2) {
        true => (
            "window: { tumbling: 9s }\naggregate",
            &TOTALS[..],
            format!(" GROUP BY TUMBLE(l.t, {})", seconds(9)),
        ),
        false => ("select", &PAIR[..], String::new()),
    };
    let (yaml, selected) = columns(expressions);
    Case {
        yaml: format!(
            "{}{field}: {yaml}",
            join(seed, "table", kind, &on.replace("r.k", "r.key"), "")
        ),
        columns: expressions.len(),
        oracle: Oracle::Sql(format!(
            "SELECT {selected} FROM l_{seed} AS l {kind} JOIN r_{seed} \
             FOR SYSTEM_TIME AS OF l.t AS r ON {on}{grouping}"
        )),
        right: Right::Table,
    }
}

fn join(seed: u64, right: &str, kind: &str, on: &str, within: &str) -> String {
    format!(
        "from: {{ topic: l_{seed}, as: l }}\n\
         join: [{{ {right}: r_{seed}, as: r, type: {kind}, on: '{on}', {within} }}]\n"
    )
}
