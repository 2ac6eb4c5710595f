use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::Value;
use streamgauge_coordinators::coordinator::machine::LogRecord;
use streamgauge_security::Caller;
use streamgauge_security::audit::Audit;

use super::*;

/// A registry whose log is in memory.
#[derive(Default)]
struct Fixture {
    store: Store,
    log: Vec<(Bytes, Option<Bytes>)>,
}

impl Fixture {
    /// The answer, or the code of the error.
    fn ask(&mut self, line: &str) -> Value {
        let mut words = line.splitn(3, ' ');
        let [method, target, body] = [(); 3].map(|()| words.next().unwrap_or_default());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut body: Value = body.parse().unwrap_or_default();
        // Scripts leave out the quoting of schemas.
        if method == "POST" {
            if body.get("schema").is_none() {
                body = json!({ "schema": body });
            }
            body["schema"] = body["schema"].to_string().into();
        }
        let mut request = Request::own(method, &Vec::from_iter(path.split('/')), body.to_string());
        request.parameters = form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect();
        let audit = Arc::new(Audit::new(1, false));
        let rights = Rights::new(None, &Arc::default(), &audit, &Caller::broker(), "test");
        let Decision { records, reply } = decide(&self.store, &rights, &request);
        for record in records {
            self.append(record.encode_key(), record.encode_value());
        }
        reply.map_or_else(
            |error| json!(error.error_code),
            |body| body.parse().unwrap(),
        )
    }

    fn append(&mut self, key: Bytes, value: Option<Bytes>) {
        if let Some(record) = Record::decode(&key, value.as_deref()).unwrap() {
            self.store.apply(record);
        }
        self.log.push((key, value));
    }

    fn compacted(&self) -> Fixture {
        let mut fresh = Fixture::default();
        for (at, (key, value)) in self.log.iter().enumerate() {
            if value.is_some() && self.log[at + 1..].iter().all(|(later, _)| later != key) {
                fresh.append(key.clone(), value.clone());
            }
        }
        fresh
    }

    /// Each line is `request => answer`. A line that ends with a comma goes on in the next.
    fn play(&mut self, script: &str) {
        for line in script.trim().replace(",\n", ",").lines() {
            let (request, expected) = line.trim().split_once(" => ").unwrap();
            assert_eq!(
                self.ask(request),
                expected.parse::<Value>().unwrap(),
                "{request}"
            );
        }
    }
}

fn play(script: &str) {
    Fixture::default().play(script);
}

