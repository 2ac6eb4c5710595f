//! Random declarations from a grammar, with random records.
//!
//! | topic | records |
//! |---|---|
//! | `a`, `b` | Streams with the event time `t`, another time `u`, and numbers or texts in `mixed`. |
//! | `r` | A table with versions at the times `t`. It is written first. |
//! | `c` | Upserts and deletions. |
//!
//! No two records have the same `t`, and their timestamps are a day later. In a third of the cases,
//! some records are faulty.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_common::timestamp::{read_timestamp, timestamp_text};

use super::Case;
use crate::trees::Sent;

/// 2026-01-01T12:00:00Z.
const NOON_MS: i64 = 1_767_268_800_000;
const DAY_MS: i64 = 86_400_000;

/// Declarations in YAML, and statements. `«name»` stands for a line of that rule in [`RULES`], and
/// for the same line wherever it recurs. `«name2»` is another draw. After `~` comes the statement
/// for fields that `texts.rs` does not translate.
const FORMS: &str = r#"
from: { topic: a }; where: "«condition»"; select: { id: id, y: "«number»", w: "«time»" }; «key_id»
from: { topic: b }; where: "«condition»"
from: { topic: a }; «by_t»; «where»; «group_by»; «window»; «aggregate»; «having»; «lateness»; «emit»
from: { topic: a }; «by_t»; group_by: [k]; window: { session: 6s }; «aggregate»; «lateness»
from: { topic: a }; «where»; «group_by»; «aggregate»; «having»
«upserts»; where: "«of_c»"; «by_k»; aggregate: { n: count(*), s: sum(x), m: max(x) }
«a»; «by_t»; join: [«lookup»]; «where_r»; select: { id: a.id, rate: r.rate }
«a»; «by_t»; join: [«lookup»]; «where_r»; «by_a»; «maybe_window»; aggregate: { s: sum(r.rate) }
«a»; «by_t»; join: [«interval»]; «where_b»; select: { l: a.id, r: b.id }; «lateness»
«a»; «by_t»; join: [«interval»]; «where_b»; «by_a»; «maybe_window»; aggregate: { «of_pairs» }
«a»; «by_t»; join: [«lookup», «interval»]; select: { l: a.id, r: b.id, rate: r.rate }
«a»; «by_t»; join: [«any_join»]; «where_a»; «key»
«a»; «by_t»; join: [«interval», «lookup»]; «where_r»; «by_a»; «fixed»; aggregate: { «of_pairs» }; «emit»
«a»; «by_t»; join: [«lookup»]; «where_r»; «rates»
«a»; «by_t»; join: [«window_join»]; «where_b»; «fixed»; select: { l: a.id, r: b.id }
«a»; «by_t»; join: [«window_join»]; «where_b»; «fixed»; «by_a»; aggregate: { «of_pairs» }
«a»; join: [«regular»]; select: { l: a.id, r: b.id } ~ SELECT a.id AS l, b.id AS r FROM «regular_sql»
from: { topic: a }; select: [k, x, id]; top: { n: 2, by: [x, id], per: k } ~ SELECT k, x, id, «top»
from: { topic: a }; «by_t»; «pattern»; select: { k: p.k, l: p.id, r: q.id } ~ SELECT * FROM a «rise»
SELECT a.id, r.rate FROM a «left» JOIN r FOR SYSTEM_TIME AS OF PROCTIME() AS r ON a.k = r.k
«versions» SELECT a.id, d.rate FROM a «left» JOIN d FOR SYSTEM_TIME AS OF a.t ON a.k = d.k
SELECT a.id AS l, b.id AS r FROM a «outer» JOIN b ON «equality» «and_b»
SELECT id FROM a WHERE «time» «in» (SELECT «time2» FROM b WHERE «condition»)
SELECT «time» AS w FROM a «set» SELECT «time2» AS w FROM b
SELECT w, COUNT(*) AS n FROM (SELECT «time» AS w FROM a UNION ALL SELECT «time2» FROM b) GROUP BY w
SELECT e.n AS l, f.n AS r FROM («total») e, («total2») f
«total» UNION ALL «total2»
SELECT DISTINCT «call» AS n FROM a WHERE «rare» «having_sql»
SELECT COUNT(*) AS rows_, MAX(n) AS m FROM («total»)
SELECT id FROM b WHERE x «in» («total»)
SELECT k, n FROM (SELECT k, COUNT(*) AS n FROM a WHERE «condition» GROUP BY k) WHERE n > «digit»
SELECT id, k FROM a WHERE «condition» QUALIFY ROW_NUMBER() OVER («per» ORDER BY «order») <= 2
SELECT id, «call» OVER («per» ORDER BY t «frame») AS s FROM a WHERE «condition»
SELECT k, COUNT(*) AS n FROM «tumble» GROUP BY «bounds», k QUALIFY «first_of_window»
SELECT MAX(n) AS m, COUNT(*) AS w FROM (SELECT k, COUNT(*) AS n FROM «tumble» GROUP BY «bounds», k)
SELECT k, «call» AS n FROM «view» v «where_v» GROUP BY k, «group_window»
SELECT v.id AS l, b.id AS r FROM «view» v «outer» JOIN b ON v.k = b.k AND «between» «where_v»
SELECT v.id, r.rate FROM «view» v «left» JOIN r FOR SYSTEM_TIME AS OF v.t ON v.k = r.k «where_v»
SELECT * FROM (SELECT * FROM «view» QUALIFY ROW_NUMBER() OVER («per» ORDER BY t DESC, id) = 1) v «where_v»
SELECT MAX(s) AS m FROM (SELECT k, SUM(x) AS s FROM a GROUP BY k, SESSION(t, INTERVAL '4' SECOND))
"#;

