//! A subject of the schema registry needs the rights of the topic that it is named after.

use serde_json::json;

use crate::secured::*;

#[test]
fn a_subject_needs_the_rights_of_its_topic() {
    let secured = Secured::start("registry", &["http.viewers=User:wall"]);
    let address = secured.broker.http_address();
    let [admin, alice, viewer] = ["admin", "alice", "wall"].map(|user| {
        format!(
            "--oauth2-bearer {}",
            secured.token("first", json!({ "sub": user }))
        )
    });
    let curl = |login: &str, request: &str| {
        secured.sh(&format!(
            "curl -s --noproxy '*' {login} http://{address}/{request}"
        ))
    };
    let register = r#"subjects/sales-value/versions -d '{"schema":"\"int\""}'"#;
    let secret = r#"subjects/secret/versions -d '{"schema":"\"long\""}'"#;
    assert_eq!(curl(&admin, register), r#"{"id":1}"#);
    assert_eq!(curl(&admin, secret), r#"{"id":2}"#);
    assert!(curl("", "subjects").starts_with(r#"{"error_code":401,"#));
    assert_eq!(curl(&alice, "subjects") + &curl(&alice, "schemas"), "[][]");
    assert_eq!(curl(&viewer, "subjects"), r#"["sales-value","secret"]"#);
    secured.sh("as admin acl add wall all --topic _schemas");
    assert!(curl(&viewer, register).contains("40301"));

    let referring = r#"subjects/sales-key/versions -d '{"schema":"\"int\"",
        "references":[{"name":"s","subject":"secret","version":1}]}'"#;
    let steps = [
        ("schemas/ids/1", "read --topic sales"),
        ("subjects/sales-value/versions/1", ""),
        (register, "write --topic sales"),
        (
            "config/sales-value -X PUT -d {}",
            "alter-configs --topic sales",
        ),
        ("subjects/sales-value -X DELETE", "delete --topic sales"),
        ("schemas/ids/2", "read --topic _schemas"),
        (referring, ""),
        ("config -X PUT -d {}", "write --topic _schemas"),
        (r#"mode/sales-value -X PUT -d '{"mode":"IMPORT"}'"#, ""),
    ];
    for (at, (request, right)) in steps.iter().enumerate() {
        if !right.is_empty() {
            for (later, _) in &steps[at..] {
                assert!(
                    curl(&alice, later).contains("40301"),
                    "{later} before {right}"
                );
            }
            secured.sh(&format!("as admin acl add alice {right}"));
        }
        let answer = curl(&alice, request);
        assert!(!answer.contains("error_code"), "{request}: {answer}");
    }
}
