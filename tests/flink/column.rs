//! Random result columns and conditions, as a declaration and as Flink's SQL have them.

use streamgauge_tests::random::Random;

/// The length of the column `place` of Flink's view.
const PLACE_CHARS: usize = 22;
/// The length of a number as text that sorts like it.
const NUMBER_CHARS: usize = 11;

const CONDITIONS: [&str; 14] = [
    "status = 'paid'",
    "status <> 'failed'",
    "amount > 1.5",
    "amount BETWEEN 0 AND 9.99",
    "quantity IS NOT NULL",
    "quantity IN (1, 3)",
    "quantity % 2 = 1",
    "coalesce(quantity, 2) = 2",
    "NOT (quantity > 1)",
    "flag",
    "flag IS NOT TRUE",
    "shop LIKE 'a%'",
    "customer.country = 'NL'",
    "amount * 2 > quantity",
];

/// Aggregates that are written alike, and the types of their results.
const ALIKE: [(&str, &str); 27] = [
    ("count(quantity)", "BIGINT"),
    ("count(distinct status)", "BIGINT"),
    ("count(distinct amount)", "BIGINT"),
    ("sum(quantity)", "BIGINT"),
    ("sum(distinct quantity)", "BIGINT"),
    ("sum(distinct amount)", "DECIMAL(38, 4)"),
    ("max(CAST(status AS VARCHAR(3)))", "STRING"),
    ("min(CAST(shop AS CHAR(9)))", "STRING"),
    ("min(amount)", "DECIMAL(20, 4)"),
    ("max(amount)", "DECIMAL(20, 4)"),
    ("min(shop)", "STRING"),
    ("max(shop)", "STRING"),
    ("sum(amount * quantity)", "DECIMAL(38, 4)"),
    ("min(amount / 4)", "DECIMAL(38, 6)"),
    ("max(abs(amount))", "DECIMAL(20, 4)"),
    ("sum(round(amount, 1))", "DECIMAL(38, 4)"),
    ("sum(truncate(amount, 1))", "DECIMAL(38, 4)"),
    ("sum(floor(amount) - ceil(amount))", "DECIMAL(38, 4)"),
    ("sum(mod(quantity, 2))", "BIGINT"),
    ("sum(CASE WHEN flag THEN quantity ELSE 1 END)", "BIGINT"),
    ("max(greatest(quantity, 1))", "BIGINT"),
    ("max(char_length(shop))", "BIGINT"),
    ("count(nullif(status, 'open'))", "BIGINT"),
    ("count(distinct upper(shop))", "BIGINT"),
    ("max(substring(status, 2, 3))", "STRING"),
    ("min(concat(status, '-', shop))", "STRING"),
    ("max(status)", "STRING"),
];

/// How a result column is compared.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Equality {
    Exact,
    /// Flink computes with doubles here, and we exactly.
    Within(f64),
    /// Lists: Flink has them in any order and with NULL.
    List,
}

pub struct Column {
    pub name: String,
    pub declared: String,
    /// With `{}` in the place of a filter.
    pub sql: String,
    pub sql_type: &'static str,
    pub equality: Equality,
}

/// `n` and `total`, which `having` uses, and some others.
pub fn columns(random: &mut Random) -> Vec<Column> {
    use Equality::{Exact, List, Within};
    let column = |declared: &str, sql: &str, sql_type, equality| Column {
        name: String::new(),
        declared: declared.to_owned(),
        sql: sql.to_owned(),
        sql_type,
        equality,
    };
    let same = |call: &str, sql_type| column(call, &format!("{call}{{}}"), sql_type, Exact);
    // Flink's FIRST_VALUE goes by arrival, and it has no MIN_BY. So the least text that begins with
    // the place stands for them.
    let by_place = |declared: &str, least: &str, from: usize| {
        let sql = format!("NULLIF(SUBSTRING({least}{{}}, {}), '~')", from + 1);
        column(declared, &sql, "STRING", Exact)
    };
    let number = |sign| format!("CAST(CAST(500000 {sign} amount AS DECIMAL(10, 4)) AS STRING)");
    let mut all = vec![
        column(
            "avg(amount)",
            "avg(CAST(amount AS DOUBLE)){}",
            "DOUBLE",
            Within(1e-9),
        ),
        column(
            "var_pop(amount)",
            "var_pop(CAST(amount AS DOUBLE)){}",
            "DOUBLE",
            Within(1e-6),
        ),
        column(
            "stddev_samp(amount)",
            "stddev_samp(CAST(amount AS DOUBLE)){}",
            "DOUBLE",
            Within(1e-4),
        ),
        column(
            "percentile(amount, 0.9)",
            "percentile(amount, 0.9){}",
            "DOUBLE",
            Within(1e-9),
        ),
        column(
            "median(quantity)",
            "percentile(quantity, 0.5){}",
            "DOUBLE",
            Within(1e-9),
        ),
        column(
            "array_agg(status, 1000)",
            "array_agg(status){}",
            "ARRAY<STRING>",
            List,
        ),
        by_place("first_value(shop)", "min(place || shop)", PLACE_CHARS),
        by_place("last_value(status)", "max(place || status)", PLACE_CHARS),
        by_place(
            "min_by(shop, amount)",
            &format!("min({} || place || coalesce(shop, '~'))", number('+')),
            NUMBER_CHARS + PLACE_CHARS,
        ),
        by_place(
            "max_by(status, amount)",
            &format!("min({} || place || coalesce(status, '~'))", number('-')),
            NUMBER_CHARS + PLACE_CHARS,
        ),
    ];
    all.extend(ALIKE.map(|(call, sql_type)| same(call, sql_type)));
    let mut columns = vec![
        same("count(*)", "BIGINT"),
        same("sum(amount)", "DECIMAL(38, 4)"),
    ];
    columns[0].name = "n".to_owned();
    columns[1].name = "total".to_owned();
    for chosen in all {
        if !random.one_in(5) {
            continue;
        }
        let mut chosen = Column {
            name: format!("c{}", columns.len()),
            ..chosen
        };
        if random.one_in(3) {
            let filter = format!(" filter (where {})", condition(random));
            chosen.declared.push_str(&filter);
            chosen.sql = chosen.sql.replace("{}", &filter);
        }
        columns.push(chosen);
    }
    if random.one_in(2) {
        columns.push(Column {
            name: "share".to_owned(),
            ..column(
                "total / n",
                "CAST(sum(amount) AS DOUBLE) / count(*)",
                "DOUBLE",
                Within(1e-9),
            )
        });
    }
    columns
}

/// A condition that means the same in both.
pub fn condition(random: &mut Random) -> String {
    let first = *random.one_of(&CONDITIONS);
    match random.below(4) {
        0 => format!("{first} AND {}", random.one_of(&CONDITIONS)),
        1 => format!("{first} OR {}", random.one_of(&CONDITIONS)),
        _ => first.to_owned(),
    }
}