/// Each rule is a name, and its alternatives in indented lines. `-` is the empty text.
const RULES: &str = r#"
digit
  1
  3
  7
  99
number
  x
  x * 2 + id
  COALESCE(x, -1)
  MOD(7, x)
time
  t
  u
  FLOOR(t TO MINUTE)
  FLOOR(u TO MINUTE)
  u + INTERVAL '10' SECOND
  COALESCE(u, TIMESTAMP '2000-01-01 00:00:00')
  CASE WHEN x > 4 THEN u ELSE TIMESTAMP '2026-01-01 12:00:20' END
condition
  x > «digit»
  1 = 1 AND x > «digit»
  k <> 'q'
  k = 'P'
  u IS NOT NULL AND x < 8
  «time3» >= TIMESTAMP '2026-01-01 12:00:20'
  x < 3 OR k = 'p'
rare
  x > 99
  x > 7
  k = 'P'
call
  COUNT(*)
  SUM(x)
  MAX(x)
any_call
  «call»
  SUM(«number»)
  MAX(«time»)
  MIN(«time»)
  COUNT(DISTINCT «time»)
  MAX(mixed)
  MAX(nothing)
  COUNT(*) FILTER (WHERE «condition2»)
total
  SELECT COUNT(*) AS n FROM a WHERE x > 99
  SELECT COUNT(*) AS n FROM a WHERE x > 7
  SELECT SUM(x) AS n FROM b WHERE k = 'P'
  SELECT COUNT(*) AS n FROM b
a
  from: { topic: a, as: a }
upserts
  from: { topic: c, changelog: upsert }
of_c
  x > 6
  x > 1
  k = 'P'
by_t
  time: { field: t, max_out_of_orderness: «disorder» }
lateness
  -
  -
  allowed_lateness: 3s
where
  -
  where: "«condition»"
where_r
  -
  where: a.x > 2
  where: a.k = 'P'
  where: r.rate > «digit»
where_b
  -
  where: 1 = 1
  where: a.x > 2
  where: b.x IS NULL
  where: a.x < b.x
group_by
  -
  group_by: [k]
  group_by: { g: "«time2»" }
by_k
  -
  group_by: [k]
by_a
  -
  group_by: { k: a.k }
