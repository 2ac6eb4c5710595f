//! Tests the links file and the short form.

use super::*;

const FILE: &str = "links:
  main:
    bootstrap.servers: SASL_SSL://a:9093, b:9093
    command.config: main.properties
    mirror:
      - { topics: 'orders.*', from: latest, configs: { retention.ms: 5 } }
      - clicks, v[0-9]{1,2}, _.*
    export: [orders-per-minute]
";

fn load_with(file: impl AsRef<[u8]>, password: &str) -> Result<LinkConfig, String> {
    let directory = tempfile::tempdir().unwrap();
    let properties = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=u\n\
         sasl.password={password}"
    );
    std::fs::write(directory.path().join("main.properties"), properties).unwrap();
    let path = directory.path().join("links.yaml");
    std::fs::write(&path, file).unwrap();
    Ok(file::load(&path)?.remove("main").unwrap())
}

#[test]
fn patterns_match_whole_names_but_no_internal_or_exported_topic() {
    let link = load_with(FILE, "secret").unwrap();
    assert_eq!(link.bootstrap_servers, "a:9093,b:9093");
    let orders = link.rule_for("orders-eu").unwrap();
    assert!(orders.from_latest && orders.configs["retention.ms"] == "5");
    for topic in ["clicks", "v12", "_own"] {
        assert!(!link.rule_for(topic).unwrap().from_latest);
    }
    for topic in [
        "old-orders",
        "clicks2",
        "orders-per-minute",
        "__audit",
        "_schemas",
    ] {
        assert!(link.rule_for(topic).is_none(), "{topic}");
    }
}

#[test]
fn exclusions_hold_for_all_rules_and_a_prefix_makes_no_reserved_name() {
    let with = |fields: &str| load_with(format!("{FILE}    {fields}\n"), "secret");
    let link = with("exclude: orders-secret.*, clicks").unwrap();
    assert!(link.rule_for("orders-eu").is_some());
    assert!(link.rule_for("orders-secrets").is_none() && link.rule_for("clicks").is_none());
    let link = with("prefix: _").unwrap();
    assert_eq!(link.mirror_name("clicks"), "_clicks");
    assert!(link.rule_for("clicks").is_some() && link.rule_for("_own").is_none());
    for invalid in ["prefix: eu/", "prefix: __eu", "exclude: '*'"] {
        assert!(with(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn only_a_rule_that_says_so_follows_the_start_offset() {
    let with = |value: &str| {
        let field = format!("follow.start.offset: {value}");
        load_with(FILE.replace("from: latest", &field), "secret")
    };
    for (value, follows) in [("true", true), ("False", false)] {
        let link = with(value).unwrap();
        assert_eq!(
            link.rule_for("orders").unwrap().follow_start_offset,
            follows
        );
        assert!(!link.rule_for("clicks").unwrap().follow_start_offset);
    }
    let error = with("earliest").unwrap_err();
    assert!(error.contains(":6: follow.start.offset: expected true or false"));
}

#[test]
fn a_new_password_changes_the_link_and_another_encoding_does_not() {
    let digest = load_with(FILE, "one").unwrap().digest;
    assert_ne!(load_with(FILE, "two").unwrap().digest, digest);
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [
        utf16,
        windows.into_bytes(),
        FILE.replace(' ', "\u{a0}").into_bytes(),
    ] {
        assert_eq!(load_with(file, "one").unwrap().digest, digest);
    }
    let latin1 = load_with([b"# \xe4\n", FILE.as_bytes()].concat(), "one");
    assert!(latin1.is_err_and(|it| it.contains("line 1 is not UTF-8")));
}

#[test]
fn an_error_names_its_line_and_no_secret() {
    for (valid, invalid, expected) in [
        ("b:9093", "b", ":3: bootstrap.servers: 'b' is no address"),
        (
            "b:9093",
            "u:hunter2@b:9093",
            ":3: bootstrap.servers: a login",
        ),
        ("main.properties", "other", ":4: command.config: "),
        ("latest", "now", ":6: from: expected earliest or latest"),
        (
            "'orders.*'",
            "'*'",
            ":6: topics: '*' is no regular expression",
        ),
        ("ms: 5", "ms: 6h", ":6: retention.ms: "),
        (
            "retention.ms",
            "aggregation",
            ":6: aggregation: a mirror has no such",
        ),
        ("export", "mirror", ":8: mirror: is defined twice"),
        (
            "export",
            "sasl.password=hunter2",
            ":8: sasl.password: belongs in",
        ),
        (
            "-per-minute",
            ".*",
            ":8: export: 'orders.*' is not the name",
        ),
        (
            "bootstrap",
            "# bootstrap",
            ":2: main: bootstrap.servers is missing",
        ),
    ] {
        let error = load_with(FILE.replace(valid, invalid), "hunter2").unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn the_short_form_needs_an_address_and_topics() {
    let link = short_form("a:1,[::1]:2/orders, clicks").unwrap();
    assert_eq!(link.bootstrap_servers, "a:1,[::1]:2");
    assert!(link.rule_for("clicks").is_some());
    for text in ["a:1", "a:1/", "a/orders", "/orders", "PLAINTEXT://a:1"] {
        assert!(short_form(text).is_err(), "{text}");
    }
}
