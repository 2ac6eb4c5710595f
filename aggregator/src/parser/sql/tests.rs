use proptest::collection::vec;
use proptest::prelude::*;

use crate::compiled::plan::Plan;
use crate::query::declaration::Declaration;
use crate::validation::change::{Change, check_change};

/// A declaration with this statement, from line 2 on, and other lines after it.
fn declaration(statement: &str, other: &str) -> String {
    let statement = statement.replace('\n', "\n  ");
    format!("sql: |\n  {statement}\ntopic: t\n{other}")
}

fn plan(text: &str) -> Plan {
    let declarations = Declaration::parse_all(text, "t.yaml").unwrap_or_else(|mistakes| {
        let lines: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
        panic!("{text}\n{}", lines.join("\n"))
    });
    Plan::compile(&declarations[0]).unwrap()
}

fn refusal(statement: &str, other: &str) -> String {
    let mistakes = match Declaration::parse_all(&declaration(statement, other), "t.yaml") {
        Ok(_) => panic!("taken: {statement}"),
        Err(mistakes) => mistakes,
    };
    let lines: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
    lines.join("\n")
}

/// The statement is the same job as the fields in YAML.
fn same(statement: &str, fields: &str) {
    let by_sql = plan(&declaration(statement, ""));
    let by_fields = plan(&format!("topic: t\n{fields}"));
    assert_eq!(by_sql.state_text(), by_fields.state_text(), "{statement}");
    assert_eq!(by_sql.source.topic, by_fields.source.topic);
}

/// docs/jobs/sql.md promises that a running job may change from one form to the other.
#[test]
fn the_two_forms_on_the_page_for_users_are_one_job() {
    let page = include_str!("../../../../docs/jobs/sql.md");
    let mut forms = page.split("\n\n").filter_map(|block| {
        let lines: Option<Vec<&str>> = block
            .lines()
            .map(|line| line.strip_prefix("    "))
            .collect();
        let text = lines?.join("\n");
        text.starts_with("topic: ").then(|| plan(&text))
    });
    let (Some(by_sql), Some(by_fields), None) = (forms.next(), forms.next(), forms.next()) else {
        panic!("two declarations are expected");
    };
    assert_eq!(check_change(&by_sql, &by_fields), Change::None);
}

const GROUP: &str = "GROUP BY TUMBLE(t, INTERVAL '1' MINUTE)";

#[test]
fn the_statement_of_the_tour_is_the_same_job_as_its_fields() {
    same(
        "SELECT TUMBLE_END(order_time, INTERVAL '1' MINUTE) AS window_end, SUM(order_amount) AS \
         total_orders FROM orders GROUP BY TUMBLE(order_time, INTERVAL '1' MINUTE)",
        "from: { topic: orders }\ntime: { field: order_time }\nwindow: { tumbling: 1m }\n\
         aggregate: { total_orders: sum(order_amount) }\n",
    );
}

#[test]
fn all_clauses_become_the_fields_of_the_declaration() {
    same(
        "select o.shop, `customer`.country as land, count(distinct o.customer.id) buyers,\n\
         SUM(o.\"amount\") FILTER (WHERE o.status = 'paid') AS paid, -- in euro\n\
         tumble_start(t, interval '60' second) AS minute\n\
         from `shop-orders` as o where o.status <> 'test' and kind is distinct from 'x'\n\
         group by tumble(t, interval '1' minute), shop, o.customer.country\n\
         having count(*) > 2 and shop <> 'x';",
        "from: { topic: shop-orders }\ntime: { field: t }\n\
         where: status <> 'test' and kind is distinct from 'x'\n\
         group_by: [shop, land: customer.country]\nwindow: { tumbling: 1m }\n\
         aggregate:\n  buyers: count(distinct customer.id)\n  \
         paid: SUM(amount) FILTER (WHERE status = 'paid')\n  minute: window_start\n\
         having: count(*) > 2 and shop <> 'x'\n",
    );
}

