//! Replaces planner-generated column names, such as `$1`, with readable descriptions.

use std::cmp::Reverse;

use streamgauge_formats::decode::naming::PROCTIME;
use streamgauge_logical_plan::expression::SUBQUERY_CALL;
use streamgauge_logical_plan::logical::{APPLIED, Operator, Relation};

/// Pairs of a planner-generated column name and the text to display for it.
pub(super) type Names = Vec<(String, String)>;

/// Replaces the generated names in a text that describes compiled operators, such as their keys.
pub(super) fn shown(text: &str, names: &Names) -> String {
    let mut names = Vec::from_iter(names);
    // Replace longer names first, since one name can be a prefix of another.
    names.sort_by_key(|(name, _)| Reverse(name.len()));
    let replace = |text: String, (name, shown): &(String, String)| {
        text.replace(&format!("\"{name}\""), shown)
            .replace(name, shown)
    };
    with_calls_spelled(&names.into_iter().fold(without_joined_inputs(text), replace))
}

/// Removes the qualifiers of the generated inputs for subqueries, their domains and grouping sets.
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
        // Drop the label of a column that is passed through unchanged.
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
        // A column that is displayed as a function call needs no label.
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

/// Replaces the planner's placeholders for subqueries and `PROCTIME()`, which no operator defines.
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

/// Pairs a planner-generated name with a readable one. `None` for a user-defined name.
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
