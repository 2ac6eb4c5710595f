use crate::receivers::{Receivers, Target};

/// A file in which receiver `a` has these settings, on line 3.
fn with(settings: &str) -> String {
    format!("route: {{ receiver: a }}\nreceivers:\n- {{ name: a, {settings} }}\n")
}

fn routed(file: &Receivers, labels: &[&str]) -> String {
    let preview = file.preview(&file.imagine(labels, &[], 0).unwrap(), 0);
    Vec::from_iter(preview.receivers.into_iter().map(|it| it.name)).join(",")
}

#[test]
fn each_integration_has_its_own_policy_under_one_name() {
    let configs = "webhook_configs: [&w { url: 'http://a' }, { send_resolved: no, <<: *w }], \
                   slack_configs: [{}], telegram_configs: []";
    let global = "global: { slack_api_url: 'http://a/<id>', resolve_timeout: 1m }\n---\n";
    let file = Receivers::parse(&format!("\u{feff}{}{global}", with(configs))).unwrap();
    let sends = file
        .by_name
        .iter()
        .map(|(id, it)| (&**id, it.policy.send_resolved));
    let expected = [
        ("a/slack[0]", false),
        ("a/webhook[0]", true),
        ("a/webhook[1]", false),
    ];
    assert_eq!(Vec::from_iter(sends), expected);
    assert_eq!(
        (file.names(), file.resolve_timeout_ms()),
        (vec!["a"], 60_000)
    );
    assert_eq!(
        (&*routed(&file, &["Full"]), file.warnings()),
        ("a", &[][..])
    );
    for (labels, notify, count) in [
        ("Full", &[][..], 3),
        ("Full", &["a"], 3),
        ("ReceiverFailing,receiver=a/slack[0]", &[], 2),
    ] {
        let alert = file.imagine(&[labels], notify, 0).unwrap();
        assert_eq!(file.empty_state().groups_of(&alert).len(), count);
    }
}

#[test]
fn each_form_of_the_file_has_its_own_meanings() {
    let forms = [
        "{ a: &d { discard: true }, b: *d }",
        "[{ name: a }, { name: b }]",
    ];
    for (routes, labels, expected) in [
        (
            "{ receiver: b, continue: yes }, { receiver: '' }",
            "X",
            ["b,a", "b,a"],
        ),
        (
            "{ receiver: b, continue: on }, { receiver: b }",
            "X",
            ["b,b", "b,b"],
        ),
        ("{ receiver: b, match: { v: } }", "X", ["b", "b"]),
        ("{ receiver: b, match: { v: } }", "v=1", ["a", "a"]),
        ("{ receiver: b, match: { alert: X } }", "X", ["b", "a"]),
        (
            "{ receiver: b, matchers: [alert=X] }",
            "alert=X",
            ["b", "b"],
        ),
        ("{ receiver: b, matchers: [v='1'] }", "v=1", ["b", "a"]),
        (
            r"{ receiver: b, matchers: [v=~\\d], repeat_interval: 9y }",
            "v=1",
            ["a", "b"],
        ),
    ] {
        let found = forms.map(|receivers| {
            let text =
                format!("route: {{ receiver: a, routes: [{routes}] }}\nreceivers: {receivers}");
            routed(&Receivers::parse(&text).unwrap(), &[labels])
        });
        assert_eq!(found, expected, "{routes}");
    }
    let bare = Receivers::parse(&format!(
        "route: {{ receiver: a }}\nreceivers: {}",
        forms[0]
    ));
    let bare = bare.unwrap();
    assert!(routed(&bare, &["X"]).len() == 1 && bare.warnings().is_empty());
}

#[test]
fn an_http_config_replaces_the_global_one_whole() {
    for (url, http, expected) in [
        ("a", "null", Some("Bearer g")),
        ("a", "{}", None),
        ("u:%70@a", "{}", Some("Basic dTpw")),
        (
            "a",
            "{ basic_auth: { username: u, password: p } }",
            Some("Basic dTpw"),
        ),
        (
            "a",
            "{ authorization: { type: T, credentials_file: f } }",
            Some("T https://a.example"),
        ),
    ] {
        let text = with(&format!(
            "webhook_configs: [{{ url: 'http://{url}/', http_config: {http} }}]"
        ));
        let file = Receivers::parse(&(text + "global: { http_config: { bearer_token: g } }"));
        let Target::Webhook(endpoint) = &file.unwrap().by_name["a/webhook[0]"].target else {
            panic!("not a webhook");
        };
        let header = endpoint.authorization.as_ref();
        assert_eq!(header.map(|it| it.to_str().unwrap()), expected);
        assert_eq!(endpoint.url, "http://a/");
    }
}

