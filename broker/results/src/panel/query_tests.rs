//! Panels against the same query without windows, over the source records of their range.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde_json::{Value, json};
use streamgauge_batch::dry_run::DryRun;
use streamgauge_catalog::check::compile;
use streamgauge_jobs::test_util::memory::MemoryCluster;
use streamgauge_logical_plan::declaration::ChartType;
use streamgauge_protocol::batch::{BatchBuilder, Header};
use streamgauge_stream::merge::ResultRecord;

use super::{Panel, PanelData, PanelOptions};
use crate::Results;
use crate::chart::ChartQuery;
use crate::filter::GroupFilter;
use crate::measure::{Coverage, Measure};
use crate::topic::tests::topic;

const MINUTE: i64 = 60_000;
const T0: i64 = 20_000 * 86_400_000;
const MINUTES: i64 = 12;

/// In expressions, each capital letter stands for an aggregate.
const AGGREGATES: [(char, &str); 9] = [
    ('N', "count(*)"),
    ('C', "count(x)"),
    ('E', "count(*) filter (where y > 0)"),
    ('S', "sum(x)"),
    ('Y', "sum(y)"),
    ('A', "avg(x)"),
    ('L', "min(x)"),
    ('H', "max(x)"),
    ('U', "count(distinct y)"),
];

/// Expressions that must be exact beside these other columns.
const EXACT: [(&str, &str); 15] = [
    ("S / 100", ""),
    ("-cast(S as double) * 8", ""),
    ("cast(N as decimal(12, 2))", ""),
    ("N - E", ""),
    ("coalesce(S, 0) + coalesce(Y, 0)", ""),
    ("round(32 - H * 1.8)", ""),
    ("round(S, 1)", "S"),
    ("S - Y", "SY"),
    ("S / nullif(Y, 0)", "SY"),
    ("A", "C"),
    ("A * 2 + 1", "C"),
    ("S / N", "N"),
    ("100 * (1 - E / N)", "N"),
    ("round(E / N, 2)", "EN"),
    ("case when N > 2 then E / N end", "EN"),
];

#[derive(Debug, Clone, Copy)]
enum Form {
    Flat,
    Subquery,
    /// A second job computes the expression from the results of the first.
    Chained,
}

/// The minute, the shop, the host, `x` in quarters, and `y`.
type Record = (i64, u8, u8, Option<i32>, Option<i32>);

#[derive(Debug, Clone)]
struct Case {
    expression: String,
    beside: Vec<char>,
    form: Form,
    records: Vec<Record>,
    by: Vec<&'static str>,
    /// Empty for all shops.
    shops: Vec<u8>,
    from: i64,
    points_max: i64,
    is_packed: bool,
}

fn expressions() -> impl Strategy<Value = String> {
    let aggregate = select(&AGGREGATES[..]).prop_map(|it| it.0.to_string());
    let forms = "round(#);floor(#);cast(# as bigint);cast(# as decimal(12, 1));(# / 4);(# * -2);\
                 (3 - #);coalesce(#, 0);abs(#);(# + @);(# - @);(# / nullif(@, 0));(# * @)";
    aggregate.prop_recursive(2, 8, 2, move |inner| {
        let parts = (
            select(Vec::from_iter(forms.split(';'))),
            inner.clone(),
            inner,
        );
        parts.prop_map(|(form, left, right)| form.replace('#', &left).replace('@', &right))
    })
}

fn cases() -> impl Strategy<Value = Case> {
    let number = |range| prop::option::weighted(0.7, range);
    let record = (0..MINUTES, 0..3u8, 0..2u8, number(-40..40), number(-1..3));
    let beside = subsequence(Vec::from(AGGREGATES.map(|it| it.0)), 0..7);
    let form = select(vec![Form::Flat, Form::Subquery, Form::Chained]);
    let job = (
        expressions(),
        beside,
        form,
        prop::collection::vec(record, 20..80),
    );
    let groups = (
        subsequence(vec!["shop", "host"], 0..=2),
        subsequence(vec![0, 1, 2], 0..=2),
    );
    (job, groups, 0..8i64, select(vec![1, 3, 400]), any::<bool>()).prop_map(
        |((expression, beside, form, mut records), (by, shops), from, points_max, is_packed)| {
            // Every shop has results from the first window to the last.
            for shop in 0..3 {
                records.extend([0, MINUTES - 1].map(|minute| (minute, shop, 0, Some(1), Some(1))));
            }
            records.sort_unstable();
            Case {
                expression,
                beside,
                form,
                records,
                by,
                shops,
                from,
                points_max,
                is_packed,
            }
        },
    )
}