#[test]
fn expressions_use_groups_bounds_and_aggregates() {
    same(
        "SELECT UPPER(shop) AS store, LOWER(UPPER(shop)) || '!' AS loud, SUM(a) / COUNT(*) AS mean,\n\
         TUMBLE_ROWTIME(t, INTERVAL '1' DAY) AS last, MAX(a + b) - (a + b) AS rest, a + b AS ab\n\
         FROM s GROUP BY UPPER(shop), a + b, TUMBLE(t, INTERVAL '1' DAY)\n\
         HAVING TUMBLE_END(t, INTERVAL '1' DAY) > '2026' AND upper(shop) <> 'X'",
        "from: { topic: s }\ntime: { field: t }\nwindow: { tumbling: 1d }\n\
         group_by: { store: UPPER(shop), ab: a + b }\naggregate:\n  loud: LOWER(store) || '!'\n  \
         mean: SUM(a) / COUNT(*)\n  last: window_time\n  rest: MAX(a + b) - (ab)\n\
         having: window_end > '2026' AND store <> 'X'\n",
    );
}

#[test]
fn table_functions_take_arguments_by_position_or_name() {
    let fields = "from: { topic: orders }\ntime: { field: t }\ngroup_by: [shop]\n\
                  window: { tumbling: 10m, offset: 4m }\naggregate: { n: COUNT(*), till: window_end }\n";
    for call in [
        "TUMBLE(TABLE orders, DESCRIPTOR(t), INTERVAL '10' MINUTES, INTERVAL '4' MINUTES)",
        "TUMBLE(TABLE orders, DESCRIPTOR(`t`), INTERVAL '10' MINUTES, INTERVAL '-16' MINUTES)",
        "TUMBLE(DATA => TABLE orders, TIMECOL => DESCRIPTOR(t), OFFSET => INTERVAL '4' MINUTE, \
         SIZE => INTERVAL '10' MINUTE)",
    ] {
        for table in [format!("TABLE({call})"), format!("{call} w")] {
            let statement = format!(
                "SELECT window_start, window_end AS till, shop, COUNT(*) AS n FROM {table} \
                 GROUP BY shop, window_start, window_end"
            );
            let swapped = fields.replace(
                "n: COUNT(*), till: window_end",
                "till: window_end, n: COUNT(*)",
            );
            same(&statement, &swapped);
        }
    }
}

#[test]
fn every_kind_of_window_has_its_functions() {
    let second = "INTERVAL '1' SECOND";
    let table = "TABLE s, DESCRIPTOR(t)";
    for (from, group, start, window) in [
        (
            "s".to_string(),
            "HOP(t, INTERVAL '10' SECOND, INTERVAL '5' MINUTE)",
            "HOP_START(t, INTERVAL '10' SECOND, INTERVAL '5' MINUTE)",
            "hopping: 5m, every: 10s",
        ),
        (
            "s".to_string(),
            "SESSION(t, INTERVAL '30' MINUTE)",
            "SESSION_START(t, INTERVAL '30' MINUTE)",
            "session: 30m",
        ),
        (
            format!(
                "TABLE(HOP({table}, {second}, INTERVAL '1' MINUTE, INTERVAL '2500' MILLISECOND))"
            ),
            "window_start, window_end",
            "window_start",
            "hopping: 1m, every: 1s, offset: 500ms",
        ),
        (
            format!("TABLE(CUMULATE({table}, STEP => {second}, SIZE => INTERVAL '1' DAY))"),
            "window_end, window_start, window_time",
            "window_start",
            "cumulative: 1d, every: 1s",
        ),
        (
            format!("TABLE(SESSION(TABLE s PARTITION BY shop, DESCRIPTOR(t), {second}))"),
            "window_start, window_end",
            "window_start",
            "session: 1s",
        ),
    ] {
        same(
            &format!("SELECT {start} AS since, MAX(a) AS a FROM {from} GROUP BY shop, {group}"),
            &format!(
                "from: {{ topic: s }}\ntime: {{ field: t }}\ngroup_by: [shop]\n\
                 window: {{ {window} }}\naggregate: {{ since: window_start, a: max(a) }}\n"
            ),
        );
    }
    for (window, wanted) in [
        (
            "HOP(t, INTERVAL '1' MILLISECOND, INTERVAL '30' DAY)",
            "HOP: the first interval is so short that a record",
        ),
        (
            "TUMBLE(t, INTERVAL '0' DAY)",
            "TUMBLE: the intervals must be greater than 0",
        ),
        (
            "SESSION(t, INTERVAL '-1' DAY)",
            "SESSION: the intervals must be greater than 0",
        ),
    ] {
        let found = refusal(
            &format!("SELECT COUNT(*) AS n FROM s GROUP BY {window}"),
            "",
        );
        assert!(found.contains(wanted), "{window}\n{found}");
    }
}

