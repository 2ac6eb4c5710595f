//! What operators and functions compute.

use proptest::prelude::*;

use super::*;
use crate::promql::aggregate::AGGREGATIONS;
use crate::promql::function::Function;
use crate::promql::tree::Type;

const SHOPS: &str = "
    a shop=amber country=DE: 1 6
    a shop=birch country=DE: 2 -
    b shop=amber country=DE: 4 3
    b shop=birch country=DE: 0 5
    c shop=amber country=NL: 9 9
    owner shop=amber team=x: 1 -
    owner shop=amber team=y: - 1
";

/// Each case is a query, and its result or a part of its error.
#[track_caller]
fn check(series: &str, times: Times, cases: &[(&str, &str)]) {
    let world = world(series);
    for (query, expected) in cases {
        match run(&world, query, times, &Budget::default()) {
            Err(error) if !expected.is_empty() && error.to_string().contains(expected) => {}
            result => assert_eq!(short(result), *expected, "{query}"),
        }
    }
}

#[test]
fn arithmetic_and_comparisons_match_series_by_their_labels() {
    let cases = [
        ("1+1", "2"),
        ("2 ^ 3 ^ 2 - 1", "511"),
        ("-1 ^ 2 * 3", "-3"),
        ("(1 + 2) * 3 % 5", "4"),
        ("1 - 2 - 3", "-4"),
        ("2 > bool 1", "1"),
        ("1 / 0", "inf"),
        ("0x10 + 1e2", "116"),
        ("a", "a,DE,amber: 1 6; a,DE,birch: 2 -"),
        ("-a", "DE,amber: -1 -6; DE,birch: -2 -"),
        ("a{shop='amber'} * 2 + 1", "DE,amber: 3 13"),
        ("a > 1", "a,DE,amber: - 6; a,DE,birch: 2 -"),
        ("1 < a", "a,DE,amber: - 6; a,DE,birch: 2 -"),
        ("a > bool 1", "DE,amber: 0 1; DE,birch: 1 -"),
        ("a / b", "DE,amber: 0.25 2; DE,birch: inf -"),
        ("a < b", "a,DE,amber: 1 -"),
        ("b - a{shop!='birch'}", "DE,amber: 3 -3"),
        ("a + c", ""),
        ("sum(b)", ": 4 8"),
        ("sum by (shop) (b)", "amber: 4 3; birch: 0 5"),
        ("avg(b) without (shop)", "DE: 2 4"),
        ("min(b)", ": 0 3"),
        ("max by (country, nothing) (b)", "DE: 4 5"),
        ("count({__name__=~'a|b'}) by (__name__)", "a: 2 1; b: 2 2"),
        ("count({__name__=~'a|b'})", ": 4 3"),
        ("sum(a) / count(a)", ": 1.5 6"),
        ("{__name__=~'a|b'} * 2", "several series have the labels"),
        ("c + {__name__=~'a|b'}", "several series on the right side"),
        ("2 * 3 ^ 2 ^ 0 * 4", "24"),
        ("1m + 1", "61"),
        ("1 atan2 1 * 4", "3.141592654"),
    ];
    check(SHOPS, minutes(1, 2), &cases);
}

#[test]
fn matches_are_found_at_each_step() {
    let cases = [
        ("b and a", "b,DE,amber: 4 3; b,DE,birch: 0 -"),
        ("b unless a", "b,DE,birch: - 5"),
        (
            "a or b",
            "a,DE,amber: 1 6; a,DE,birch: 2 -; b,DE,birch: - 5",
        ),
        ("-(a or b)", "DE,amber: -1 -6; DE,birch: -2 -5"),
        ("c or a and none", "c,NL,amber: 9 9"),
        ("a and on (shop) c", "a,DE,amber: 1 6"),
        ("a + ignoring (country) c", "amber: 10 15"),
        ("a < ignoring (country) c", "a,amber: 1 6"),
        ("a < on (shop) c", "amber: 1 6"),
        (
            "b / on () group_left sum(b)",
            "DE,amber: 1 0.375; DE,birch: 0 0.625",
        ),
        (
            "sum(b) - on () group_right b",
            "DE,amber: 0 5; DE,birch: 4 3",
        ),
        (
            "a * on (shop) group_left (team) owner",
            "DE,amber,x: 1 -; DE,amber,y: - 6",
        ),
        ("a + on () c", "add group_left"),
        ("c + on () a", "add group_right"),
        (
            "{__name__=~'a|b'} + on () group_left c",
            "give the same labels",
        ),
        ("none + on () a", ""),
    ];
    check(SHOPS, minutes(1, 2), &cases);
}

