//! Advice for errors whose cause is hard to see in the line: characters that an editor or a web
//! page has put there, and brackets that YAML takes for its own.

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
            "within [ ] or {{ }}, an expression with brackets stands in double quotes: \"{path}\""
        ));
    }
    let mut values = line.split([':', '[', ',']).skip(1).map(str::trim_start);
    let value = values.find(|value| value.starts_with(['%', '`', '@']))?;
    Some(match value.chars().next()? {
        '@' => "a name with @ stands in backticks, and these in quotes: '`@timestamp`'".to_owned(),
        first => format!("a value that begins with {first} stands in quotes"),
    })
}

/// Advice for any error in or after this line, which the advice calls `subject`.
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

/// The first path such as `labels['app-tier']` or `items[1].price`.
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
