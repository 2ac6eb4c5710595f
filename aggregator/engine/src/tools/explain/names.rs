//! Shows the columns that the planner has named, such as `$1`, by what they stand for.

use std::cmp::Reverse;

use crate::formats::decode::naming::PROCTIME;
use crate::query::expression::SUBQUERY_CALL;
use crate::query::logical::{APPLIED, Operator, Relation};

/// The planner's name of a column, and what is shown for it.
pub(super) type Names = Vec<(String, String)>;

/// Replaces the planner's names in a text about the compiled operators, such as their keys.
pub(super) fn shown(text: &str, names: &Names) -> String {
    let mut names = Vec::from_iter(names);
    // A name can be the beginning of another.
    names.sort_by_key(|(name, _)| Reverse(name.len()));
    let replace = |text: String, (name, shown): &(String, String)| {
        text.replace(&format!("\"{name}\""), shown)
            .replace(name, shown)
    };
    with_calls_spelled(&names.into_iter().fold(without_joined_inputs(text), replace))
}

/// Leaves out the names of the inputs that stand for subqueries, their domains and grouping sets.
fn without_joined_inputs(text: &str) -> String {
    let inputs = text
        .split(['"', ' ', '.'])
        .filter(|it| it.starts_with(APPLIED) || ["$domain", "$sets"].contains(it));
    inputs.fold(text.to_owned(), |text, input| {
        text.replace(&format!("\"{input}\"."), "")
            .replace(&format!("{input}."), "")
    })
}

/// Like [`Relation::lines`]. Also returns the names that the relation and its inputs define.
pub(super) fn named_lines(relation: &Relation) -> (Vec<String>, Names) {
    let (mut lines, mut names) = (Vec::new(), Names::new());
    for input in &relation.inputs {
        let (below, defined) = named_lines(input);
        lines.extend(below.into_iter().map(|line| format!("  {line}")));
        names.extend(defined);
    }
    let mut line = without_joined_inputs(&relation.line().replace('\n', " "));
    if matches!(relation.operator, Operator::Unnest(_))
        && relation.internal_names().contains(&relation.name)
    {
        line = line.replacen(&format!(" as {}:", relation.name), " as", 1);
    }
    for (name, shown) in names.iter().rev() {
        // A column that is passed on needs no label.
        let quoted = format!("\"{name}\"");
        line = line.replace(&format!(" {name}: {quoted}"), &format!(" {quoted}"));
        line = line.replace(&format!(" {quoted}: {quoted}"), &format!(" {quoted}"));
        line = line.replace(&format!(" {shown}: {quoted}"), &format!(" {quoted}"));
        line = line.replace(&quoted, shown);
    }
    for (name, shown) in defined_by(relation) {
        if matches!(relation.operator, Operator::Unnest(_)) {
            line = line.replace(&name, &shown);
        }
        // A call says itself what its column is.
        let label = match shown.ends_with(')') {
            true => " ".to_owned(),
            false => format!(" {shown}: "),
        };
        line = line.replacen(&format!(" {name}: "), &label, 1);
        names.push((name, shown));
    }
    lines.insert(0, with_calls_spelled(&line));
    (lines, names)
}

/// Spells out the calls that the planner has replaced by names which no operator defines.
fn with_calls_spelled(text: &str) -> String {
    let mut parts = text.split(SUBQUERY_CALL);
    let first = parts.next().unwrap_or_default().to_owned();
    let rest = parts.map(|it| it.trim_start_matches(|it: char| it.is_ascii_digit()));
    let text = rest.fold(first, |text, part| text + "subquery" + part);
    text.replace(&format!("\"{PROCTIME}\""), "PROCTIME()")
}

fn defined_by(relation: &Relation) -> Names {
    let over = |name: &String, call: &str| (name.clone(), format!("{call} OVER (…)"));
    let mut names = match &relation.operator {
        Operator::Over(own) if own.numbers_copies() => {
            Vec::from_iter(own.calls.iter().filter_map(|(name, _)| plain_name(name)))
        }
        Operator::Over(own) => {
            Vec::from_iter((own.calls.iter()).map(|(name, call)| over(name, &call.short_text())))
        }
        Operator::Rank(rank) => vec![over(&rank.column, &format!("{}()", rank.function.name()))],
        Operator::FirstSeen(distinct) => {
            Vec::from_iter(distinct.column.iter().map(|it| over(it, "ROW_NUMBER()")))
        }
        Operator::Unnest(unnest) => {
            let own = unnest.columns.iter().chain(&unnest.ordinality);
            let shown = |name: &str| {
                let column = name.strip_prefix("$key_").unwrap_or(name);
                plain_name(column)
                    .map_or_else(|| column.trim_start_matches('$').to_owned(), |it| it.1)
            };
            own.map(|it| (it.clone(), shown(it))).collect()
        }
        Operator::Aggregate(aggregate) => {
            let columns = aggregate.columns.iter().chain(&aggregate.group_by);
            let columns = columns.filter_map(|it| plain_name(&it.name));
            columns.collect()
        }
        Operator::Project(project) => {
            let columns = project.columns.iter();
            let columns = columns.filter_map(|it| plain_name(&it.name));
            columns.collect()
        }
        _ => Vec::new(),
    };
    names.retain(|(name, _)| relation.internal_names().contains(name));
    names
}

