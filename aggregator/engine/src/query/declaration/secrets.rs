//! Removes credentials from the options of a pasted Flink script. Jobs never use them, and whoever
//! may describe a topic sees its declaration.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::{Captures, Regex};

const NAME: &str = r"[\w.-]*(?:(?:password|jaas|secret|token|user[.-]info)[\w.-]*|[.-]key)";

/// The quotes are doubled if the script is a single-quoted YAML string.
static OPTION: LazyLock<Regex> = LazyLock::new(|| {
    let option = |q| format!(r"({q}{NAME}{q}\s*=\s*{q})((?:[^']|{q}{q})*)({q})");
    let url = r"(\.url'+\s*=\s*'+\w+://)([^/@']*@)()";
    // After `||`, the same tokens are the end of a comparison.
    let pattern = format!(
        r"(?i)\|\|\s*'[^']*'()()()|{}|{}|{url}",
        option("''"),
        option("'")
    );
    Regex::new(&pattern).expect("a valid pattern")
});

/// The text with empty values in place of credentials. It works on the text alone, so it also
/// covers comments and scripts that do not parse. Lines keep their numbers.
pub(super) fn without_secrets(text: &str) -> Cow<'_, str> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::declaration::{Declaration, StoredJob};

    fn script(option: &str) -> String {
        format!("CREATE TABLE e (a INT) WITH ('connector' = 'kafka', {option}); SELECT a FROM e")
    }

    #[test]
    fn credentials_are_gone_however_the_script_is_written_or_stored() {
        let options = [
            r#"'properties.sasl.jaas.config' = 'Plain required username="u" password="hunter2";'"#,
            "'properties.sasl.jaas.config'='Plain required\n    password=''hunter2'';'",
            "'properties.ssl.keystore.key' = 'hunter2'",
            "'properties.ssl.truststore.PASSWORD' = 'hunter2'",
            "'avro-confluent.basic-auth.user-info' = 'u:hunter2'",
            "'avro-confluent.url' = 'https://u:hunter2@registry'",
            "-- 'properties.ssl.key.password' = 'hunter2',\n 'format' = 'json'",
        ];
        for script in options.map(script) {
            let block = format!("|\n  {}", script.replace('\n', "\n  "));
            let single = format!("'{}'", script.replace('\'', "''").replace('\n', "\n\n  "));
            for sql in [block, single, serde_json::json!(script).to_string()] {
                let text = format!("topic: t\nsql: {sql}\n");
                let parsed = Declaration::parse_all(&text, "t.yaml").unwrap().remove(0);
                let stored: StoredJob = serde_json::from_value(text.clone().into()).unwrap();
                assert!(!parsed.text.contains("hunter2"), "{}", parsed.text);
                assert_eq!(*stored.text, parsed.text);
                assert_eq!(stored.text.lines().count(), text.lines().count());
                assert_eq!(without_secrets(&stored.text), *stored.text);
            }
        }
    }

    #[test]
    fn comparisons_and_other_options_stay() {
        for text in [
            "WHERE m['password'] = 'x' OR kind || '.token' = 'a.token' OR password = 'x'",
            "WITH ('key.fields' = 'secret', 'topic' = 'tokens', 'avro-confluent.url' = 'http://r')",
        ] {
            assert_eq!(without_secrets(text), text);
        }
    }
}
