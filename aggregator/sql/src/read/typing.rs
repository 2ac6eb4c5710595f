//! Hints for errors whose cause is hard to see in the line: characters inserted by an editor or a
//! web page, and brackets that YAML parses as its own syntax.

use streamgauge_logical_plan::declaration::Text;

use super::{Kind, Node};

/// Finds text inside `{ }` that YAML parsed as a key by mistake, each with its cause and a hint.
pub(super) fn unintended_keys(node: &Node) -> Vec<(&Text, &'static str, &'static str)> {
    let entries = match &node.kind {
        Kind::Map(entries) => entries,
        Kind::List(items) => return items.iter().flat_map(unintended_keys).collect(),
        Kind::Scalar | Kind::Null => return Vec::new(),
    };
    let is_cut = |(_, it): &(Text, Node)| {
        it.place.text.matches('(').count() > it.place.text.matches(')').count()
    };
    let has_cut_call = entries.iter().any(is_cut);
    let found = entries.iter().flat_map(|(key, value)| match value.kind {
        Kind::Null if has_cut_call => {
            vec![(
                key,
                "inside { }, YAML ends a value at a comma",
                "put the whole expression in double quotes",
            )]
        }
        Kind::Null if key.text.starts_with(|it: char| it.is_ascii_digit()) => {
            vec![(
                key,
                "inside { }, YAML ends a value at a comma",
                "write numbers without commas, as in 1000.5",
            )]
        }
        Kind::Null if key.text.contains(':') => {
            vec![(
                key,
                "YAML reads this as one word",
                "put a space after the colon",
            )]
        }
        _ => unintended_keys(value),
    });
    found.collect()
}

/// A hint for a YAML syntax error in a line whose indentation does not match the preceding lines.
pub(super) fn advice_on_indentation(before: &[&str], line: &str) -> Option<String> {
    let indent = |line: &str| line.len() - line.trim_start_matches([' ', '-']).len();
    let mut before = before
        .iter()
        .rev()
        .filter(|it| !it.trim().is_empty() && !it.trim().starts_with('#'));
    let outer = before.clone().find(|it| indent(it) <= indent(line))?;
    let is_first_child =
        before.next() == Some(outer) && outer.trim_end().ends_with([':', '|', '>', ',', '{', '[']);
    (indent(outer) < indent(line) && !is_first_child)
        .then(|| "indent this line like the other fields of its level".to_owned())
}

/// Advice for a syntax error of YAML in this line.
pub(super) fn advice_on_yaml(line: &str) -> Option<String> {
    let indent = line.len() - line.trim_start().len();
    if line[..indent].contains('\t') {
        return Some("the line is indented with a tab, and YAML needs spaces".to_owned());
    }
    if line.starts_with("```") {
        return Some("delete the lines with ```, which are Markdown".to_owned());
    }
    if let Some(advice) = advice_on_characters(line, "the line") {
        return Some(advice);
    }
    if let Some(path) = path_with_brackets(line) {
        return Some(format!(
            "within [ ] or {{ }}, an expression with brackets needs double quotes: \"{path}\""
        ));
    }
    let mut values = line.split([':', '[', ',']).skip(1).map(str::trim_start);
    let value = values.find(|value| value.starts_with(['%', '`', '@']))?;
    Some(match value.chars().next()? {
        '@' => "a name with @ needs backticks inside quotes: '`@timestamp`'".to_owned(),
        first => format!("a value that begins with {first} needs quotes"),
    })
}