fn spelled(expression: &str) -> String {
    (AGGREGATES.iter()).fold(expression.to_owned(), |text, it| text.replace(it.0, it.1))
}

fn job(name: &str, sql: &str) -> String {
    format!("topic: {name}\ntime: record\nsql: >\n  {sql}\n")
}

fn run(sql: &str, records: &[Record]) -> Vec<ResultRecord> {
    if records.is_empty() {
        return Vec::new();
    }
    let mut batch = BatchBuilder::new();
    for (minute, shop, host, x, y) in records {
        let x = x.map(|x| f64::from(x) / 4.0);
        let value = json!({ "shop": shop, "host": host, "x": x, "y": y }).to_string();
        batch.push(T0 + minute * MINUTE, None, Some(value.as_bytes()), &[]);
    }
    let plan = compile("t", job("t", sql)).unwrap();
    let mut dry_run = DryRun::new(plan, &[0], T0 + MINUTES * MINUTE);
    dry_run.add(0, &batch.build().unwrap()).unwrap();
    dry_run.end(0).unwrap();
    dry_run.finish().unwrap().0.results
}

impl Case {
    fn cluster(&self) -> Arc<MemoryCluster> {
        const KEY: &str = "window_start, window_end, shop, host";
        let windowed = |columns: &str| {
            format!(
                "SELECT {KEY}, {columns} FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(_timestamp), \
                 INTERVAL '1' MINUTE)) GROUP BY {KEY}"
            )
        };
        let beside = (0..)
            .zip(&self.beside)
            .map(|(at, it)| format!("{it} as b{at}, "));
        let columns = format!("{}{} as v", String::from_iter(beside), self.expression);
        let all = AGGREGATES.map(|(name, call)| format!("{call} as {name}_"));
        let inner = windowed(&all.join(", "));
        let named = |text: String, it: &(char, _)| text.replace(it.0, &format!("{}_", it.0));
        let outer = AGGREGATES.iter().fold(columns.clone(), named);
        let sql = match self.form {
            Form::Flat => windowed(&spelled(&columns)),
            Form::Subquery | Form::Chained => format!("SELECT {KEY}, {outer} FROM ({inner})"),
        };
        let declared = match self.form {
            Form::Chained => format!("SELECT {KEY}, {outer} FROM u"),
            _ => sql.clone(),
        };
        let cluster = MemoryCluster::new();
        cluster.create("s", 1, None);
        cluster.create("u", 1, Some(&job("u", &inner)));
        cluster.create("t", 1, Some(&job("t", &declared)));
        let mut batch = BatchBuilder::new();
        for it in run(&sql, &self.records) {
            let headers = Vec::from_iter(it.headers.iter().map(|(name, value)| Header {
                key: str::from_utf8(name).unwrap(),
                value: value.as_deref(),
            }));
            batch.push(
                it.timestamp,
                it.key.as_deref(),
                it.value.as_deref(),
                &headers,
            );
        }
        (cluster.partition("t", 0)).append_committed(batch.build().unwrap());
        cluster
    }

    /// The line and the table. `None` if they are refused.
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn panels(&self) -> Option<Vec<PanelData>> {
        let mut results = Results::new(self.cluster());
        if self.is_packed {
            (results.plain_windows_max, results.packing.block_rows) = (0, 4);
        }
        let query = ChartQuery {
            column: 0,
            from: T0 + self.from * MINUTE,
            to: T0 + MINUTES * MINUTE,
            groups_max: 10,
            points_max: self.points_max,
            filter: GroupFilter {
                values: self.shops.iter().map(|it| (0, it.to_string())).collect(),
                part: None,
            },
            now_ms: T0 + MINUTES * MINUTE,
        };
        let mut panels = Vec::new();
        for kind in [ChartType::Line, ChartType::Table] {
            let options = PanelOptions {
                kind,
                columns: vec!["v".to_owned()],
                by: Some(self.by.iter().map(|it| it.to_string()).collect()),
                ..PanelOptions::default()
            };
            let panel = Panel::new(results.charted("t").unwrap(), &options).ok()?;
            panels.push(results.panel(&panel, &query, T0).await.unwrap());
        }
        Some(panels)
    }

