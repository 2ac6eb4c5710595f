//! The path of `unnest`.

/// The most names in the path of `unnest`.
pub const UNNEST_STEPS_MAX: usize = 16;

/// Splits the path of `unnest` at its dots. Backticks quote a name.
pub fn unnest_names(path: &str) -> Option<Vec<String>> {
    let mut names = Vec::new();
    let mut rest = path.trim();
    loop {
        let (name, after) = match rest.strip_prefix('`') {
            Some(quoted) => quoted.split_once('`')?,
            None => {
                let (name, after) = rest.split_at(rest.find('.').unwrap_or(rest.len()));
                let is_odd = |letter: char| letter.is_whitespace() || "`'\"[]()*,".contains(letter);
                (name != "$" && !name.contains(is_odd)).then_some((name, after))?
            }
        };
        if name.is_empty() || names.len() == UNNEST_STEPS_MAX {
            return None;
        }
        names.push(name.to_owned());
        if after.is_empty() {
            return Some(names);
        }
        rest = after.strip_prefix('.')?;
    }
}