#[test]
fn aggregations_choose_and_reduce_at_each_step() {
    let cases = [
        ("topk(1, b)", "b,DE,amber: 4 -; b,DE,birch: - 5"),
        (
            "bottomk by (country) (1, a or c)",
            "a,DE,amber: 1 6; c,NL,amber: 9 9",
        ),
        ("b and topk(1, b @ end())", "b,DE,birch: 0 5"),
        ("topk(time() / 60, b)", "b,DE,amber: 4 3; b,DE,birch: - 5"),
        ("topk(0, b)", ""),
        ("topk(NaN, b)", "is NaN"),
        ("limitk(1, b)", "b,DE,amber: 4 3"),
        ("quantile(0.25, b)", ": 1 3.5"),
        ("stddev(b) + stdvar(b) + group(b)", ": 7 3"),
        ("count_values('v', b > bool 2)", "0: 1 -; 1: 1 2"),
        (
            "count_values without (shop) ('v', b / 0)",
            "DE,+Inf: 1 2; DE,NaN: 1 -",
        ),
    ];
    check(SHOPS, minutes(1, 2), &cases);
}

#[test]
fn instant_queries_keep_their_order() {
    let series = "m cpu=c10: 2\n m cpu=c2: NaN\n m cpu=c1: 1\n m cpu=c03: 3";
    let cases = [
        ("+m + 0", "c03: 3; c1: 1; c10: 2; c2: NaN"),
        ("sort(m) + 0", "c1: 1; c10: 2; c03: 3; c2: NaN"),
        ("abs(sort_desc(m))", "c03: 3; c10: 2; c1: 1; c2: NaN"),
        ("topk(3, m) * 10", "c03: 30; c10: 20; c1: 10"),
        (
            "sort_by_label(m + 0, 'cpu')",
            "c1: 1; c2: NaN; c03: 3; c10: 2",
        ),
        (
            "sort_by_label_desc(m + 0, 'cpu')",
            "c10: 2; c03: 3; c2: NaN; c1: 1",
        ),
    ];
    check(series, minutes(1, 1), &cases);
}

#[test]
fn ranges_are_open_at_their_start() {
    let cases = [
        ("m[2m]", "m: 8@240 16@300"),
        ("m[2m1ms] offset 1m", "m: 2@120 4@180 8@240"),
        ("m[120] @ 120", "m: 1@60 2@120"),
        ("m[3m:90s]", "m: 4@180 8@270"),
        ("m[2m:] offset -1m", "m: 16@300 16@360"),
        ("(m offset 1m)[1m:] @ 180", "m: 2@180"),
        ("m[1s:1h]", ""),
        ("sum_over_time(m[3m])", ": 28"),
        ("sum_over_time(sum_over_time(m[2m])[2m:])", ": 36"),
        ("first_over_time(m[3m])", "m: 4"),
        ("last_over_time(m[3m])", "m: 16"),
        ("mad_over_time(m[5m])", ": 3"),
        ("quantile_over_time(0.5, m[4m])", ": 6"),
        ("rate(m[1m])", ""),
        (
            "absent_over_time(m{a='b', c='d', c='e', f=~'g'}[1h])",
            "b: 1",
        ),
        ("absent_over_time(m[1m])", ""),
        ("timestamp(m offset 90s)", ": 180"),
        ("timestamp(-m offset 90s)", ": 300"),
        ("'text'", "text"),
    ];
    check("m: 1 2 4 8 16", minutes(5, 1), &cases);
}

