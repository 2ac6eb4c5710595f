//! Removes credentials from the options of a pasted Flink script. Jobs never use them, and anyone
//! who may describe a topic can read its declaration.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::{Captures, Regex};

const NAME: &str = r"[\w.-]*(?:(?:password|jaas|secret|token|user[.-]info)[\w.-]*|[.-]key)";

/// Matches an option with a credential. Its quotes are doubled within a single-quoted YAML string.
static OPTION: LazyLock<Regex> = LazyLock::new(|| {
    let option = |q| format!(r"({q}{NAME}{q}\s*=\s*{q})((?:[^']|{q}{q})*)({q})");
    let url = r"(\.url'+\s*=\s*'+\w+://)([^/@']*@)()";
    // The first alternative skips a string after `||`, where `'…' = '…'` ends a comparison and is
    // not an option.
    let pattern = format!(
        r"(?i)\|\|\s*'[^']*'()()()|{}|{}|{url}",
        option("''"),
        option("'")
    );
    Regex::new(&pattern).expect("a valid pattern")
});

/// Replaces credentials with empty values, keeping the line numbers. It works on the raw text, so
/// it also covers comments and scripts that do not parse.
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    OPTION.replace_all(text, |found: &Captures<'_>| {
        let (whole, [before, secret, after]) = found.extract();
        if secret.is_empty() {
            return whole.to_owned();
        }
        let last_line = secret.rsplit_once('\n').map_or("", |(_, line)| line);
        let indent = &last_line[..last_line.len() - last_line.trim_start().len()];
        let breaks = "\n".repeat(secret.matches('\n').count());
        format!("{before}{after}{breaks}{indent}")
    })
}
