//! The layout of a job's state: its signature, with each expression reduced to the slots it reads.

use std::collections::BTreeSet;

use streamgauge_physical_plan::alert::change::digest;
use streamgauge_physical_plan::plan::Plan;

/// What begins an expression, or an output that stands for one.
const EXPRESSIONS: [&str; 22] = [
    "And(",
    "Arithmetic(",
    "Between{",
    "Call(",
    "Case{",
    "Cast(",
    "Column(",
    "Compare(",
    "Concat(",
    "EventTime(",
    "Expression(",
    "Field{slot=",
    "Header(",
    "InList{",
    "IsNull(",
    "IsTruth(",
    "Like{",
    "Literal(",
    "Negate(",
    "Nested(",
    "Not(",
    "Or(",
];

/// Also covers the text whose hash is in checkpoints.
pub fn hash(plan: &Plan) -> String {
    let of_checkpoints = plan.tree.iter().map(|tree| tree.layout());
    let lines = plan
        .signature()
        .into_iter()
        .map(|line| without_expressions(&line));
    digest(&Vec::from_iter(lines.chain(of_checkpoints)).join("\n"))
}

fn without_expressions(mut rest: &str) -> String {
    let mut reduced = String::new();
    while !rest.is_empty() {
        let is_expression = EXPRESSIONS.iter().any(|it| rest.starts_with(it));
        let length = if is_expression {
            bracketed(rest)
        } else {
            token(rest)
        };
        let (part, after) = rest.split_at(length);
        match is_expression {
            true => reduced += &format!("{:?}", slots(part)),
            false => reduced += part,
        }
        rest = after;
    }
    reduced
}

fn slots(expression: &str) -> BTreeSet<usize> {
    let fields = expression.split("Field{slot=").skip(1);
    let starts = fields.chain(expression.strip_prefix("Column("));
    starts
        .filter_map(|it| it[..token(it)].parse().ok())
        .collect()
}

/// The length up to the bracket that closes the first one.
fn bracketed(text: &str) -> usize {
    let (mut length, mut depth) = (0, 0);
    loop {
        let next = &text[length..][..token(&text[length..])];
        length += next.len();
        match next {
            "(" | "{" => depth += 1,
            ")" | "}" if depth == 1 => return length,
            ")" | "}" => depth -= 1,
            "" => return length,
            _ => {}
        }
    }
}

/// The length of the first word, quoted text, quoted character or other character.
fn token(text: &str) -> usize {
    let mut letters = text.char_indices();
    let end = match letters.next() {
        Some((_, quote @ ('"' | '\''))) => {
            while let Some((_, letter)) = letters.next().filter(|it| it.1 != quote) {
                if letter == '\\' {
                    letters.next();
                }
            }
            letters.next()
        }
        Some((_, first)) if first.is_alphanumeric() => letters.find(|it| !it.1.is_alphanumeric()),
        _ => letters.next(),
    };
    end.map_or(text.len(), |(at, _)| at)
}

#[test]
fn an_expression_leaves_only_its_slots() {
    let line = r#"Calc({filter=[Compare(Equal Field{slot=12} Literal(String(")\"")) true)] outputs=[Column(2) Expression(Negate(Field{slot=2}))] time=[1]})"#;
    assert_eq!(
        without_expressions(line),
        "Calc({filter=[{12}] outputs=[{2} {2}] time=[1]})"
    );
}