#[test]
fn counters_are_extrapolated_within_bounds() {
    let series = "
        steady: 100 160 220 280 340
        reset: 100 160 60 120 180
        late: - - - 100 160
        young: - - - 10 70
        near: - - - 45 105
    ";
    let cases = [
        ("rate(steady[4m])", ": 1"),
        ("increase(reset[5m])", ": 300"),
        ("resets(reset[5m]) + changes(reset[5m])", ": 5"),
        ("irate(reset[3m] offset 2m)", ": 1"),
        ("idelta(reset[3m] offset 2m)", ": -100"),
        ("delta(reset[5m])", ": 100"),
        // Half an interval before a series that begins late, but not below zero.
        ("increase(late[5m])", ": 90"),
        ("increase(young[5m])", ": 70"),
        ("increase(near[5m])", ": 90"),
        ("delta(young[5m])", ": 90"),
        ("deriv(steady[5m])", ": 1"),
        ("predict_linear(steady[2m] offset 2m, 1h)", ": 3940"),
        (
            "double_exponential_smoothing(steady[5m], 0.5, 0.1)",
            ": 340",
        ),
        ("holt_winters(steady[5m], 1, 0.1)", "between 0 and 1"),
    ];
    check(series, minutes(5, 1), &cases);
    let pinned = [("predict_linear(steady[5m] @ start(), 0)", ": 340 400")];
    check(series, minutes(5, 2), &pinned);
}

#[test]
fn functions_change_values_and_labels() {
    let cases = [
        ("round(a / 4)", "DE,amber: 0 2; DE,birch: 1 -"),
        (
            "round(vector(-2.5)) + round(vector(0.26), 0.1)",
            ": -1.7 -1.7",
        ),
        ("clamp(b, 1, 4)", "DE,amber: 4 3; DE,birch: 1 4"),
        ("clamp(b, 4, 1)", ""),
        ("clamp_min(c, NaN)", "NL,amber: NaN NaN"),
        ("scalar(a)", ": NaN 6"),
        ("absent(a{shop='birch'})", "birch: - 1"),
        ("minute() + day_of_week()", ": 5 6"),
        ("days_in_month(vector(1709164800))", ": 29 29"),
        ("year(vector(Inf))", ": NaN NaN"),
        (
            "label_replace(c, 'x', '${1}s', 'shop', 'a(.*)')",
            "c,NL,amber,mbers: 9 9",
        ),
        (
            "label_replace(c, 'x', '$1', 'shop', 'm(.*)')",
            "c,NL,amber: 9 9",
        ),
        (
            "label_replace(a, 'shop', '', 'shop', '.*')",
            "several series have the labels",
        ),
        (
            "label_join(c, 'shop', '-', 'country', 'shop')",
            "c,NL,NL-amber: 9 9",
        ),
    ];
    check(SHOPS, minutes(1, 2), &cases);
}

#[test]
fn quantiles_interpolate_within_a_bucket() {
    let series = "
        h le=1: 10 0 10 5
        h le=2: 20 0 5 5
        h le=2.0: 10 0 - -
        h le=+Inf: 40 0 40 -
        h le=slow: 99
    ";
    let cases = [
        ("histogram_quantile(0.1, h)", ": 0.4 NaN 0.4 NaN"),
        ("histogram_quantile(0.5, h)", ": 1.5 NaN 2 NaN"),
        ("histogram_quantile(2, h)", ": inf inf inf inf"),
        ("histogram_fraction(0.5, 1.5, h) > 0.1", ": 0.375 - - -"),
    ];
    check(series, minutes(1, 4), &cases);
}

#[test]
fn the_manual_lists_every_function_and_aggregation() {
    let manual = include_str!("../../../../../docs/reference/promql.md");
    let (_, section) = manual.split_once("## The language").unwrap();
    let rows = section.lines().filter(|line| line.starts_with("| "));
    let cells = rows.skip_while(|row| !row.starts_with("| Aggregations"));
    let mut listed = Vec::from_iter(cells.flat_map(|row| row.split('`').skip(1).step_by(2)));
    let functions = Function::all().map(|function| function.name);
    let mut known = Vec::from_iter(functions.chain(AGGREGATIONS.iter().map(|it| it.name)));
    listed.sort_unstable();
    known.sort_unstable();
    assert_eq!(listed, known);
}