aggregate
  aggregate: { n: count(*), m: "«any_call»" }
of_pairs
  n: count(*), s: sum(b.x)
  n: count(*), m: max(b.mixed)
having
  -
  -
  having: count(*) > «digit2»
having_sql
  -
  HAVING COUNT(*) < «digit»
fixed
  window: { tumbling: 10s }
  window: { hopping: 20s, every: 10s }
window
  «fixed»
  «fixed»
  window: { cumulative: 30s, every: 10s }
maybe_window
  -
  «fixed»
lookup
  { table: r, as: r, on: a.k = r.k, type: «lookup_type» }
  { table: r, as: r, on: a.k = r.key, type: «lookup_type» }
lookup_type
  inner
  left
type
  inner
  left
  right
  full
interval
  { topic: b, as: b, on: a.k = b.k, within: { before: 2s, after: 7s }, type: «type» }
  { topic: b, as: b, on: a.k = b.k AND a.x <= b.x, within: 9s, type: «type» }
window_join
  { topic: b, as: b, on: a.k = b.k, within: same window, type: «type» }
left
  -
  LEFT
outer
  «left»
  RIGHT
  FULL
equality
  a.k = b.k
  a.u = b.u
  FLOOR(a.t TO MINUTE) = b.u
and_b
  -
  AND b.x > 4
  WHERE b.x > «digit»
in
  IN
  NOT IN
set
  UNION
  UNION ALL
  INTERSECT
  EXCEPT
versions
  WITH d AS (SELECT k, rate, t FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1)
per
  -
  PARTITION BY k
order
  x DESC, id
  t
  «time» DESC, id
frame
  ROWS BETWEEN 2 PRECEDING AND CURRENT ROW
  RANGE BETWEEN INTERVAL '8' SECOND PRECEDING AND CURRENT ROW
tumble
  TABLE(TUMBLE(TABLE a, DESCRIPTOR(t), INTERVAL '10' SECOND))
bounds
  window_start, window_end
ranking
  ROW_NUMBER
  RANK
  DENSE_RANK
first_of_window
  ROW_NUMBER() OVER (PARTITION BY «bounds» ORDER BY COUNT(*) DESC, k) = 1
view
  (SELECT id, k, x, t FROM a WHERE «condition»)
  (SELECT id, UPPER(k) || '' AS big, k, «number» AS x, t FROM a)
  (SELECT id, k, x, t FROM a UNION ALL SELECT id + 100 AS id, k, x, t FROM b WHERE «condition»)
firsts
  (SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY x, MOD(id, 3) ORDER BY PROCTIME()) = 1)
keyed
  CREATE TABLE t (g BIGINT PRIMARY KEY NOT ENFORCED, id INT); INSERT INTO t
ttl
  10s
  1h
where_v
  -
  WHERE v.x > «digit3»
  WHERE v.k = 'p' AND v.x IS NOT NULL
group_window
  TUMBLE(t, INTERVAL '10' SECOND)
  HOP(t, INTERVAL '5' SECOND, INTERVAL '15' SECOND)
  SESSION(t, INTERVAL '5' SECOND)
between
  b.t BETWEEN v.t - INTERVAL '3' SECOND AND v.t + INTERVAL '6' SECOND
any_join
  «lookup»
  «interval»
where_a
  -
  where: a.x > 2
key
  -
  key: { k: a.k }
key_id
  -
  key: [id]
emit
  -
  -
  emit: on_change
  emit: { every: 1s }
rates
  pattern: { by: { k: a.k }, sequence: [p: r.rate > 0, q+: a.x > 3], within: 15s }; «of_match»
of_match
  select: { l: p.a.id, n: count(q) }
regular
  { topic: b, as: b, on: a.k = b.k AND a.x < b.x, within: unbounded, type: «type» }
regular_sql
  a «type» JOIN b ON a.k = b.k AND a.x < b.x
top
  ROW_NUMBER() OVER (PARTITION BY k ORDER BY x DESC, id DESC) AS `rank` FROM a QUALIFY `rank` <= 2
