//! Tests `declaration/secrets` with whole jobs.

use streamgauge_catalog::documents::parse_declarations;
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_logical_plan::declaration::secrets::without_secrets;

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
            let parsed = parse_declarations(&text, "t.yaml").unwrap().remove(0);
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