/// `None` for a name of the user's.
fn plain_name(name: &str) -> Option<(String, String)> {
    let word = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '_');
    let numbers = name[word.len()..]
        .split('_')
        .map_while(|it| it.parse().ok());
    let numbers: Vec<usize> = numbers.collect();
    let shown = match (word, &numbers[..]) {
        ("$rows", []) => "COUNT(*)".to_owned(),
        ("$set", []) => "grouping set".to_owned(),
        ("$copy", []) => "copy".to_owned(),
        ("$side", []) => "side".to_owned(),
        ("$first", []) => "first side".to_owned(),
        ("$last", []) => "last side".to_owned(),
        ("$null", []) => "is_null".to_owned(),
        ("$single", []) => "value".to_owned(),
        ("$value", [at]) => format!("value{at}"),
        ("$subquery", [number, at]) => format!("subquery{number}.column{at}"),
        ("$outer", [number, ..]) => format!("key{}", number.saturating_sub(1)),
        ("$key", [.., at]) => format!("key{at}"),
        ("$", [.., at]) => format!("group{at}"),
        _ => return None,
    };
    Some((name.to_owned(), shown))
}

#[cfg(test)]
mod tests {
    use crate::query::declaration::Declaration;

    fn explained(sql: &str) -> String {
        let text = format!("topic: t\nsql: {}\n", serde_json::json!(sql));
        let job = Declaration::parse_all(&text, "t").unwrap().remove(0);
        let plan = crate::compiled::plan::Plan::compile(&job).unwrap();
        super::super::explain(&job, &plan)
    }

    #[test]
    fn no_name_of_the_planner_is_shown() {
        for (sql, wanted) in [
            (
                "SELECT sum(v) OVER (ORDER BY t) + 1 AS x FROM s",
                "x: sum(v) OVER (…) + 1",
            ),
            (
                "SELECT k FROM s QUALIFY row_number() OVER (PARTITION BY k ORDER BY t) = 1",
                "ROW_NUMBER() OVER (…) = 1",
            ),
            (
                "SELECT k FROM s WHERE k NOT IN (SELECT k FROM r)",
                "k = subquery1.column0",
            ),
            (
                "SELECT k FROM s WHERE v > (SELECT max(v) FROM r WHERE r.k = s.k)",
                "subquery1.",
            ),
            (
                "SELECT UNNEST(a) AS u FROM s JOIN (VALUES 1) v (i) ON k = i",
                "project u: unnest",
            ),
            (
                "SELECT (SELECT v FROM r WHERE r.v > s.v) AS x FROM s",
                "MAX(value)",
            ),
            (
                "SELECT k FROM s INTERSECT SELECT k FROM r",
                "first side < last side",
            ),
            (
                "SELECT k FROM s GROUP BY k ORDER BY k LIMIT 3",
                "aggregate COUNT(*); by k",
            ),
            (
                "SELECT s.k, l.m FROM s, LATERAL (SELECT v AS m FROM r WHERE r.k = s.k) l",
                "key0",
            ),
            (
                "SELECT k, COUNT(*) AS n FROM s GROUP BY ROLLUP (k, lower(j))",
                "aggregate by k, lower(j), grouping set",
            ),
            ("SELECT k FROM s EXCEPT ALL SELECT k FROM r", "by k, copy"),
        ] {
            let text = explained(sql);
            assert!(text.contains(wanted) && !text.contains('$'), "{text}");
        }
    }

    #[test]
    fn no_job_of_the_cases_shows_one() {
        let mut found = Vec::new();
        for query in crate::tests::cases::queries("queries/") {
            let job = crate::tests::stored::parse_all(&query.declaration, "t")
                .unwrap()
                .remove(0);
            let plan = crate::compiled::plan::Plan::compile(&job).unwrap();
            let text = super::super::explain(&job, &plan);
            let lines = text.lines().filter(|it| {
                it.replace("EXPR$", "").contains('$') && !query.declaration.contains('$')
            });
            found.extend(lines.map(|line| format!("{}: {line}", query.name)));
        }
        assert!(found.is_empty(), "{}", found.join("\n"));
    }

    #[test]
    fn the_names_of_fields_stay() {
        let text = explained("SELECT \"$1\" AS a, '$rows' AS b FROM s");
        assert!(text.contains("a: \"$1\", b: '$rows'"), "{text}");
    }
}