pattern
  pattern: { by: [k], strict: true, sequence: [p: x < 8, q: x > p.x], within: 20s }
rise
  MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES p.id AS l, q.id AS r «steps»)
steps
  AFTER MATCH SKIP PAST LAST ROW PATTERN (p q) WITHIN INTERVAL '20' SECOND «define»
define
  DEFINE p AS p.x < 8, q AS q.x > p.x
"#;

pub fn case(seed: u64) -> Case {
    let forms = Vec::from_iter(FORMS.trim().lines());
    let number = (seed % forms.len() as u64) as usize;
    Case {
        name: format!("form {} with SPELLINGS_SEED={seed}", number + 1),
        ..case_of(forms[number], "", seed)
    }
}

/// `fields` are added to the declaration of a statement.
pub fn case_of(form: &str, fields: &str, seed: u64) -> Case {
    let mut random = Random(seed);
    // Records are up to so many seconds out of order, and the job expects so many.
    let (disorder, bound) = [(0, 0), (12, 12), (12, 12), (12, 2)][random.below(4) as usize];
    let mut drawn = BTreeMap::from([("disorder".to_owned(), format!("{bound}s"))]);
    let query = expand(form, &mut random, &mut drawn);
    let fields = expand(fields, &mut random, &mut drawn);
    let (query, sql) = match query.split_once(" ~ ") {
        Some((fields, sql)) => (fields, Some(sql.to_owned())),
        None => (query.as_str(), None),
    };
    let declaration = match query.starts_with("from:") {
        true => format!("topic: t\n{}\n", query.replace("; ", "\n")),
        false => format!(
            "topic: t\nsql: {}\ntime: {{ max_out_of_orderness: {bound}s }}\n{fields}",
            json!(query)
        ),
    };
    // The tables have no column `mixed`, which the second form selects with all others.
    let is_declarable = ["mixed", "nothing", "r.key", "from: { topic: b }"]
        .iter()
        .all(|it| !query.contains(it));
    let (has_zones, has_faults) = (random.below(2) == 0, random.below(3) == 0);
    let mut records = records(&mut random, disorder, has_zones);
    if has_faults {
        records.iter_mut().for_each(|it| spoil(it, &mut random));
    }
    let is_declarable = is_declarable && !has_faults;
    let kinds = ["TIMESTAMP(3)", "TIMESTAMP_LTZ(3)"].into_iter();
    Case {
        name: format!("SPELLINGS_SEED={seed}"),
        declaration,
        sql,
        records,
        partitions: 1 + random.below(2) as i32,
        tables: Vec::from_iter(kinds.filter(|_| is_declarable).map(|it| tables(it, bound))),
        has_out_of_order_events: disorder > bound,
        is_random: true,
    }
}

/// The same job without a bound on disorder. Its records are sorted, reversed, cut into two sorted
/// halves, or shuffled.
pub fn unordered_case(seed: u64) -> Case {
    let (mut case, mut random) = (case(seed), Random(!seed));
    for bound in [0, 2, 12] {
        let bound = format!("max_out_of_orderness: {bound}s");
        let text = case.declaration.replace(&format!(", {bound}"), "");
        case.declaration = text.replace(&format!("time: {{ {bound} }}\n"), "");
    }
    let records = &mut case.records;
    let time = |record: &Sent| {
        let value: Value = serde_json::from_slice(record.value.as_deref()?).ok()?;
        read_timestamp(value["t"].as_str()?)
    };
    records.sort_by_key(time);
    match random.below(6) {
        0 => {}
        1 => records.reverse(),
        2 => records.sort_by_cached_key(|_| random.below(2)),
        _ => records.sort_by_cached_key(|_| random.below(1_000)),
    }
    case
}