#[test]
fn quotes_around_a_name_that_needs_none_and_the_name_of_the_table_change_nothing() {
    for status in ["status", "`status`", "s.status", "t.status", "t.`status`"] {
        same(
            &format!(
                "SELECT `status`, SUM(s.amount) AS total FROM s AS t WHERE {status} = 'paid' \
                 GROUP BY {status}, TUMBLE(`timestamp`, INTERVAL '5' SECOND)"
            ),
            "from: { topic: s }\ntime: { field: timestamp }\nwhere: status = 'paid'\n\
             group_by: [status]\nwindow: { tumbling: 5s }\naggregate: { total: sum(amount) }\n",
        );
    }
}

#[test]
fn the_record_timestamp_has_names_too() {
    for time in ["`$rowtime`", "$rowtime", "_timestamp"] {
        same(
            &format!(
                "SELECT MAX({time}) AS last FROM s GROUP BY TUMBLE({time}, INTERVAL '5' SECOND)"
            ),
            "from: { topic: s }\ntime: record\nwindow: { tumbling: 5s }\n\
             aggregate: { last: max(_timestamp) }\n",
        );
    }
}

#[test]
fn the_record_timestamp_gives_way_to_the_clock_that_is_declared() {
    let sql = "SELECT COUNT(*) AS n FROM s GROUP BY TUMBLE(`$rowtime`, INTERVAL '5' SECOND)";
    for time in ["append", "processing"] {
        let found = plan(&declaration(sql, &format!("time: {time}\n")));
        let state = found.state_text();
        assert!(state.contains(&format!("time {time}")), "{state}");
    }
}

#[test]
fn other_fields_of_the_declaration_work_with_a_statement() {
    let statement = format!("SELECT COUNT(*) AS n FROM s {GROUP}");
    let found = plan(&declaration(
        &statement,
        "from: { start: latest }\ntime: { unit: ms, max_out_of_orderness: 5s }\n\
         allowed_lateness: 1m\nlate: { topic: l }\n",
    ));
    assert_eq!(found.max_out_of_orderness_ms, 5000);
    assert_eq!(found.allowed_lateness_ms, 60_000);
    assert!(
        found.state_text().contains("time t Some(Ms)"),
        "{}",
        found.state_text()
    );
    plan(&declaration(
        &statement,
        "from: { topic: s }\ntime: { field: t }\n",
    ));
    for (other, wanted) in [
        (
            "from: { topic: x }",
            "from.topic: is 'x', but the statement reads 's'",
        ),
        (
            "time: record",
            "time: is 'record', but the statement's windows go by 't'",
        ),
        (
            "time: { field: x }",
            "time: is 'x', but the statement's windows go by 't'",
        ),
        (
            "where: a = 1",
            "t.yaml:4:8: where: belongs into the statement",
        ),
        (
            "window: { tumbling: 1m }",
            "window: belongs into the statement",
        ),
    ] {
        let found = refusal(&statement, &format!("{other}\n"));
        assert!(found.contains(wanted), "{other}:\n{found}");
    }
}

