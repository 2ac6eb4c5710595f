//! OVER against a model that looks at every pair of rows, and the work that its aggregates take.

use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_aggregates::accumulator::STEPS;
use streamgauge_catalog::check::compile;

use crate::cases::adhoc::{Topics, answer};
use crate::trees::{self, Sent};

#[derive(Clone, Copy, Debug)]
struct Row {
    id: usize,
    partition: i64,
    key: Option<i64>,
    x: Option<i64>,
}

/// A bound is `None` if it is unbounded, and negative if it precedes the row.
#[derive(Clone, Copy, Debug)]
struct Window {
    is_descending: bool,
    nulls_first: bool,
    unit: &'static str,
    start: Option<i64>,
    end: Option<i64>,
    exclusion: &'static str,
}

impl Window {
    /// Where a row sorts. NULL is further away than any bound reaches.
    fn place(&self, row: &Row) -> i64 {
        let sign = if self.is_descending { -1 } else { 1 };
        let null = if self.nulls_first { -1_000 } else { 1_000 };
        row.key.map_or(null, |key| sign * key)
    }

    fn partition(&self, rows: &[Row], of: &Row) -> Vec<Row> {
        let mut own = Vec::from_iter(
            rows.iter()
                .filter(|it| it.partition == of.partition)
                .copied(),
        );
        own.sort_by_key(|row| self.place(row));
        own
    }

    /// The number of different keys before that of a row.
    fn group(&self, sorted: &[Row], row: &Row) -> i64 {
        let mut places = Vec::from_iter(sorted.iter().map(|it| self.place(it)));
        places.dedup();
        places.iter().filter(|it| **it < self.place(row)).count() as i64
    }

    fn frame(&self, sorted: &[Row], at: usize) -> Vec<Row> {
        let own = &sorted[at];
        let is_in = |(index, row): &(usize, &Row)| {
            let distance = match self.unit {
                "ROWS" => *index as i64 - at as i64,
                "GROUPS" => self.group(sorted, row) - self.group(sorted, own),
                _ => self.place(row) - self.place(own),
            };
            let is_between = match (self.unit, own.key, row.key) {
                // An offset from NULL is NULL, and so its peers.
                ("RANGE", None, _) => {
                    (self.start.is_none() || distance >= 0) && (self.end.is_none() || distance <= 0)
                }
                _ => {
                    self.start.is_none_or(|it| distance >= it)
                        && self.end.is_none_or(|it| distance <= it)
                }
            };
            let is_excluded = match self.exclusion {
                "CURRENT ROW" => *index == at,
                "GROUP" => row.key == own.key,
                "TIES" => row.key == own.key && *index != at,
                _ => false,
            };
            is_between && !is_excluded
        };
        let frame = sorted.iter().enumerate().filter(is_in);
        frame.map(|(_, row)| *row).collect()
    }

    fn frame_sql(&self, distance: impl Fn(i64) -> String) -> String {
        let bound = |offset: Option<i64>, side: &str| match offset {
            None => format!("UNBOUNDED {side}"),
            Some(0) => "CURRENT ROW".to_owned(),
            Some(offset @ ..0) => format!("{} PRECEDING", distance(-offset)),
            Some(offset) => format!("{} FOLLOWING", distance(offset)),
        };
        let (start, end) = (bound(self.start, "PRECEDING"), bound(self.end, "FOLLOWING"));
        format!("{} BETWEEN {start} AND {end}", self.unit)
    }
}

/// The aggregates that all queries of this file select, one for each method.
const AGGREGATES: &str = "COUNT(*) OVER w AS n, SUM(x) FILTER (WHERE x > 1) OVER w AS total, \
    MIN(x) OVER w AS least, LAST_VALUE(x) OVER w AS latest, LISTAGG(id) OVER w AS ids, \
    SUM(DISTINCT x) OVER w AS once, PERCENTILE(x, 0.5) OVER w AS middle";

fn aggregates(frame: &[Row]) -> Value {
    let mut values = Vec::from_iter(frame.iter().filter_map(|row| row.x));
    let latest = values.last().copied();
    values.sort_unstable();
    let middle = (!values.is_empty()).then(|| {
        match values[(values.len() - 1) / 2] + values[values.len() / 2] {
            twice if twice % 2 == 0 => json!(twice / 2),
            twice => json!(twice as f64 / 2.0),
        }
    });
    let sum = |values: &[i64], least| {
        values
            .iter()
            .filter(|x| **x >= least)
            .copied()
            .reduce(|a, b| a + b)
    };
    let total = sum(&values, 2);
    values.dedup();
    let ids = Vec::from_iter(frame.iter().map(|row| row.id.to_string()));
    json!({
        "n": frame.len(), "total": total, "least": values.first(), "latest": latest,
        "ids": (!ids.is_empty()).then(|| ids.join(",")), "once": sum(&values, 0), "middle": middle,
    })
}

