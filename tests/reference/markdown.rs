//! Tables in GitHub Flavored Markdown.

/// A table whose cells are already Markdown, as from [`text`] and [`code`].
pub fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(N));
    for row in rows {
        // A pipe ends a cell even inside a code span.
        let cells = row.map(|cell| cell.replace('|', "\\|"));
        table += &format!("| {} |\n", cells.join(" | "));
    }
    table
}

/// A description from the code, on one line. Its code spans are kept, and all else is literal.
pub fn text(description: &str) -> String {
    let words: Vec<&str> = description.split_whitespace().collect();
    let characters: Vec<char> = words.join(" ").chars().collect();
    let is_letter = |at: usize| characters.get(at).is_some_and(|it| it.is_alphanumeric());
    let mut text = String::new();
    let mut is_code = false;
    for (at, &character) in characters.iter().enumerate() {
        match character {
            '`' => is_code = !is_code,
            _ if is_code => {}
            // An underscore inside a word is not emphasis.
            '_' if at > 0 && is_letter(at - 1) && is_letter(at + 1) => {}
            '\\' | '_' | '*' | '~' | '<' | '>' | '[' | ']' | '&' | '$' => text.push('\\'),
            _ => {}
        }
        text.push(character);
    }
    assert!(!is_code, "a code span is not closed: {description}");
    text
}

pub fn code(literal: &str) -> String {
    format!("`{literal}`")
}

/// Code spans, separated by commas.
pub fn codes(literals: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let spans = literals.into_iter().map(|literal| code(literal.as_ref()));
    spans.collect::<Vec<_>>().join(", ")
}

#[test]
fn special_characters_render_literally() {
    let cell = text("a|b <c> *.yaml\n  __audit user_name `x<y|*`");
    assert_eq!(
        table(["A", "B"], [[cell, code("0|1")]]).lines().last(),
        Some(r"| a\|b \<c\> \*.yaml \_\_audit user_name `x<y\|*` | `0\|1` |")
    );
}