    /// Compares the values of a period, by the names of their groups, with the query's.
    fn compare(&self, from: i64, to: i64, shown: BTreeMap<&str, f64>) {
        let mut records = self.records.clone();
        records.retain(|it| (from..to).contains(&(T0 + it.0 * MINUTE)));
        records.retain(|it| self.shops.is_empty() || self.shops.contains(&it.1));
        let (value, by) = (spelled(&self.expression), self.by.join(", "));
        let sql = match self.by.is_empty() {
            true => format!("SELECT {value} AS v FROM s"),
            false => format!("SELECT {by}, {value} AS v FROM s GROUP BY {by}"),
        };
        let rows = BTreeMap::from_iter(run(&sql, &records).into_iter().map(|result| {
            let row: Value = serde_json::from_slice(&result.value.unwrap()).unwrap();
            let labels = Vec::from_iter(self.by.iter().map(|it| row[*it].to_string().into()));
            (crate::filter::group_name(&labels), row["v"].as_f64())
        }));
        for (name, expected) in rows {
            let found = shown[&*name];
            let is_equal = expected.map_or(found.is_nan(), |it| (it - found).abs() < 1e-6);
            assert!(
                is_equal,
                "{name} from {from} to {to}: {found}, but {sql} is {expected:?}"
            );
        }
    }

    /// Returns true if nothing is refused or labelled, and the table covers the whole range.
    fn check(&self) -> bool {
        let Some(panels) = self.panels() else {
            return false;
        };
        let (line, table) = (&panels[0].series[0], panels[1].summary.as_ref().unwrap());
        let steps = line.chart.starts.iter().zip(&line.ends).enumerate();
        for (at, (from, to)) in steps.filter(|_| line.caveat.is_none()) {
            let groups = line.chart.groups.iter();
            self.compare(
                *from,
                *to,
                groups.map(|it| (&*it.name, it.values[at].0)).collect(),
            );
        }
        let column = &table.columns[0];
        if column.caveat.is_none() {
            let shown = table.groups.iter().map(|it| (&*it.name, it.values[0].0));
            self.compare(column.from.unwrap(), column.to.unwrap(), shown.collect());
        }
        line.caveat.or(column.caveat).is_none() && column.from == Some(T0 + self.from * MINUTE)
    }
}

proptest! {
    #![proptest_config(test_scale::cases(512))]

    #[test]
    fn a_panel_equals_the_query_over_its_range_or_is_labelled(case in cases()) {
        case.check();
    }

    #[test]
    fn a_panel_is_exact_if_the_results_determine_it(case in cases(), exact in select(&EXACT[..])) {
        let (expression, beside) = (exact.0.to_owned(), exact.1.chars().collect());
        let case = Case { expression, beside, ..case };
        prop_assert!(case.check());
    }
}

#[test]
fn an_average_is_weighted_by_its_own_count() {
    let mut records = vec![(0, 0, 0, None, None); 9];
    records.push((0, 0, 0, Some(400), None));
    records.extend([(MINUTES - 1, 0, 0, Some(0), None); 9]);
    let case = Case {
        expression: "A".to_owned(),
        beside: vec!['N'],
        form: Form::Flat,
        records,
        by: vec!["shop", "host"],
        shops: Vec::new(),
        from: 0,
        points_max: 1,
        is_packed: false,
    };
    let line = &case.panels().unwrap()[0].series[0];
    assert_eq!(
        (line.chart.groups[0].values[0].0, line.caveat),
        (10.0, None)
    );
}