fn expand(text: &str, random: &mut Random, drawn: &mut BTreeMap<String, String>) -> String {
    let Some((before, rest)) = text.split_once('«') else {
        return text.to_owned();
    };
    let (name, after) = rest.split_once('»').unwrap();
    if !drawn.contains_key(name) {
        let rule = name.trim_end_matches(char::is_numeric);
        let lines = RULES.lines().skip_while(|line| *line != rule).skip(1);
        let lines = Vec::from_iter(lines.map_while(|line| line.strip_prefix("  ")));
        let line = lines[random.below(lines.len() as i64) as usize];
        let line = expand(if line == "-" { "" } else { line }, random, drawn);
        drawn.insert(name.to_owned(), line);
    }
    let line = drawn[name].clone();
    format!("{before}{line}{}", expand(after, random, drawn))
}

fn tables(time: &str, bound: i64) -> String {
    let watermark = format!("WATERMARK FOR t AS t - INTERVAL '{bound}' SECOND");
    // Like an undeclared topic, the tables have a watermark after each record.
    let options = "'scan.watermark.emit.strategy' = 'on-event'";
    let stream = format!("(id INT, k STRING, x INT, t {time}, u {time}, {watermark})");
    format!(
        "CREATE TABLE a {stream} WITH ({options});\nCREATE TABLE b {stream} WITH ({options});\n\
         CREATE TABLE r (k STRING, rate INT, t {time}, {watermark}) WITH ({options});\n\
         CREATE TABLE c (id INT PRIMARY KEY NOT ENFORCED, k STRING, x INT) \
         WITH ('connector' = 'upsert-kafka');\n"
    )
}

fn records(random: &mut Random, disorder: i64, has_zones: bool) -> Vec<Sent> {
    let time = |since_noon_ms: i64| match timestamp_text(NOON_MS + since_noon_ms) {
        text if has_zones => text,
        text => text.replace('T', " ").replace('Z', "").replace(".000", ""),
    };
    let (mut records, mut now_s) = (Vec::new(), 0);
    for id in 0..34 {
        let k = ["p", "q", "s"][random.below(3) as usize];
        let x = Some(random.below(11)).filter(|x| *x < 10);
        let (topic, key, value) = match id {
            ..6 => {
                // The first versions precede the streams. The others come in any order of time.
                let since_s = if id < 2 { -20 } else { random.below(60) };
                let k = ["p", "q"][id as usize % 2];
                let value = json!({"k": k, "rate": id + 1, "t": time(since_s * 1000 + id)});
                ("r", Some(k.to_owned()), Some(value))
            }
            28.. => {
                let id = random.below(3);
                let value = (random.below(3) > 0).then(|| json!({"id": id, "k": k, "x": x}));
                ("c", Some(id.to_string()), value)
            }
            _ => {
                now_s += random.below(6);
                let t = time((now_s - random.below(disorder.max(1))) * 1000 + id);
                let u = (random.below(5) > 0).then(|| time(random.below(4) * 10_000));
                let mixed = if x == Some(3) {
                    json!("n/a")
                } else {
                    json!(id)
                };
                let value = json!({"id": id, "k": k, "x": x, "t": t, "u": u, "mixed": mixed});
                (["a", "a", "b"][random.below(3) as usize], None, Some(value))
            }
        };
        records.push(Sent {
            topic: topic.to_owned(),
            time_ms: NOON_MS + DAY_MS + id,
            key: key.map(String::into_bytes),
            value: value.map(|value| value.to_string().into_bytes()),
        });
    }
    records
}

/// Now and then deletes the value, or gives a field a wrong type or none.
fn spoil(record: &mut Sent, random: &mut Random) {
    let value = record.value.as_deref().map(serde_json::from_slice::<Value>);
    let Some(mut value) = value.and_then(Result::ok) else {
        return;
    };
    match random.below(20) {
        0 => return record.value = None,
        1 => value["t"] = Value::Null,
        2 => value["k"] = Value::Null,
        3 => value["x"] = json!("-"),
        4 => value["x"] = json!([1]),
        5 => value = json!("no object"),
        _ => {}
    }
    record.value = Some(value.to_string().into_bytes());
}

/// SplitMix64, so that a seed means the same in every build.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, bound: i64) -> i64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as i64
    }
}
