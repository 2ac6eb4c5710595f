use streamgauge_catalog::documents::parse_declarations;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_logical_plan::syntax::comments::with_dashes;

use crate::cases::declarations;

#[test]
fn slashes_begin_a_comment_unless_they_stand_between_operands() {
    // `§` is a `//` that begins a comment.
    for sql in [
        "§ The shop's orders\n§\n§ per day\nSELECT x // 2 AS half FROM a; § done",
        "SELECT § columns\n k, § key\n count(*) AS n § orders\nFROM a § source\nGROUP BY k",
        "SELECT * FROM a o\n§ Filter\nWHERE x > 300 § 5 minutes\n§ AND y = 1\n§ more",
        "SELECT k FROM a WHERE s = 'paid' § refunds don't count\n§ ---\nGROUP BY k § per key",
        "SELECT k FROM a WHERE x > 1 § TODO: raise, see https://example.com\nAND y // z = 1",
        "CREATE TABLE a ( § table\n id INT, § id\n h AS id // 2 § größere Hälfte\n) §",
        "SELECT 'http://a b c', `// a b`, \"it's\" /* a /* b */ // c d */ -- // e f\nFROM a",
        "CREATE TABLE a (h AS x // y, x INT § price\n) § source\nWITH ('a' = 'b' § kafka\n)",
        "SELECT k, x\n§ -----\nFROM a WHERE § large\n x // DOUBLE PRECISION '2' > 1; DESC a § a",
        "SELECT * FROM a MATCH_RECOGNIZE (MEASURES x AS y § y\nPATTERN (p) DEFINE p AS x // 2 > 1)",
        "CREATE VIEW v AS VALUES (4 // 2), (6 // 2)",
        r"SELECT $$, // a b$$, E'\', // a b' FROM a § it's",
        "SELECT x // y, x // y z, x\n // -y, x //\n (y), x // f(y), x // CASE WHEN b THEN 1 END",
        "SELECT t.from // 2, substring(s FROM x // 2 FOR 1), y IS DISTINCT FROM x // 2 FROM t",
        "SELECT * FROM a JOIN b ON a.x // 2 = y // z LEFT JOIN c ON true ORDER BY x // y DESC",
    ] {
        let written = sql.replace('§', "//");
        assert_eq!(with_dashes(&written), sql.replace('§', "--"));
    }
}

#[test]
fn slashes_divide_wherever_one_slash_does() {
    let is_valid = |text: &str| parse_declarations(text, "t.yaml").is_ok();
    let jobs = declarations().into_iter().map(|(_, text)| text);
    let jobs = Vec::from_iter(jobs.filter(|it| it.starts_with("sql:") && !it.contains("//")));
    let mut misread = Vec::new();
    for job in test_scale::sample(10, jobs)
        .iter()
        .filter(|it| is_valid(it))
    {
        let (sql, fields) = job["sql: |".len()..].split_once("\ntopic: t").unwrap();
        for (at, _) in sql.match_indices([' ', ',', ')']) {
            let with = |operator| format!("{} {operator} 2{}", &sql[..at], &sql[at..]);
            // The parser skips some parts, in which any operator is valid.
            let takes = |sign| is_valid(&format!("sql: |{}\ntopic: t{fields}", with(sign)));
            if with_dashes(&with("//")) != with("//") && takes("/") && !takes("/ /") {
                misread.push(with("//"));
            }
        }
    }
    assert!(misread.is_empty(), "{}", misread.join("\n"));
}

#[test]
fn slashes_divide_beside_any_keyword_that_can_be_a_name() {
    let keywords = test_scale::sample(40, sqlparser::keywords::ALL_KEYWORDS.iter().copied());
    let mut misread = Vec::new();
    for keyword in keywords
        .into_iter()
        .chain(["when", "and", "from", "where", "join", "as"])
    {
        for form in [
            "SELECT @ ÷ 2 AS h FROM a",
            "SELECT x ÷ @ AS h FROM a",
            "SELECT abs(@ ÷ @) AS h FROM a",
            "SELECT x ÷ 2 @ FROM a",
            "SELECT k AS @, x ÷ 2 AS h FROM a",
            "SELECT k FROM a WHERE @ > 0 AND 1 > @ ÷ 2",
        ] {
            let with = |operator| form.replace('@', keyword).replace('÷', operator);
            if with_dashes(&with("//")) != with("//") && parse(&with("/")).is_ok() {
                misread.push(with("//"));
            }
        }
    }
    assert!(misread.is_empty(), "{misread:#?}");
}

#[test]
fn a_division_that_may_be_meant_as_a_comment_names_the_remedy() {
    for (sql, has_remedy) in [
        ("SELECT k, sum(x) // 24 hours\nFROM a GROUP BY k", true),
        ("SELECT x\n// 2 AS h\nFROM a", true),
        ("SELECT x FROM a WHERE x > 300 // threshold", true),
        ("SELECT x FROM a WHERE x > 1 // filter on size", true),
        ("SELECT k, count(*) AS n\nFROM a GROUP BY k // shop", true),
        ("SELECT x // y AS h FROM a WHERE 1 < x // 2", false),
        ("SELECT nope(x // 2) AS h FROM a // source", false),
    ] {
        let said = format!("{:?}", parse(sql).map(|job| job.warnings));
        assert_eq!(
            said.contains("begin a comment with --"),
            has_remedy,
            "{sql}: {said}"
        );
    }
}

#[test]
fn a_comment_that_hides_the_rest_of_a_folded_block_is_refused() {
    for (style, sign, count) in [
        (">", "//", 1),
        (">", "--", 1),
        ("|", "//", 0),
        ("|", "--", 0),
    ] {
        let text = format!("topic: t\nsql: {style}\n  SELECT k FROM a {sign} all\n  WHERE x > 3\n");
        let errors = parse_declarations(&text, "t.yaml").err().into_iter();
        let errors = errors
            .flatten()
            .filter(|it| it.reason.ends_with("write sql: |"));
        assert_eq!(errors.count(), count, "{text}");
    }
}

fn parse(sql: &str) -> Result<Declaration, String> {
    let text = format!("topic: t\nsql: |\n  {}", sql.replace('\n', "\n  "));
    streamgauge_catalog::check::parse(&text).map_err(|failure| failure.to_string())
}
