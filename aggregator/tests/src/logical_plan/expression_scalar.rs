use streamgauge_batch::adhoc::{AdHoc, Settings};
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_logical_plan::declaration::{Declaration, Text};
use streamgauge_logical_plan::expression::scalar::Scalar;
use streamgauge_logical_plan::syntax::TOKENIZED;
use streamgauge_physical_plan::plan::Plan;

/// The texts that are tokenized as expressions while a job is declared and compiled.
fn tokenized(declare: impl FnOnce() -> Declaration) -> Vec<String> {
    TOKENIZED.take();
    Plan::compile(&declare()).unwrap();
    let mut texts = TOKENIZED.take();
    texts.sort();
    texts
}

fn declared(yaml: &str) -> Declaration {
    let jobs = parse_declarations(yaml, "t.yaml");
    jobs.unwrap_or_else(|errors| panic!("{yaml}\n{errors:?}"))
        .remove(0)
}

fn scalar(text: &str) -> Scalar {
    let place = Text {
        line: 3,
        column: 11,
        ..Text::default()
    };
    Scalar::of(&place.with_text(text.to_owned()))
}

#[test]
fn no_step_after_the_statement_reads_sql_text() {
    let tables = "CREATE TABLE a (k INT, x INT, ms BIGINT, o BIGINT METADATA FROM 'offset', \
        p AS PROCTIME(), t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t) \
        WITH ('key.format' = 'json', 'key.fields' = 'k', 'value.fields-include' = 'EXCEPT_KEY'); \
        CREATE TABLE out (k INT, x DECIMAL(5, 1));";
    let minutes = "DESCRIPTOR(t), INTERVAL '1' MINUTE))";
    let statements = [
        "SELECT k, SUM(x) / 2 FROM a WHERE x > 0 GROUP BY k, TUMBLE(t, INTERVAL '1' HOUR)",
        "SELECT k, COUNT(*) AS n FROM a GROUP BY k HAVING MAX(x) > 1 ORDER BY n DESC LIMIT 3",
        "SELECT * FROM a WHERE k NOT IN (SELECT k FROM b) AND NOT EXISTS \
         (SELECT 1 FROM b WHERE b.k = a.k) AND x > (SELECT COUNT(*) FROM b WHERE b.k = a.k)",
        "SELECT k FROM a EXCEPT SELECT k FROM b INTERSECT SELECT DISTINCT k FROM a GROUP BY k",
        "SELECT k FROM a FULL JOIN b USING (k)",
        "SELECT a.k FROM a, LATERAL (SELECT y FROM b WHERE b.k = a.k ORDER BY y LIMIT 1) l",
        "SELECT a.k FROM a JOIN b ON a.k = b.k AND b.t BETWEEN a.t AND a.t + INTERVAL '1' DAY",
        "SELECT a.k FROM a JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = b.k",
        "SELECT k, AVG(x) OVER w AS m, LAG(x) OVER w AS l FROM a WINDOW w AS (ORDER BY t)",
        "SELECT * FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES B.x AS x \
         PATTERN (A B) DEFINE B AS x > A.x)",
        &format!(
            "SELECT r.window_end AS e FROM TABLE(TUMBLE(TABLE a, {minutes} l LEFT JOIN \
             TABLE(TUMBLE(TABLE b, {minutes} r \
             ON l.window_start = r.window_start AND l.window_end = r.window_end"
        ),
        "INSERT INTO out SELECT k, AVG(x * 1.25) FROM a GROUP BY k",
    ];
    for statement in statements {
        for sql in [statement.to_owned(), format!("{tables} {statement}")] {
            let as_job = tokenized(|| declared(&format!("topic: out\nsql: |\n  {sql}\n")));
            let ad_hoc = tokenized(|| {
                let query = AdHoc::parse(&sql).unwrap();
                query.declaration(&Settings::default()).unwrap()
            });
            assert_eq!([as_job, ad_hoc].concat(), [""; 0], "{sql}");
        }
    }
}

#[test]
fn each_expression_of_a_declaration_is_parsed_once() {
    let job = "topic: t\nfrom: { topic: a }\ntime: { field: at }\nwhere: x > 0\ngroup_by: [k]\n\
               window: { tumbling: 1m }\naggregate: { n: count(*), m: n * 2 }\nhaving: m > 2\n";
    let mut written = vec!["at", "count(*)", "k", "m > 2", "n * 2", "x > 0"];
    assert_eq!(tokenized(|| declared(job)), written);
    written.insert(4, "n");
    let top = format!("{job}top: {{ n: 3, by: n desc }}\n");
    assert_eq!(tokenized(|| declared(&top)), written);
}

#[test]
fn a_text_that_a_program_changes_gets_a_new_tree() {
    let mut text = scalar("a + 1").to_text();
    text.text = "b".to_owned();
    assert_eq!(Scalar::of(&text).tree().unwrap().to_string(), "b");
}

#[test]
fn conjuncts_keep_their_meaning_and_their_places() {
    let parts = scalar("(a OR b) AND (c AND d BETWEEN 1 AND 2)").conjuncts();
    let found = Vec::from_iter(parts.iter().map(|part| (&*part.text, part.column)));
    assert_eq!(
        found,
        [("a OR b", 12), ("c", 25), ("d BETWEEN 1 AND 2", 31)]
    );
    let all = Scalar::all(&parts).unwrap();
    assert_eq!(all.text, "(a OR b) AND c AND d BETWEEN 1 AND 2");
    let too_many = Scalar::all(&vec![scalar("a"); 100_000]).unwrap();
    assert!(too_many.tree().is_err());
}

#[test]
fn columns_are_replaced_wherever_they_stand() {
    for (written, expected) in [
        ("a", "x + 1"),
        (
            "-a * t.b[1] + NULLIF(user, 0)",
            "-(x + 1) * (x + 1) + NULLIF((x + 1), 0)",
        ),
        (
            "TIMESTAMPADD(DAY, DAY, t)",
            "TIMESTAMPADD(DAY, (x + 1), (x + 1))",
        ),
        (
            "CASE a WHEN 1 THEN header('h') END",
            "CASE (x + 1) WHEN 1 THEN (x + 1) END",
        ),
        (
            "split(a, ',')[b] IN ('a', c)",
            "split((x + 1), ',')[(x + 1)] IN ('a', (x + 1))",
        ),
        (
            "sum(a) FILTER (WHERE b)",
            "sum((x + 1)) FILTER (WHERE (x + 1))",
        ),
    ] {
        let replaced = scalar(written).with_columns(&mut |_| Some(scalar("x + 1")));
        assert_eq!(replaced.unwrap().text, expected);
    }
    let long = scalar(&["a"; 150].join(" + "));
    assert!(long.with_columns(&mut |_| Some(long.clone())).is_none());
}
