//! Shows the columns that the planner has named, such as `$1`, by what they stand for.

use crate::query::logical::{Operator, OverCall, Relation};

/// The planner's name of a column, and what is shown for it.
type Names = Vec<(String, String)>;

/// Like [`Relation::lines`].
pub(super) fn lines(relation: &Relation) -> Vec<String> {
    named_lines(relation, &mut 0).0
}

/// Also returns the names that the relation and its inputs define. `subqueries` is a counter.
fn named_lines(relation: &Relation, subqueries: &mut usize) -> (Vec<String>, Names) {
    let (mut lines, mut names) = (Vec::new(), Names::new());
    for input in &relation.inputs {
        let (below, defined) = named_lines(input, subqueries);
        lines.extend(below.into_iter().map(|line| format!("  {line}")));
        names.extend(defined);
    }
    let mut line = relation.line().replace('\n', " ");
    for (name, shown) in names.iter().rev() {
        line = line.replace(&format!("\"{name}\""), shown);
    }
    for (name, shown) in defined_by(relation, subqueries) {
        // A call says itself what its column is.
        let label = match shown.ends_with(')') {
            true => " ".to_owned(),
            false => format!(" {shown}: "),
        };
        line = line.replacen(&format!(" {name}: "), &label, 1);
        names.push((name, shown));
    }
    lines.insert(0, line);
    (lines, names)
}

fn defined_by(relation: &Relation, subqueries: &mut usize) -> Names {
    let over = |name: &String, call: &str| (name.clone(), format!("{call} OVER (…)"));
    let mut names = match &relation.operator {
        Operator::Over(calls) => {
            Vec::from_iter(calls.calls.iter().map(|(name, call)| match call {
                OverCall::Aggregate { call, .. } => over(name, &call.text),
                OverCall::Lag { value, .. } => over(name, &format!("LAG({})", value.text)),
                OverCall::Number(function) => over(name, &format!("{}()", function.name())),
            }))
        }
        Operator::Rank(rank) => vec![over(&rank.column, &format!("{}()", rank.function.name()))],
        Operator::FirstSeen(distinct) => {
            Vec::from_iter(distinct.column.iter().map(|it| over(it, "ROW_NUMBER()")))
        }
        Operator::Aggregate(aggregate) => {
            let columns = aggregate.columns.iter().chain(&aggregate.group_by);
            let columns = columns.filter_map(|it| plain_name(&it.name, 0));
            columns.collect()
        }
        Operator::Project(project) => {
            let mut columns = project.columns.iter();
            *subqueries += usize::from(columns.any(|it| it.name.starts_with("$subquery")));
            let columns = project.columns.iter();
            let columns = columns.filter_map(|it| plain_name(&it.name, *subqueries));
            columns.collect()
        }
        _ => Vec::new(),
    };
    names.retain(|(name, _)| name.starts_with('$'));
    names
}

/// `None` for a name of the user's. `subquery` is the number of the latest subquery.
fn plain_name(name: &str, subquery: usize) -> Option<(String, String)> {
    let numbered = |prefix: &str| {
        let numbers = name.strip_prefix(prefix)?.split('_');
        let numbers: Option<Vec<usize>> = numbers.map(|it| it.parse().ok()).collect();
        numbers?.last().copied()
    };
    let shown = match name {
        "$rows" => "COUNT(*)".to_owned(),
        "$side" => "side".to_owned(),
        "$first" => "first side".to_owned(),
        "$last" => "last side".to_owned(),
        _ => (numbered("$subquery").map(|at| format!("subquery{subquery}.column{at}")))
            .or_else(|| numbered("$key").map(|at| format!("key{at}")))
            .or_else(|| numbered("$").map(|at| format!("group{at}")))?,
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
        ] {
            let text = explained(sql);
            assert!(text.contains(wanted) && !text.contains('$'), "{text}");
        }
    }

    #[test]
    fn the_names_of_fields_stay() {
        let text = explained("SELECT \"$1\" AS a, '$rows' AS b FROM s");
        assert!(text.contains("a: \"$1\", b: '$rows'"), "{text}");
    }
}