#[test]
fn everything_else_is_refused_by_name_and_place() {
    let good = "SELECT COUNT(*) AS n\nFROM s";
    for (statement, wanted) in [
        (
            format!("{good}\nJOIN u ON a = b {GROUP}"),
            "4:3: sql: a join needs a lower and an upper bound",
        ),
        (
            format!("{good}, u {GROUP}"),
            "3:9: sql: a join needs a lower and an upper bound",
        ),
        (
            format!("{good} {GROUP} ORDER BY n"),
            "ORDER BY is not supported",
        ),
        (
            format!("{good} {GROUP}\nLIMIT 5"),
            "4:3: sql: LIMIT is not supported",
        ),
        (
            format!("{good} {GROUP} UNION ALL {good}"),
            "UNION is not supported",
        ),
        (format!("{good} {GROUP}; {good}"), "only one statement"),
        (
            format!("{good} WHERE a IN (SELECT b FROM c) {GROUP}"),
            "3:22: sql: subqueries are not",
        ),
        (
            format!("SELECT COUNT(*) AS n FROM (SELECT 1) {GROUP}"),
            "2:29: sql: subqueries are not",
        ),
        (
            format!("SELECT SUM(a) OVER (PARTITION BY b) AS n FROM s {GROUP}"),
            "OVER windows are not",
        ),
        (
            format!("SELECT DISTINCT a FROM s {GROUP}"),
            "2:10: sql: SELECT DISTINCT is not supported",
        ),
        (
            format!("SELECT * FROM s {GROUP}"),
            "2:10: sql: * is not supported",
        ),
        (
            format!("SELECT /*+ X */ COUNT(*) AS n FROM s {GROUP}"),
            "2:10: sql: hints are not",
        ),
        (
            format!("INSERT INTO x {good} {GROUP}"),
            "2:3: sql: INSERT is not supported",
        ),
        (
            "CREATE TABLE x (a INT)".to_string(),
            "CREATE is not supported",
        ),
        (
            format!("WITH x AS (SELECT 1) {good} {GROUP}"),
            "WITH is not supported",
        ),
        (
            format!("SELECT COUNT(*) FROM s {GROUP}"),
            "2:10: sql: 'COUNT(*)' needs a name",
        ),
        (
            format!("SELECT COUNT(*) AS `a b` FROM s {GROUP}"),
            "'a b' is no column name",
        ),
        (
            format!("SELECT a FROM s {GROUP}"),
            "2:10: sql: 'a' is not in GROUP BY",
        ),
        (
            format!("SELECT TUMBLE_END(t, INTERVAL '1' MINUTE) FROM s {GROUP}"),
            "has no aggregate",
        ),
        (
            format!("SELECT TUMBLE_END(t, INTERVAL '2' MINUTE) AS e, COUNT(*) AS n FROM s {GROUP}"),
            "2:10: sql: TUMBLE_END does not belong to the window TUMBLE",
        ),
        (
            format!("SELECT COUNT(*) AS window_end FROM s {GROUP}"),
            "results have anyway",
        ),
        (
            format!("SELECT cuont(*) AS n,\n  summ(a) AS m FROM s {GROUP}"),
            "3:5: sql: unknown agg",
        ),
        (
            format!("{good}\nWHERE a = 1 AND\n  lowr(b) = 'x' {GROUP}"),
            "5:5: sql: unknown function",
        ),
        (
            format!("{good}\nWHERE SUM(a) > 1 {GROUP}"),
            "4:9: sql: the aggregate function 'SUM'",
        ),
        (
            format!(
                "SELECT UPPER(a) AS b, COUNT(*) AS n FROM s GROUP BY b, {}",
                &GROUP[9..]
            ),
            "2:22: sql: 'b' in GROUP BY is a field, and here it is something else",
        ),
        (good.to_string(), "has no GROUP BY"),
        (format!("{good} GROUP BY a"), "GROUP BY has no window"),
        (
            format!("{good} GROUP BY 1, TUMBLE(t, INTERVAL '1' DAY)"),
            "takes no positions",
        ),
        (
            format!("{good} GROUP BY ROLLUP(a), TUMBLE(t, INTERVAL '1' DAY)"),
            "ROLLUP is not",
        ),
        (
            format!("{good} GROUP BY TUMBLE(t, INTERVAL '1' MONTH)"),
            "in MONTH are not supported",
        ),
        (
            format!("{good} GROUP BY TUMBLE(t)"),
            "TUMBLE(<time column>, INTERVAL <size>)",
        ),
        (
            format!("{good} GROUP BY TUMBLE(PROCTIME(), INTERVAL '1' DAY)"),
            "PROCTIME() is not",
        ),
        (
            format!("{good} GROUP BY CUMULATE(t, INTERVAL '1' DAY)"),
            "is not a group window",
        ),
        (
            format!("SELECT COUNT(*) AS n FROM a-b {GROUP}"),
            "2:30: sql: a topic name with '-' needs",
        ),
        (format!("{good} {GROUP} HAVING"), "ends too early"),
        (
            format!("{good} {GROUP} HAVING (n > 1"),
            "a bracket is not closed",
        ),
        ("SELECT 'a".to_string(), "is not SQL"),
        ("-- nothing".to_string(), "2:3: sql: holds no statement"),
    ] {
        let found = refusal(&statement, "");
        assert!(found.contains(wanted), "{statement}\n{found}");
    }
}