#[test]
fn what_is_not_supported_is_named_with_its_line() {
    let slack = |more| format!("slack_configs: [{{ api_url: 'http://a', {more} }}]");
    for (settings, expected) in [
        (
            "telegram_configs: [{}]".to_owned(),
            "telegram_configs is not supported",
        ),
        (
            "slack_configs: [{}]".to_owned(),
            "receiver a: needs api_url",
        ),
        (slack("chanel: a"), "unknown setting chanel; did you mean"),
        (slack("api_url_file: a"), "receiver a: has both"),
        (
            slack("http_config: { oauth2: { a: b } }"),
            "oauth2 is not supported",
        ),
        (slack("timeout: 1s"), "warning: timeout is not supported"),
        (
            slack("http_config: { tls_config: { insecure_skip_verify: y } }"),
            "warning: insecure",
        ),
        (
            slack("text: '{{ if 0 }}{{ since . }}{{ end }}'"),
            "warning: text: the template cannot",
        ),
        (
            slack("text: '{{ template `t` . }}'"),
            "warning: text: the template cannot",
        ),
        (
            slack("text: '{{ .Labels.a }}'"),
            "warning: text: the template fails",
        ),
        (
            "pagerduty_configs: [{ routing_key: '{{' }]".to_owned(),
            "warning: receiver a cannot",
        ),
    ] {
        let read = Receivers::parse(&with(&settings));
        assert_eq!(read.is_ok(), expected.starts_with("warning"), "{settings}");
        let said = read.map_or_else(|errors| errors, |file| file.warnings().join("\n"));
        assert!(said.starts_with(&format!("r.yaml:3: {expected}")), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
    }
}

#[test]
fn secrets_and_templates_that_appear_later_change_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let after = |name: &str, text: &str| {
        std::fs::write(directory.path().join(name), text).unwrap();
        Receivers::load(&directory.path().join("am.yml"), "").unwrap()
    };
    let text = with("slack_configs: [{ api_url_file: url }]") + "templates: ['*.tmpl']";
    let first = after("am.yml", &text);
    assert!(
        first.fault("a/slack[0]").unwrap().starts_with("line 3") && first.warnings().len() == 2
    );
    let second = after("url", "\u{feff}http://a\r\n");
    assert!(second.fault("a/slack[0]").is_none() && second.digest != first.digest);
    let third = after("a.tmpl", "{{ define `slack.default.text` }}a{{ end }}");
    assert!(third.warnings().is_empty() && third.digest != second.digest);
    assert!(
        third.integrations["a/slack[0]"]
            .content
            .contains_key("text")
    );
}

#[test]
fn aliases_do_not_expand_without_bound() {
    for (copies, expected) in [(1, "too deep"), (9, "too many parts")] {
        let level = |at| format!("- &a{} [{}]\n", at + 1, format!("*a{at} ,").repeat(copies));
        let text = "- &a0 x\n".to_owned() + &String::from_iter((0..99).map(level));
        assert!(Receivers::parse(&text).err().unwrap().contains(expected));
    }
    assert!(
        Receivers::parse("&a [*a]")
            .err()
            .unwrap()
            .contains("own anchor")
    );
}

#[test]
fn a_repeat_waits_for_a_group_interval() {
    let text = "route: { receiver: a, repeat_interval: 10s, routes: [{ match: { v: 1 }, \
                group_interval: 4s }] }\nreceivers: [{ name: a, webhook_configs: [url_file: u] }]";
    let file = Receivers::parse(text).unwrap();
    for (label, expected) in [("v=0", 300_000), ("v=1", 12_000)] {
        let mut preview = file.preview(&file.imagine(&[label], &[], 0).unwrap(), 0);
        let grouping = preview.receivers.remove(0).grouping.unwrap();
        assert_eq!(grouping.repeat_interval_ms, expected);
    }
}

#[test]
fn a_failure_that_the_routes_would_lose_goes_to_people() {
    let team = "- { name: b, slack_configs: [api_url_file: u], webhook_configs: [url_file: u] }";
    for (root, failing, expected) in [
        ("", "b/webhook[0]", "a,b/slack[0]"),
        (
            "webhook_configs: [url_file: u]",
            "a/webhook[0]",
            "b/slack[0]",
        ),
        ("webhook_configs: [url_file: u]", "b/webhook[0]", "a"),
    ] {
        let file = Receivers::parse(&(with(root) + team)).unwrap();
        let labels = format!("ReceiverFailing,receiver={failing}");
        assert_eq!(routed(&file, &[&labels]), expected);
    }
}