fn rows() -> impl Strategy<Value = Vec<Row>> {
    let small = || prop::option::weighted(0.8, 0..6i64);
    prop::collection::vec((0..2i64, small(), small()), 0..14).prop_map(|rows| {
        let row = |(id, (partition, key, x))| Row {
            id,
            partition,
            key,
            x,
        };
        rows.into_iter().enumerate().map(row).collect()
    })
}

fn windows() -> impl Strategy<Value = Window> {
    let bound = || prop::option::weighted(0.75, -3..=3i64);
    let units = prop::sample::select(vec!["ROWS", "RANGE", "GROUPS"]);
    let exclusions = prop::sample::select(vec!["NO OTHERS", "CURRENT ROW", "GROUP", "TIES"]);
    (any::<(bool, bool)>(), units, bound(), bound(), exclusions).prop_map(
        |((is_descending, nulls_first), unit, start, end, exclusion)| Window {
            is_descending,
            nulls_first,
            unit,
            start,
            end,
            exclusion,
        },
    )
}

fn record(row: &Row) -> String {
    json!({ "id": row.id, "k": row.partition, "o": row.key, "x": row.x }).to_string()
}

fn by_id(rows: impl IntoIterator<Item = String>) -> Vec<Value> {
    let mut rows = Vec::from_iter(rows.into_iter().map(|it| it.parse::<Value>().unwrap()));
    rows.sort_by_key(|row| row["id"].as_u64());
    rows
}

fn sent(rows: &[Row]) -> Vec<Sent> {
    Vec::from_iter(rows.iter().map(|row| Sent {
        topic: "e".to_owned(),
        time_ms: 1_000 * row.key.unwrap_or(0),
        key: Some(row.partition.to_string().into_bytes()),
        value: Some(record(row).into_bytes()),
    }))
}

proptest! {
    #![proptest_config(test_scale::cases(120))]

    #[test]
    fn a_query_that_ends_agrees_with_the_model(rows in rows(), window in windows()) {
        let sql = format!(
            "SELECT id, {AGGREGATES}, NTH_VALUE(x, 2) OVER w AS second, \
             NTH_VALUE(x, 2) IGNORE NULLS OVER w AS second_known, \
             LAST_VALUE(x) RESPECT NULLS OVER w AS last_row, LEAD(x, 2, -1) OVER w AS later, \
             LAG(x IGNORE NULLS) OVER w AS earlier, RANK() OVER w AS place, \
             DENSE_RANK() OVER w AS dense, NTILE(3) OVER w AS third \
             FROM e WINDOW w AS (PARTITION BY k ORDER BY o {} NULLS {} {} EXCLUDE {})",
            if window.is_descending { "DESC" } else { "ASC" },
            if window.nulls_first { "FIRST" } else { "LAST" },
            window.frame_sql(|distance| distance.to_string()),
            window.exclusion,
        );
        let expected = rows.iter().map(|row| {
            let sorted = window.partition(&rows, row);
            let at = sorted.iter().position(|it| it.id == row.id).unwrap();
            let frame = window.frame(&sorted, at);
            let mut thirds = Vec::from_iter((0..sorted.len()).map(|it| it % 3 + 1));
            thirds.sort_unstable();
            let mut all = aggregates(&frame);
            all["id"] = json!(row.id);
            all["second"] = json!(frame.get(1).and_then(|it| it.x));
            all["second_known"] = json!(frame.iter().filter_map(|it| it.x).nth(1));
            all["last_row"] = json!(frame.last().and_then(|it| it.x));
            all["later"] = json!(sorted.get(at + 2).map_or(Some(-1), |it| it.x));
            all["earlier"] = json!(sorted[..at].iter().rev().find_map(|it| it.x));
            all["place"] = json!(sorted.iter().position(|it| it.key == row.key).unwrap() + 1);
            all["dense"] = json!(window.group(&sorted, row) + 1);
            all["third"] = json!(thirds[at]);
            all
        });
        let topics = Topics::from([("e".to_owned(), rows.iter().map(record).collect())]);
        prop_assert_eq!(by_id(answer(&sql, &topics).unwrap().0), Vec::from_iter(expected), "{}", sql);
    }
}