#[test]
fn a_step_without_an_exact_value_says_what_it_shows() {
    let mut records = vec![(0, 0, 0, Some(40), Some(1)); 9];
    records.push((MINUTES - 1, 0, 0, Some(40), Some(1)));
    for (expression, value, caveat) in [
        ("round(S, 2)", 100.0, "from rounded values"),
        ("cast(S as decimal(12, 2))", 100.0, "from rounded values"),
        ("S - Y", 90.0, "if a result is NULL"),
        ("S / nullif(N + Y, 0)", 5.0, "weighted by records"),
        // Ten of the twelve windows are empty.
        ("U", 2.0 / 12.0, "mean of each step's results"),
    ] {
        let case = Case {
            expression: expression.to_owned(),
            beside: vec!['N'],
            form: Form::Flat,
            records: records.clone(),
            by: vec!["shop", "host"],
            shops: Vec::new(),
            from: 0,
            points_max: 1,
            is_packed: false,
        };
        let line = &case.panels().unwrap()[0].series[0];
        let found = line.chart.groups[0].values[0].0;
        assert!((found - value).abs() < 1e-6, "{expression}: {found}");
        assert!(line.caveat.unwrap().ends_with(caveat), "{line:?}");
    }
}

#[test]
fn a_scaled_total_adds_up_whatever_its_factor() {
    let recipe = |window_seconds: u32, expression: &str| {
        let columns = format!("aggregate:\n  x1: {}\n  n: count(*)\n", spelled(expression));
        let topic = topic(&format!(
            "window: {{ tumbling: {window_seconds}s }}\n{columns}"
        ));
        topic.plan.measures().over_windows(0)
    };
    for window in [2, 10, 15, 60, 300, 7_200] {
        for period in [1, 60, 3_600].into_iter().filter(|it| *it != window) {
            let factor = f64::from(period) / f64::from(window);
            for total in ["N", "S"] {
                for rate in [
                    format!("{total} * {factor:e}"),
                    format!("{total} / {:e}", factor.recip()),
                    format!("{period} * {total} / {window}"),
                    format!("round({total} / {window} * {period}, 1)"),
                    format!("{total} * {factor:e} * 8 / 1024"),
                    format!("{total} * 8 / {window}"),
                ] {
                    assert!(recipe(window, &rate).is_some(), "{rate} over {window} s");
                }
            }
        }
    }
    for scaled in [
        "S / 100",
        "N * 8",
        "N * 1",
        "S / 100 * 0.1",
        "H * 6",
        "E * 6 / N",
    ] {
        assert!(recipe(10, scaled).is_some(), "{scaled}");
    }
}

#[test]
fn the_unit_and_the_value_of_an_empty_window_follow_from_the_expression() {
    for (expression, unit, empty) in [
        ("rate(c)", Some("/s"), None),
        ("round(S / 100, 2)", None, Some(0.0)),
        ("U", None, Some(0.0)),
        ("10 - N", None, Some(10.0)),
        ("S / N", None, None),
        ("N / E", None, None),
        ("E / N / 0.01", None, None),
        ("E / N", Some("ratio"), None),
        ("coalesce(1 - E / N, 0)", Some("ratio"), Some(0.0)),
        ("round(100.0 * (N - E) / N, 1)", Some("percent"), None),
        ("avg(if(ok, 1, 0))", Some("ratio"), None),
        (
            "increase(c) filter (where bad) / increase(c)",
            Some("ratio"),
            None,
        ),
    ] {
        let column = format!("aggregate:\n  error_rate: {}\n", spelled(expression));
        let topic = topic(&format!("window: {{ tumbling: 1m }}\n{column}"));
        let measures = topic.plan.measures();
        assert_eq!(
            (measures.unit(0), measures.without_records(0)),
            (unit, empty),
            "{expression}"
        );
    }
}

#[test]
fn a_quantile_of_a_histogram_is_labelled_as_an_estimate() {
    let topic = topic(
        "window: { tumbling: 1m }\ngroup_by: [old]\naggregate:\n  \
         a: histogram_quantile(0.9, histogram_merge(h))\n  b: a * 1000\n  \
         c: histogram_quantile(0.9, histogram_merge(h)) * if(old, 1, 1000)\n  \
         n: histogram_count(histogram_merge(h))\n",
    );
    for has_windows in [false, true] {
        let labelled = [0, 1, 2, 3].map(|at| {
            let caveat = Measure::new(&topic, &topic.plan.measures(), at).caveat(Coverage {
                has_groups: false,
                has_windows,
                from_ms: T0,
            });
            caveat.is_some_and(|it| it.contains("estimate"))
        });
        assert_eq!(labelled, [true, true, true, false]);
    }
}
