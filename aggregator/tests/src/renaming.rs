//! A statement gives the same rows whatever its topics, columns and aliases are called, and with
//! any qualifiers, parentheses and letter case.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::cases::Session;
use crate::spellings::Random;

/// `«a»` is a topic, `«a.k»` a column of it, and `«1»` an alias. `«a:k»` needs its table, and
/// `«:k»` can have nothing around it. `«7»` is used where a column of its name would hide it.
const STATEMENTS: &str = "
SELECT «a.x» / 2 AS «1», «a.x» / 2 * COUNT(*) AS «2» FROM «a» GROUP BY «a.x» / 2
SELECT «a.x» % 2 AS «1», COUNT(*) AS «2» FROM «a» GROUP BY «a.x» % 2 HAVING «a.x» % 2 = 1
SELECT CAST(«a.x» AS STRING) AS «1», SUM(«a.i») AS «2» FROM «a» GROUP BY CAST(«a.x» AS STRING)
SELECT «a.k» AS «1», MAX(«a.x») AS «7» FROM «a» GROUP BY «a.k» HAVING «7» > 2 AND «a.k» <> 'q'
SELECT EXTRACT(MINUTE FROM «a.t») AS «7», COUNT(«a.k») AS «1» FROM «a» GROUP BY «7»
SELECT FLOOR(«a.t» TO MINUTE) AS «1», «a.k» AS «2», SUM(«a.x») AS «3» FROM «a» GROUP BY ALL
SELECT «a.k» AS «1», SUM(«a.x») AS «2», GROUPING(«a.k») AS «3» FROM «a» GROUP BY ROLLUP («a.k»)
SELECT «a.k» AS «1», SUM(«a.x») AS «2» FROM «a» GROUP BY «a.k», TUMBLE(«a.t», INTERVAL '1' MINUTE)
SELECT «a.k» AS «1», COUNT(*) AS «2» FROM TUMBLE(TABLE «a», DESCRIPTOR(«:t»), INTERVAL '1' MINUTE) \
    GROUP BY window_start, window_end, «a.k»
SELECT «a.i» AS «1», - «a.x» AS «2» FROM «a» ORDER BY «a.x», «a.i» DESC LIMIT 2
SELECT «a.i» AS «1», - «a.i» AS «2» FROM «a» WHERE «a.x» BETWEEN 1 AND 3 ORDER BY «2» LIMIT 2
SELECT «a.k» AS «1», SUM(«a.i») AS «2» FROM «a» GROUP BY «a.k» ORDER BY MAX(«a.i») DESC, «1» LIMIT 1
SELECT «a.i» AS «1», 0 AS «2» FROM «a» \
    QUALIFY ROW_NUMBER() OVER (PARTITION BY «a.k» ORDER BY «a.i» DESC) = 1
SELECT «a.i» AS «1», SUM(«a.x») OVER (PARTITION BY «a.k» ORDER BY «a.t») AS «2» FROM «a»
SELECT DISTINCT ON («a.k») «a.i» AS «1», 0 AS «2» FROM «a» ORDER BY «a.k», «a.i» DESC
SELECT DISTINCT «a.k» AS «1», «a.x» % 2 AS «2» FROM «a» ORDER BY «a.k», «2» LIMIT 3
SELECT CASE WHEN «a.x» > 1 THEN «a.k» ELSE TRIM(«a.k») END AS «1», «a.i» + 1 AS «2» FROM «a» \
    WHERE NOT «a.x» IN (1, 2)
SELECT * FROM (SELECT «a.k» AS «1», COUNT(DISTINCT «a.x») AS «2» FROM «a» GROUP BY 1) WHERE «2» > 1
SELECT «a:k» AS «1», SUM(«b:x») AS «2» FROM «a» JOIN «b» ON «a:k» = «b:k» GROUP BY «a:k»
SELECT «:k» AS «1», «a:i» AS «2», «b:i» AS «3» FROM «a» FULL JOIN «b» USING («:k»)
SELECT «a:i» AS «1», «b:i» AS «2» FROM «a» JOIN «b» ON «a:k» = «b:k» \
    AND «b:t» BETWEEN «a:t» AND «a:t» + INTERVAL '1' MINUTE