/// Instant vectors, with every function and aggregation, and all kinds of modifiers.
fn vectors() -> impl Strategy<Value = String> {
    let one_of = |texts: &'static [&'static str]| prop::sample::select(texts);
    let selector = move || one_of(&["a", "b", "a{shop='amber'}", "owner", "{shop=~'.+'}"]);
    let shift = move || one_of(&["", "", " offset 90s", " offset -1m", " @ 150"]);
    let leaf = (selector(), shift()).prop_map(|(selector, shift)| format!("{selector}{shift}"));
    leaf.prop_recursive(3, 12, 2, move |inner| {
        let range = prop_oneof![
            (selector(), shift()).prop_map(|(of, shift)| format!("{of}[3m]{shift}")),
            (inner.clone(), shift()).prop_map(|(of, shift)| format!("({of})[2m:45s]{shift}")),
        ];
        let functions = Function::all().filter(|function| function.returns == Type::Vector);
        let functions = functions.map(|it| (it.name, it.parameters));
        let callees = functions.chain(AGGREGATIONS.iter().map(|it| (it.name, it.parameters)));
        let scalar = one_of(&["0.5", "2", "time() / 200", "scalar(b{shop='amber'})"]);
        let call = (
            prop::sample::select(Vec::from_iter(callees)),
            inner.clone(),
            range,
            scalar,
        );
        let call = call.prop_map(|((name, parameters), vector, range, scalar)| {
            let arguments = parameters.iter().map(|it| match it.value_type() {
                Type::Vector => vector.as_str(),
                Type::Range => range.as_str(),
                Type::Scalar => scalar,
                Type::String => "'shop'",
            });
            format!("{name}({})", Vec::from_iter(arguments).join(", "))
        });
        let operator = one_of(&[
            "+",
            ">",
            "or",
            "and on (shop)",
            "unless",
            "or on ()",
            "< bool on (shop)",
            "* on (shop) group_left (team)",
            "- on (shop) group_right ()",
        ]);
        let binary = (inner.clone(), operator, inner);
        let binary =
            binary.prop_map(|(left, operator, right)| format!("({left} {operator} {right})"));
        prop_oneof![3 => call, 1 => binary]
    })
}

/// The samples of one step, with their values as text so that NaN equals itself.
fn at_step(data: &Data, step: usize) -> Vec<(Labels, String)> {
    let Data::Instant(Value::Vector(vector)) = data else {
        panic!("{data:?}");
    };
    let samples = vector.iter().filter_map(|series| {
        Some((
            series.labels.clone(),
            format!("{:.6e}", series.values[step]? + 0.0),
        ))
    });
    let mut samples = Vec::from_iter(samples);
    samples.sort();
    samples
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    /// PromQL defines a range query in this way, while the evaluator computes all steps together.
    #[test]
    fn a_range_query_equals_an_instant_query_at_each_step(query in vectors()) {
        // Which of equal values these choose is not defined.
        prop_assume!(["topk", "bottomk", "limitk"].iter().all(|name| !query.contains(name)));
        let world = world("
            a shop=amber: 1 6 - 2 8 9
            a shop=birch: 2 - - 3 1
            b shop=amber: 4 3 3 7 - 2
            b shop=birch le=1: - 5 6 8 9 -
            owner shop=amber team=x: 1 1 1 -
            owner shop=amber team=y: - - - 1 1
        ");
        let run = |times| run(&world, &query, times, &Budget::default());
        let instants: Result<Vec<_>, _> = (1..=7).map(|at| run(minutes(at, 1))).collect();
        match (run(minutes(1, 7)), instants) {
            (Ok(range), Ok(instants)) => {
                for (step, instant) in instants.iter().enumerate() {
                    prop_assert_eq!(at_step(&range, step), at_step(instant, 0), "step {}", step);
                }
            }
            (Err(PromqlError::Failed(_)), Err(PromqlError::Failed(_))) => {}
            (range, instants) => prop_assert!(false, "{:?}\n{:?}", range, instants),
        }
    }
}

#[test]
fn limit_ratio_and_its_complement_divide_the_series() {
    let world = world(&String::from_iter(
        (0..200).map(|id| format!("m id={id}: 1\n")),
    ));
    let answer = |query: String| answer(&world, &query, minutes(1, 1));
    for ratio in [0.1, 0.5, 0.75] {
        let some = format!("limit_ratio({ratio}, m)");
        let others = format!("limit_ratio({ratio} - 1, m)");
        assert_eq!(answer(format!("{some} and {others}")), "");
        assert_eq!(answer(format!("count({some} or {others})")), ": 200");
        let error = format!("abs(count({some}) / 200 - {ratio})");
        assert_eq!(answer(format!("{error} < bool 0.1")), ": 1");
    }
}