/// A hint for an unknown field that is a synonym of a `known` field, or belongs inside one.
pub(super) fn advice_on_field(field: &str, known: &[&str]) -> Option<String> {
    let meant: &[&str] = match field {
        "name" | "job" | "output" => &["alert", "dashboard", "topic"],
        "source" | "input" => &["from"],
        "filter" | "condition" | "when" | "threshold" => &["expr", "where"],
        "query" => &["sql"],
        "alerts" => &["rules"],
        "receiver" | "receivers" => &["notify"],
        "metrics" | "aggregations" => &["aggregate"],
        _ => &[],
    };
    if let Some(meant) = meant.iter().find(|it| known.contains(it)) {
        return Some(format!("did you mean '{meant}'?"));
    }
    if let Some((first, _)) = field.split_once(' ').filter(|it| known.contains(&it.0)) {
        return Some(format!("put a colon after {first}"));
    }
    if field == "severity" && known.contains(&"rules") {
        return Some("move it into a rule, as in labels: { severity: … }".to_owned());
    }
    let home = match field {
        "severity" | "team" => "labels",
        "summary" | "description" | "message" => "annotations",
        "max_out_of_orderness" | "idle_timeout" => "time",
        "format" | "start" | "unnest" => "from",
        _ => return None,
    };
    known
        .contains(&home)
        .then(|| format!("move it, as in {home}: {{ {field}: … }}"))
}

/// A hint for a YAML syntax error in a file with an unclosed bracket.
pub(super) fn advice_on_brackets(lines: &[&str]) -> Option<String> {
    let count = |sign| {
        lines
            .iter()
            .map(|it| it.matches(sign).count())
            .sum::<usize>()
    };
    let (open, close) = [('[', ']'), ('{', '}')]
        .into_iter()
        .find(|it| count(it.0) > count(it.1))?;
    let at = lines
        .iter()
        .rposition(|it| it.matches(open).count() > it.matches(close).count())?;
    Some(format!(
        "close the '{open}' in line {} with '{close}'",
        at + 1
    ))
}

/// A fallback hint for an error in a line that uses another language's syntax, such as `&&`.
pub(super) fn advice_on_sql(line: &str) -> Option<String> {
    const SLIPS: [(&str, &str); 6] = [
        ("=<", "write <= instead of =<"),
        ("&&", "write AND instead of &&"),
        (" form ", "did you mean 'FROM'?"),
        ("select top ", "instead of TOP, end the query with LIMIT"),
        (" contains ", "write LIKE '%text%'"),
        (
            " in [",
            "write the list in parentheses, as in IN ('a', 'b')",
        ),
    ];
    let unquoted = Vec::from_iter(line.split('\'').step_by(2))
        .join("''")
        .to_lowercase();
    let (_, advice) = SLIPS.iter().find(|(slip, _)| unquoted.contains(slip))?;
    Some((*advice).to_owned())
}

/// A hint about a typographic or invisible character in `line`, which the hint calls `subject`.
pub(super) fn advice_on_characters(line: &str, subject: &str) -> Option<String> {
    line.chars().find_map(|letter| {
        let (name, remedy) = match letter {
            '‘' | '’' | '‚' => ("a typographic quote", "write ' in its place"),
            '“' | '”' | '„' => ("a typographic quote", "write \" in its place"),
            '–' | '—' | '−' => ("a typographic dash", "write - in its place"),
            '\u{a0}' | '\u{202f}' | '\u{3000}' => ("a special space", "write a plain space"),
            '\u{200b}' | '\u{feff}' => ("an invisible character", "delete it"),
            _ => return None,
        };
        let code = u32::from(letter);
        Some(format!("{subject} has {name}, U+{code:04X}; {remedy}"))
    })
}

/// Finds the line's first path with a subscript, such as `labels['app-tier']` or `items[1].price`.
fn path_with_brackets(line: &str) -> Option<&str> {
    let is_of_path = |letter: char| letter.is_alphanumeric() || "_.".contains(letter);
    let mut brackets = line.match_indices('[').map(|(at, _)| at);
    let open = brackets.find(|at| line[..*at].ends_with(is_of_path))?;
    let start = line[..open].trim_end_matches(is_of_path).len();
    let mut rest = &line[open..];
    while rest.starts_with('[') {
        rest = rest.split_once(']')?.1.trim_start_matches(is_of_path);
    }
    Some(&line[start..line.len() - rest.len()])
}