SELECT «a.i» AS «1» FROM «a» WHERE «a.x» IN (SELECT «b.x» FROM «b» WHERE «b.k» = «a:k»)
SELECT «a.i» AS «1», (SELECT MAX(«b.x») FROM «b» WHERE «b.k» = «a:k») AS «2» FROM «a»
SELECT «a.k» AS «1», «a.x» AS «2» FROM «a» EXCEPT ALL SELECT «b.k», «b.x» FROM «b»
";

/// These names need no quotes.
const BARE: &str = "a b i k x count cast hour minute month max rank value user key left rows \
    first offset interval order_key_0 session_start revision";
const QUOTED: &str = "select end from not all distinct case when current_date order null $os $set \
    $1 $limit $rows $side $copy $outer1 $subquery1_0 two-words";

#[test]
fn names_qualifiers_parentheses_and_case_change_no_row() {
    let statements = Vec::from_iter(STATEMENTS.trim().lines());
    let (mut expected, mut failures) = (BTreeMap::new(), Vec::new());
    for seed in test_scale::seeds("RENAMING", 24, 3_000) {
        let (statement, mut random) = (statements[seed as usize % statements.len()], Random(seed));
        let is_declared = random.below(2) == 0;
        let plain = expected
            .entry((statement, is_declared))
            .or_insert_with(|| Spelling::plain().run(statement, is_declared).1);
        assert!(
            plain.iter().all(|it| it.starts_with('{')),
            "{statement}: {plain:?}"
        );
        let mut spelling = Spelling::drawn(random, statement);
        let (sql, found) = spelling.run(statement, is_declared);
        // The results of windows have a column of this name, unless a projection replaces it.
        if statement.contains("TUMBLE")
            && "12".chars().any(|it| spelling.names[&it] == "revision")
            && found.iter().all(|it| it.contains("choose another"))
        {
            continue;
        }
        if let Some(at) = (0..2).find(|at| found[*at] != plain[*at]) {
            let way = ["ad hoc", "as a job"][at];
            failures.push(format!(
                "RENAMING_SEED={seed}, {way}: {sql}\n- {}\n+ {}",
                plain[at], found[at]
            ));
        }
    }
    assert!(
        failures.is_empty(),
        "{} differ:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

struct Spelling {
    names: BTreeMap<char, String>,
    /// `None` leaves the statement as it is.
    random: Option<Random>,
}

impl Spelling {
    fn plain() -> Spelling {
        Spelling {
            names: "abiktx1237"
                .chars()
                .map(|it| (it, format!("plain_{it}")))
                .collect(),
            random: None,
        }
    }

    /// Few candidates make it likely that an alias or a topic has the name of a column.
    fn drawn(mut random: Random, statement: &str) -> Spelling {
        let mut pool = Vec::from_iter(BARE.split(' ').chain(QUOTED.split(' ')));
        // GROUP BY ALL names such a column if SELECT reads one.
        pool.retain(|it| *it != "all" || !statement.ends_with("BY ALL"));
        pool.sort_by_cached_key(|_| random.below(1_000));
        let mut names = BTreeMap::from([('7', pool.remove(0).to_owned())]);
        for kind in ["iktx", "123", "ab"] {
            pool[..5].sort_by_cached_key(|_| random.below(1_000));
            let valid = pool.iter().filter(|it| kind != "ab" || !it.contains('$'));
            names.extend(kind.chars().zip(valid.map(|it| it.to_string())));
        }
        Spelling {
            names,
            random: Some(random),
        }
    }

    fn chance(&mut self) -> bool {
        self.random.as_mut().is_some_and(|it| it.below(3) == 0)
    }

    fn name(&mut self, letter: char) -> String {
        let name = self.names[&letter].clone();
        let is_reserved = QUOTED.split(' ').any(|it| it == name)
            || "ab".contains(letter) && ["left", "offset"].contains(&&*name);
        if is_reserved || self.chance() {
            format!("`{name}`")
        } else {
            name
        }
    }

    fn written(&mut self, statement: &str) -> String {
        let mut text = String::new();
        for (at, part) in statement.split(['«', '»']).enumerate() {
            let part = match Vec::from_iter(part.chars())[..] {
                _ if at % 2 == 0 && self.chance() => part.to_lowercase(),
                _ if at % 2 == 0 => part.to_owned(),
                [table, sign, column] => {
                    let is_alias = "123"
                        .chars()
                        .any(|it| self.names[&it] == self.names[&column]);
                    let sees_aliases = [" ORDER BY ", "QUALIFY"]
                        .iter()
                        .any(|it| text.to_uppercase().contains(it))
                        || statement.contains("DISTINCT ON");
                    let mut name = self.name(column);
                    if sign == ':' || is_alias && sees_aliases || self.chance() {
                        name = format!("{}.{name}", self.name(table));
                    }
                    if self.chance() {
                        format!("({name})")
                    } else {
                        name
                    }
                }
                _ => self.name(part.chars().last().unwrap()),
            };
            text += &part;
        }
        text
    }

    /// The text, and its rows ad hoc and as a job.
    fn run(&mut self, statement: &str, is_declared: bool) -> (String, [String; 2]) {
        let columns = "(«:i» INT, «:k» STRING, «:x» INT, «:t» TIMESTAMP_LTZ(3))";
        let tables = format!("CREATE TABLE «a» {columns}; CREATE TABLE «b» {columns}; ");
        let sql = self.written(&(tables.repeat(is_declared.into()) + statement));
        let mut session = Session::default();
        let refusal = session.execute("sql", &sql);
        for (table, numbers) in [('a', 0..7), ('b', 2..5)] {
            let records = Vec::from_iter(numbers.map(|i: usize| {
                let time = format!("2026-01-01T10:0{}:{}0Z", i / 3, i % 3);
                let values = [
                    json!(i),
                    json!(["p", "q", "s"][i % 3]),
                    json!(time),
                    json!(i * i % 5),
                ];
                Value::from_iter("iktx".chars().map(|it| &self.names[&it]).zip(values)).to_string()
            }));
            let topic = &self.names[&table];
            session.execute("topic", &format!("{topic} {}", records.join("\n")));
            for record in records
                .iter()
                .filter(|_| refusal.is_empty() && statement.contains(&format!("«{table}»")))
            {
                session.execute("send", &format!("{topic} 1767268800000 {record}"));
            }
        }
        session.execute("show", "bounds");
        let of_job = if refusal.is_empty() {
            session.execute("table", "")
        } else {
            refusal
        };
        let rows = [session.execute("query", &sql), of_job].map(|it| self.rows(&it, statement));
        (sql, rows)
    }

    /// The rows in a fixed order, with their plain names and without a revision.
    fn rows(&self, printed: &str, statement: &str) -> String {
        let aliases = "1237"
            .chars()
            .filter(|it| statement.contains(&format!("«{it}»")));
        let aliases = BTreeMap::from_iter(aliases.map(|it| (&self.names[&it], it.to_string())));
        let mut rows = Vec::from_iter(printed.lines().map(|line| {
            let Ok(row) = serde_json::from_str::<Map<_, _>>(line) else {
                return line.to_owned();
            };
            let cells = row
                .iter()
                .map(|(name, value)| (aliases.get(name).unwrap_or(name), value));
            json!(BTreeMap::from_iter(
                cells.filter(|(name, _)| *name != "revision")
            ))
            .to_string()
        }));
        rows.sort();
        rows.join(" ")
    }
}