fn record_with(kind: &str, default: &str) -> String {
    let field = format!(r#"{{"name":"f","type":{kind},"default":{default}}}"#);
    format!(r#"{{"type":"record","name":"R","fields":[{field}]}}"#)
}

#[test]
fn a_new_avro_schema_needs_defaults_of_the_right_types() {
    let inner = r#"{"type":"record","name":"I","fields":[{"name":"n","type":"int"}]}"#;
    for (kind, right, wrong) in [
        (r#""string""#, r#""""#, "null"),
        (r#""int""#, "-1", "2147483648"),
        (r#""long""#, "2147483648", "1.5"),
        (r#""double""#, r#""NaN""#, r#""one""#),
        (r#""boolean""#, "false", r#""false""#),
        (r#"["null","string"]"#, r#""a""#, "1"),
        (r#"{"type":"array","items":"int"}"#, "[1]", "[null]"),
        (r#"{"type":"map","values":"int"}"#, r#"{"a":1}"#, "[]"),
        (inner, r#"{"n":1}"#, "{}"),
    ] {
        let [right, wrong] = [right, wrong].map(|default| record_with(kind, default));
        play(&format!(
            r#"POST subjects/a/versions {wrong} => 42201
            POST compatibility/subjects/a/versions {wrong} => 42201
            POST subjects/a/versions {right} => {{"id":1}}"#
        ));
    }
}

#[test]
fn a_stored_avro_schema_with_a_wrong_default_stays_usable() {
    let wrong = record_with(r#""string""#, "null");
    play(&format!(
        r#"PUT mode/a {{"mode":"IMPORT"}} => {{"mode":"IMPORT"}}
        POST subjects/a/versions {{"id":7,"schema":{wrong}}} => {{"id":7}}
        POST subjects/b/versions {wrong} => {{"id":7}}
        POST subjects/b/versions {wrong} => {{"id":7}}
        POST compatibility/subjects/b/versions {wrong} => {{"is_compatible":true}}"#
    ));
}

#[test]
fn a_guid_has_an_id_in_each_context() {
    let mut registry = Fixture::default();
    for subject in ["a", "b", ":.x:a"] {
        registry.ask(&format!(r#"POST subjects/{subject}/versions "int""#));
    }
    let guid = registry.store.all().next().unwrap().guid();
    registry.play(&format!(
        r#"GET schemas/guids/{guid}/ids => [{{"context":".","id":1}},{{"context":".x","id":2}}]
        GET schemas/guids/none/ids => 40403"#
    ));
}

#[test]
fn a_schema_has_one_id_in_all_subjects() {
    play(
        r#"
        POST subjects/a "int" => 40401
        POST subjects/a/versions "int" => {"id":1}
        POST subjects/a/versions "long" => {"id":2}
        POST subjects/a/versions {"type":"int"} => {"id":1}
        POST subjects/a/versions "string" => 409
        POST subjects/a/versions "text" => 42201
        POST subjects/b/versions "long" => {"id":2}
        POST subjects/b "int" => 40403
        POST subjects/b "long" => {"subject":"b","version":1,"id":2,"schema":"\"long\""}
        GET schemas/ids/2/versions => [{"subject":"a","version":2},{"subject":"b","version":1}]
        GET schemas/ids/1 => {"schema":"\"int\""}
        GET schemas/ids/3 => 40403
        GET subjects?offset=1&limit=-1 => ["b"]
        GET subjects?subjectPrefix=a => ["a"]
        GET subjects/a/versions/latest/schema => "long"
        GET subjects/a/versions/3 => 40402
        GET subjects/a/versions/0 => 42202
        POST compatibility/subjects/a/versions/1 "int" => {"is_compatible":true}
        POST compatibility/subjects/a/versions/latest "int" => {"is_compatible":false}
        PUT config/c {"alias":"a"} => {"alias":"a"}
        GET subjects/c/versions => [1,2]
    "#,
    );
}

#[test]
fn each_level_has_its_directions_and_its_reach() {
    let candidates = [
        r#"["null"]"#,
        r#"["null","int"]"#,
        r#"["null","bytes"]"#,
        r#"["null","int","bytes"]"#,
    ];
    for (level, expected) in [
        ("NONE", [true, true, true, true]),
        ("BACKWARD", [false, false, true, true]),
        ("BACKWARD_TRANSITIVE", [false, false, false, true]),
        ("FORWARD", [true, false, true, false]),
        ("FORWARD_TRANSITIVE", [true, false, false, false]),
        ("FULL", [false, false, true, false]),
        ("FULL_TRANSITIVE", [false, false, false, false]),
    ] {
        let accepted = candidates.map(|schema| {
            let mut registry = Fixture::default();
            registry.ask(r#"PUT config {"compatibility":"none"}"#);
            registry.ask(r#"POST subjects/a/versions ["int","null"]"#);
            registry.ask(r#"POST subjects/a/versions ["bytes","null"]"#);
            registry.ask(&format!(r#"PUT config/a {{"compatibility":"{level}"}}"#));
            registry.ask(&format!("POST subjects/a/versions {schema}")) != 409
        });
        assert_eq!(accepted, expected, "{level}");
    }
}

#[test]
fn a_deletion_is_soft_first() {
    play(
        r#"
        POST subjects/a/versions "int" => {"id":1}
        POST subjects/a/versions "long" => {"id":2}
        PUT config/a {"compatibility":"FULL"} => {"compatibility":"FULL"}
        DELETE subjects/a/versions/2?permanent=true => 40407
        DELETE subjects/a/versions/latest => 2
        DELETE subjects/a/versions/2 => 40406
        GET schemas/ids/2/schema => "long"
        GET subjects/a/versions?deleted=True => [1,2]
        DELETE subjects/a?permanent=true => 40405
        DELETE subjects/a => [1]
        DELETE subjects/a => 40404
        GET config/a => 40408
        GET subjects => []
        GET subjects?deletedOnly=true => ["a"]
        POST subjects/a/versions "int" => {"id":1}
        DELETE subjects/a => [3]
        DELETE subjects/a?permanent=true => [2,3]
        GET schemas/ids/2 => 40403
        POST subjects/a/versions "int" => {"id":3}
        GET subjects/a/versions => [1]
    "#,
    );
}

#[test]
fn a_schema_stays_while_another_refers_to_it() {
    play(
        r#"
        POST subjects/f/versions {"type":"fixed","name":"F","size":1} => {"id":1}
        POST subjects/a/versions {"schema":["F"],
            "references":[{"name":"F","subject":"f","version":2}]} => 42201
        POST subjects/a/versions {"schema":["F"],
            "references":[{"name":"F","subject":"f","version":-1}]} => {"id":2}
        POST subjects/a/versions [{"type":"fixed","name":"F","size":1}] => {"id":2}
        GET schemas/ids/2/schema?format=resolved => [{"type":"fixed","name":"F","size":1}]
        GET subjects/f/versions/1/referencedby => [2]
        DELETE subjects/f => 42206
        DELETE subjects/f/versions/1 => 42206
        DELETE subjects/a => [1]
        DELETE subjects/f => [1]
    "#,
    );
}

#[test]
fn modes_decide_who_chooses_ids_and_whether_anything_changes() {
    play(
        r#"
        POST subjects/a/versions {"schema":"int","id":7} => 42205
        PUT mode {"mode":"ASLEEP"} => 42204
        PUT mode {"mode":"IMPORT"} => {"mode":"IMPORT"}
        POST subjects/a/versions "int" => 42205
        POST subjects/a/versions {"schema":"int","id":7,"version":3} => {"id":7}
        POST subjects/b/versions {"schema":"null","id":7} => 42205
        POST subjects/a/versions {"schema":"null","id":5,"version":3} => 42205
        POST subjects/a/versions {"schema":"null","id":5,"version":1} => {"id":5}
        PUT mode {"mode":"READONLY"} => {"mode":"READONLY"}
        POST subjects/a/versions "int" => {"id":7}
        POST subjects/a/versions "long" => 42205
        DELETE subjects/a => 42205
        PUT config {"compatibility":"FULL"} => 42205
        GET mode/a => 40409
        PUT mode/a {"mode":"IMPORT"} => 42205
        PUT mode/a {"mode":"READWRITE"} => {"mode":"READWRITE"}
        POST subjects/a/versions "long" => {"id":8}
        GET subjects/a/versions => [1,3,4]
        PUT mode {"mode":"READONLY_OVERRIDE"} => {"mode":"READONLY_OVERRIDE"}
        DELETE subjects/a => 42205
    "#,
    );
}

#[test]
fn the_config_changes_member_by_member() {
    play(
        r#"
        PUT config {"compatibility":"SIDEWAYS"} => 42203
        PUT config {"validateFields":true} => 422
        PUT config {"normalize":true} => {"normalize":true}
        PUT config {"compatibilityGroup":"major"} => {"compatibilityGroup":"major"}
        POST subjects/a/versions {"type":"int","x":1,"y":2} => {"id":1}
        POST subjects/a/versions {"type":"int","y":2,"x":1} => {"id":1}
        POST compatibility/subjects/a/versions {"schema":"null",
            "metadata":{"properties":{"major":"2"}}} => {"is_compatible":true}
        DELETE config => {"normalize":true,"compatibilityGroup":"major",
            "compatibilityLevel":"BACKWARD"}
        POST subjects/a/versions {"type":"int","y":2,"x":1} => {"id":2}
        GET config/a?defaultToGlobal=true => {"compatibilityLevel":"BACKWARD"}
    "#,
    );
}

#[test]
fn a_log_in_confluents_format_loads_and_its_keys_are_ours() {
    let log = r#"
        {"keytype":"NOOP","magic":0}|
        {"keytype":"SCHEMA","subject":"a","version":1,"magic":1}|{"subject":"a","version":1,
            "id":4,"md5":"AA==","schema":"\"int\"","deleted":false,"offset":1,"ts":5}
        {"keytype":"CONTEXT","tenant":"default","context":".x","magic":0}|{"context":".x"}
        {"keytype":"SCHEMA","subject":":.x:a","version":1,"magic":1}|{"subject":":.x:a",
            "version":1,"id":4,"schemaType":"JSON","references":[],"schema":"{}","deleted":false}
        {"keytype":"SCHEMA","subject":"b","version":1,"magic":1}|{"subject":"b","version":1,
            "id":9,"schema":"\"null\""}
        {"keytype":"DELETE_SUBJECT","subject":"b","magic":0}|{"subject":"b","version":1}
        {"keytype":"CLEAR_SUBJECT","subject":"b","magic":0}|{"subject":"b"}
        {"keytype":"MODE","subject":"b","magic":0}|{"subject":"b","mode":"IMPORT"}
        stray|record
        {"keytype":"CONFIG","subject":null,"magic":0}|{"compatibilityLevel":"FULL"}"#;
    let mut registry = Fixture::default();
    for line in log.trim().replace(",\n", ",").lines() {
        let (key, value) = line.trim().split_once('|').unwrap();
        if let Ok(Some(record)) = Record::decode(key.as_bytes(), Some(value.as_bytes())) {
            assert_eq!(record.encode_key(), key);
        }
        registry.append(key.to_owned().into(), Some(value.to_owned().into()));
    }
    registry.play(
        r#"
        GET subjects?deleted=true => [":.x:a","a"]
        GET contexts => [".",".x"]
        GET schemas/ids/4/schema => "int"
        GET schemas/ids/4?subject=:.x:a => {"schemaType":"JSON","schema":"{}"}
        GET mode/b => {"mode":"IMPORT"}
        POST subjects/a/versions "long" => 409
        POST subjects/c/versions "long" => {"id":10}
    "#,
    );
}

fn changes() -> impl Strategy<Value = String> {
    prop_oneof![
        4 =>
            r#"POST subjects/[ab]/versions \{"schema":"(int|long)"(,"id":[1-4],"version":[12])?\}"#,
        4 => r"DELETE subjects/[ab](/versions/(1|2|latest))?(\?permanent=true)?",
        1 => r#"PUT mode(/a)?(\?force=true)? \{"mode":"(IMPORT|READWRITE)"\}"#,
        1 => r#"(PUT|DELETE) config(/a)? \{"compatibility":"(NONE|FULL)"\}"#,
    ]
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn compaction_changes_no_answer(changes in prop::collection::vec(changes(), 0..40)) {
        let (mut whole, mut compacted) = (Fixture::default(), Fixture::default());
        for change in &changes {
            for request in [change, "GET schemas", "GET schemas?deleted=true"] {
                prop_assert_eq!(whole.ask(request), compacted.ask(request));
                compacted = compacted.compacted();
            }
        }
    }
}