proptest! {
    #![proptest_config(test_scale::cases(16))]

    #[test]
    fn a_job_agrees_with_the_model_through_restarts(
        mut rows in rows(),
        is_range: bool,
        length in prop::option::weighted(0.7, 0..4i64),
        end in -3..=0i64,
    ) {
        rows.iter_mut().for_each(|row| row.key = row.key.or(Some(0)));
        let window = Window {
            is_descending: false,
            nulls_first: true,
            unit: if is_range { "RANGE" } else { "ROWS" },
            start: length.map(|length| end - length),
            end: Some(end),
            exclusion: "",
        };
        let frame = window.frame_sql(|distance| match is_range {
            true => format!("INTERVAL '{distance}' SECOND"),
            false => distance.to_string(),
        });
        let declaration = format!(
            "topic: t\ntime: {{ max_out_of_orderness: 1m }}\nforget_after: 1h\n\
             sql: SELECT id, {AGGREGATES}, LEAD(x) OVER w AS next, LEAD(x, 3, -1) OVER w AS later \
             FROM e WINDOW w AS (PARTITION BY k ORDER BY _timestamp {frame})"
        );
        let expected = rows.iter().map(|row| {
            let sorted = window.partition(&rows, row);
            let at = sorted.iter().position(|it| it.id == row.id).unwrap();
            let mut all = aggregates(&window.frame(&sorted, at));
            all["id"] = json!(row.id);
            all["next"] = json!(sorted.get(at + 1).and_then(|it| it.x));
            all["later"] = json!(sorted.get(at + 3).map_or(Some(-1), |it| it.x));
            all
        });
        let plan = compile("t", &declaration).unwrap_or_else(|diagnostics| panic!("{diagnostics}"));
        let found = by_id(trees::values(&trees::run(&plan, &sent(&rows), 3, 2)));
        prop_assert_eq!(found, Vec::from_iter(expected), "{}", declaration);
    }
}

/// One for each aggregate whose result does not list its frame.
const CALLS: &str = "SUM(x); MIN(x); COUNT(DISTINCT x); SUM(DISTINCT x); AVG(DISTINCT x); \
    STDDEV(x); VAR_POP(x); FIRST_VALUE(x); LAST_VALUE(x); MAX_BY(id, x); MIN_BY(id, x, 2); \
    ARRAY_AGG(x, 2); MEDIAN(x); APPROX_PERCENTILE(x, 0.9); APPROX_COUNT_DISTINCT(x); TOP_K(x, 2); \
    INCREASE(x); RATE(x); CORR(x, id); MODE(x); QUANTILE_DISC(x, 0.9); BIT_OR(x)";

/// Four times the rows take sixteen times the steps if a result takes a pass over its frame.
#[test]
fn no_aggregate_is_quadratic_in_its_frame() {
    let steps = |call: &str, frame: &str, count: usize, is_job: bool| {
        let rows = Vec::from_iter((0..count).map(|id| Row {
            id,
            partition: 0,
            key: Some(id as i64),
            x: Some(id as i64 * 37 % 251),
        }));
        let frame = frame.replace("half", &(count / 2).to_string());
        let sql = format!("SELECT {call} OVER (ORDER BY _timestamp ROWS {frame}) AS y FROM e");
        STEPS.set(0);
        let results = if is_job {
            let plan = compile("t", format!("topic: t\nsql: {sql}")).unwrap();
            trees::run(&plan, &sent(&rows), usize::MAX, 1).results.len()
        } else {
            let topics = Topics::from([("e".to_owned(), rows.iter().map(record).collect())]);
            answer(&sql, &topics).unwrap().0.len()
        };
        assert_eq!(results, count, "{sql}");
        STEPS.get()
    };
    let frames = [
        ("UNBOUNDED PRECEDING", true),
        ("BETWEEN half PRECEDING AND 1 PRECEDING", true),
        ("UNBOUNDED PRECEDING", false),
        (
            "BETWEEN half PRECEDING AND UNBOUNDED FOLLOWING EXCLUDE CURRENT ROW",
            false,
        ),
    ];
    for call in test_scale::sample(5, CALLS.split("; ")) {
        for (frame, is_job) in frames {
            let [few, many] = [32, 128].map(|count| steps(call, frame, count, is_job));
            assert!(
                many <= 9 * few,
                "{call} over {frame}, in a job {is_job}: {few}, {many}"
            );
        }
    }
}
