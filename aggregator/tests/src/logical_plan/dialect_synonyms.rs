//! Tests `expression/dialect/synonyms` with whole jobs.

use streamgauge_logical_plan::expression::dialect::synonyms::{SYNONYMS, name_of, parameters};

use crate::cases::evaluate;

#[test]
fn every_synonym_has_the_value_of_its_meaning() {
    let record = r#"{"at":"2026-03-29T01:47:31.250Z","list":[1,2],"text":"a,b"}"#;
    let word = regex::Regex::new(r"'[^']*'|\w+").unwrap();
    for (usage, meaning) in SYNONYMS {
        let value = |parameter: &str| match parameter {
            "t" | "origin" => "at",
            "unit" => "'day'",
            "zone" => "'Asia/Tokyo'",
            "width" | "span" => "INTERVAL '2 hours'",
            "s" if name_of(usage) == "strptime" => "'2026-03-04'",
            "s" => "text",
            "part" | "sep" | "k" => "','",
            "pattern" => "'yyyy-MM-dd'",
            "c" => "true",
            "list" => "list",
            "a" if !["nvl", "iif"].contains(&name_of(usage)) => "list",
            _ => "2",
        };
        let parameters = parameters(usage);
        let mut uses = 0;
        let written_out = word.replace_all(meaning, |found: &regex::Captures| {
            let is_parameter = parameters.contains(&&found[0]);
            uses += usize::from(is_parameter);
            String::from(if is_parameter {
                value(&found[0])
            } else {
                &found[0]
            })
        });
        assert_eq!(uses, parameters.len(), "{usage}");
        let arguments = Vec::from_iter(parameters.iter().map(|it| value(it))).join(", ");
        let called = evaluate(&format!("{}({arguments})", name_of(usage)), record);
        assert!(called.is_ok(), "{usage}: {called:?}");
        assert_eq!(called, evaluate(&written_out, record), "{usage}");
    }
}
