//! Replacing a time that was read by an equal computed one changes no result.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::Value as Json;
use streamgauge_catalog::check::compile;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::read_instant;

use crate::trees::{Sent, final_rows};

/// `<t>` and `<u>` stand for the two times of a record.
const QUERIES: &[&str] = &[
    "SELECT MIN(<t>) AS a, MAX(<u>) AS b, MIN_BY(n, <t>) AS c, MAX_BY(n, <u>) AS d FROM s",
    "SELECT MIN(x) AS a, MAX(x) AS b FROM (SELECT n, LAST_VALUE(<t>) AS x FROM s GROUP BY n)",
    "SELECT MAX(IF(n > 1, <t>, <u>)) AS a FROM s GROUP BY TUMBLE(_timestamp, INTERVAL '1' DAY)",
    "SELECT n, GREATEST(<t>, <u>) AS a, LEAST(<t>, <u>) AS b, NULLIF(<t>, <u>) AS c FROM s",
    "SELECT <t> AS x, COUNT(*) AS c FROM s GROUP BY <t>",
    "SELECT DISTINCT CASE WHEN n > 1 THEN <t> ELSE <u> END AS x FROM s",
    "SELECT COUNT(DISTINCT COALESCE(IF(n > 1, <t>, NULL), <u>)) AS c FROM s",
    "SELECT COUNT(DISTINCT <t>, <u>) AS c FROM s",
    "SELECT <t> AS x FROM s UNION SELECT <u> FROM s",
    "SELECT <t> AS x FROM s UNION ALL SELECT <u> FROM s",
    "SELECT <t> AS x FROM s EXCEPT SELECT <u> FROM s",
    "SELECT <t> AS x FROM s INTERSECT SELECT <u> FROM s",
    "SELECT MAX(x) AS a FROM (SELECT <t> AS x FROM s UNION ALL SELECT <u> FROM s)",
    "SELECT n FROM s WHERE <t> IN (SELECT <u> FROM s)",
    "SELECT l.n, r.n AS m FROM (SELECT n, <t> AS x FROM s) AS l \
     JOIN (SELECT n, <u> AS y FROM s) AS r ON l.x = r.y",
    "SELECT l.n, r.c FROM (SELECT n, <t> AS x FROM s) AS l \
     JOIN (SELECT <u> AS y, COUNT(*) AS c FROM s GROUP BY <u>) AS r ON l.x = r.y",
    "SELECT x FROM (SELECT <t> AS x FROM s UNION ALL SELECT <u> FROM s) ORDER BY x DESC LIMIT 2",
    "SELECT x, n FROM (SELECT <t> AS x, n FROM s) \
     QUALIFY RANK() OVER (PARTITION BY x ORDER BY n) = 1",
    "SELECT n, ARRAY_CONTAINS(ARRAY[<t>], <u>) AS a, ARRAY_MAX(ARRAY[<t>, <u>]) AS b, \
     CARDINALITY(ARRAY_DISTINCT(ARRAY[<t>, <u>])) AS c, \
     CARDINALITY(ARRAY_UNION(ARRAY[<t>], ARRAY[<u>])) AS d FROM s",
    "SELECT COUNT(DISTINCT x) AS c FROM \
     (SELECT LAG(<t>, 1, <u>) OVER (ORDER BY _timestamp) AS x FROM s)",
];

/// `$` is the field. The field `$_ms` has the same time as a number.
const COMPUTED: &str = "TO_TIMESTAMP_LTZ($_ms, 3)";
const ORIGINS: &[&str] = &[
    "$",
    "$",
    "$",
    COMPUTED,
    "($ + INTERVAL '0' SECOND)",
    "COALESCE($, TIMESTAMP '2000-01-01 00:00:00')",
    "CASE WHEN n = 1 THEN $ ELSE TO_TIMESTAMP_LTZ($_ms, 3) END",
];

/// The empty type declares no table.
const TYPES: &[&str] = &["", "", "TIMESTAMP(3)", "TIMESTAMP_LTZ(3)", "TIMESTAMP"];

const TEN_O_CLOCK_MS: i64 = 1_767_607_200_000;

fn spelled(time: i64, spelling: usize) -> String {
    let text = timestamp_text(time);
    match spelling {
        0 => text,
        1 => text.replace(".000", ""),
        2 => text.replace(".000", "").replace('T', " ").replace('Z', ""),
        _ => timestamp_text(time + 7_200_000).replace('Z', "+02:00"),
    }
}

/// The sorted rows with their times as numbers, and whether a column has several spellings.
fn rows(statement: &str, records: &[Sent]) -> (Vec<String>, bool) {
    let plan = compile("t", format!("topic: t\nsql: |\n  {statement}\n"));
    let outputs = final_rows(
        &plan.unwrap_or_else(|it| panic!("{statement}: {it}")),
        records,
    );
    let mut spellings = BTreeMap::<String, BTreeSet<bool>>::new();
    let mut rows = Vec::from_iter(outputs.results.iter().map(|result| {
        let mut row: Json = serde_json::from_slice(result.value.as_ref().unwrap()).unwrap();
        for (name, value) in row.as_object_mut().unwrap() {
            if let Some((text, time)) = value.as_str().and_then(|it| Some((it, read_instant(it)?)))
            {
                let known = spellings.entry(name.clone()).or_default();
                known.insert(text.ends_with('Z'));
                *value = time.into();
            }
        }
        row.to_string()
    }));
    rows.sort();
    (rows, spellings.values().any(|known| known.len() > 1))
}

proptest! {
    #![proptest_config(test_scale::cases(300))]

    #[test]
    fn the_origin_of_a_time_changes_no_result(
        query in select(QUERIES),
        origins in [select(ORIGINS), select(ORIGINS)],
        declared in select(TYPES),
        (usual_spelling, mixes_spellings) in (0..4_usize, any::<bool>()),
        times in prop::collection::vec(
            (0..4, [(select(&[0, 250, 1_000, 3_600_000][..]), 0..4_usize), (select(&[0, 250, 5_000][..]), 0..4_usize)]),
            1..6,
        ),
    ) {
        // Texts that nothing declares or computes as times are keys like other texts.
        // A column of GROUP BY keeps its spelling too. The job warns of both.
        let is_text_key = declared.is_empty() || query.contains("GROUP BY <");
        let mixes_spellings = mixes_spellings && !is_text_key;
        let records = Vec::from_iter((1..).zip(times).map(|(time_ms, (n, times))| {
            let [(t, t_ms), (u, u_ms)] = times.map(|(offset_ms, spelling)| {
                let spelling = if mixes_spellings { spelling } else { usual_spelling };
                (spelled(TEN_O_CLOCK_MS + offset_ms, spelling), TEN_O_CLOCK_MS + offset_ms)
            });
            let value = serde_json::json!({ "n": n, "t": t, "u": u, "t_ms": t_ms, "u_ms": u_ms });
            Sent { topic: "s".into(), time_ms, key: None, value: Some(value.to_string().into()) }
        }));
        let statement = |[t, u]: [&str; 2]| {
            query.replace("<t>", &t.replace('$', "t")).replace("<u>", &u.replace('$', "u"))
        };
        let table = match declared {
            "" => String::new(),
            _ => format!(
                "CREATE TABLE s (n INT, t {declared}, u {declared}, t_ms BIGINT, u_ms BIGINT); "
            ),
        };
        let written = table + &statement(origins);
        let (found, has_two_spellings) = rows(&written, &records);
        prop_assert_eq!(found, rows(&statement([COMPUTED; 2]), &records).0, "{}", written);
        prop_assert!(mixes_spellings || !has_two_spellings, "{}", written);
    }
}