#[test]
fn mistakes_in_table_functions_say_what_is_expected() {
    let by = "GROUP BY window_start, window_end";
    let table = "TABLE s, DESCRIPTOR(t), INTERVAL '1' DAY";
    for (function, rest, wanted) in [
        (
            format!("TUMBLE({table})"),
            "GROUP BY window_start",
            "needs both window_start and",
        ),
        (
            format!("TUMBLE({table})"),
            "GROUP BY window_start, window_end, window_end || a",
            "the group 'window_end || a' needs a name",
        ),
        (
            format!("TUMBLE({table})"),
            "WHERE window_start > '2026' GROUP BY window_start, window_end",
            "window_start cannot be used here",
        ),
        (
            "TUMBLE(s, DESCRIPTOR(t), INTERVAL '1' DAY)".to_string(),
            by,
            "write TABLE before",
        ),
        (
            "TUMBLE(TABLE s, t, INTERVAL '1' DAY)".to_string(),
            by,
            "DESCRIPTOR(order_time)",
        ),
        (
            "TUMBLE(TABLE s, DESCRIPTOR(t))".to_string(),
            by,
            "is written TABLE(TUMBLE(TABLE <topic>",
        ),
        (
            format!("TUMBLE({table}, LENGTH => INTERVAL '1' DAY)"),
            by,
            "has no argument LENGTH",
        ),
        (
            format!("EXPLODE({table})"),
            by,
            "the table function EXPLODE is not known",
        ),
        (
            "TUMBLE(TABLE (SELECT 1), DESCRIPTOR(t), INTERVAL '1' DAY)".to_string(),
            by,
            "subqueries",
        ),
        (
            format!("SESSION({table})"),
            "GROUP BY a, window_start, window_end",
            "write PARTITION BY a after",
        ),
        (
            "TUMBLE(TABLE s PARTITION BY a, DESCRIPTOR(t), INTERVAL '1' DAY)".to_string(),
            by,
            "PARTITION BY is not supported in TUMBLE",
        ),
    ] {
        let statement = format!("SELECT COUNT(*) AS n FROM TABLE({function}) {rest}");
        let found = refusal(&statement, "");
        assert!(found.contains(wanted), "{statement}\n{found}");
    }
}

#[test]
fn the_columns_of_a_window_are_no_fields_of_records() {
    let found = refusal(
        "SELECT UPPER(window_end) AS till, COUNT(*) AS n\nFROM TABLE(TUMBLE(TABLE s, \
         DESCRIPTOR(t), INTERVAL '1' DAY))\nGROUP BY window_start, window_end, UPPER(window_end)",
        "",
    );
    assert!(
        found.contains("4:44: sql: window_end cannot be used here"),
        "{found}"
    );
}

#[test]
fn hostile_statements_are_refused_within_bounds() {
    for statement in [
        "(".repeat(60_000),
        format!("SELECT {}", "a,".repeat(30_000)),
        format!("SELECT {}COUNT(*) AS n FROM s {GROUP}", "(".repeat(30_000)),
        format!(
            "SELECT {}COUNT(*) AS n FROM s {GROUP}",
            "NOT ".repeat(10_000)
        ),
        format!(
            "SELECT COUNT(*) AS n FROM s GROUP BY {}TUMBLE(t, INTERVAL '1' DAY)",
            "a.b, ".repeat(9_000)
        ),
        "x".repeat(100_000),
    ] {
        refusal(&statement, "");
    }
}

proptest! {
    #[test]
    fn no_order_of_words_stops_the_reader(picks in vec(0..WORDS.len(), 0..60)) {
        let words: Vec<&str> = picks.iter().map(|pick| WORDS[*pick]).collect();
        let rest = words.join(" ");
        for start in ["", "SELECT COUNT(*) AS n FROM s GROUP BY", "SELECT a, SUM(b) FROM TABLE("] {
            let text = declaration(&format!("{start} {rest}"), "");
            let _ = Declaration::parse_all(&text, "t.yaml");
        }
    }
}

const WORDS: [&str; 44] = [
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP",
    "BY",
    "HAVING",
    "AS",
    "TABLE",
    "DESCRIPTOR",
    "TUMBLE",
    "HOP",
    "CUMULATE",
    "SESSION",
    "TUMBLE_END",
    "SUM",
    "COUNT",
    "FILTER",
    "CASE",
    "END",
    "DISTINCT",
    "PARTITION",
    "window_start",
    "window_end",
    "INTERVAL",
    "INTERVAL '1' DAY",
    "'x'",
    "'1:2'",
    "TO",
    "SECOND",
    "1",
    "(",
    ")",
    "[",
    "]",
    ",",
    ".",
    "*",
    "=>",
    ";",
    "s",
    "a",
    "t",
    "`ü -`",
    "-",
];
