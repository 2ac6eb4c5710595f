//! The HTTP API shows nobody more than Kafka's protocol would, and jobs read no more than their
//! owner.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::json;
use streamgauge_tests::http::send;
use streamgauge_tests::process::poll;

use crate::secured::*;

const JOB: &str = r#"apply --topic counts -e "SELECT hash(email) AS who, COUNT(*) AS n FROM orders
    GROUP BY hash(email), TUMBLE(t, INTERVAL '1' MINUTE)""#;

#[test]
fn each_question_needs_its_rights() {
    let secured = Secured::start("http", &["http.viewers=User:wall"]);
    secured.sh(&format!("as admin {JOB}"));
    let address = secured.broker.http_address();
    let token = |user: &str| secured.token("first", json!({ "sub": user }));
    let curl = |options: &str, path: &str| {
        secured.sh(&format!(
            "curl -s --noproxy '*' {options} 'http://{address}{path}'"
        ))
    };
    let status = |options: &str, path: &str| {
        curl(&format!("-o /dev/null -w %{{http_code}} {options}"), path)
    };
    let (alice, viewer) = (
        &format!("-u alice:{PASSWORD}"),
        &format!("--oauth2-bearer {}", token("wall")),
    );
    assert_eq!(status("", "/healthz"), "200");
    assert_eq!(status("-u alice:guess", "/"), "401");
    assert_eq!(status("-H Host:evil.example", "/"), "421");
    assert_eq!(
        status("-X POST -H Origin:http://evil.example", "/api/silences"),
        "403"
    );
    assert!(curl("-I", "/").contains("content-security-policy: default-src 'none'"));
    assert!(secured.sh("as admin api /api/topics").contains("counts"));
    assert!(
        secured
            .try_sh("as alice api /api/topics/orders/tail")
            .stderr
            .contains("lacks")
    );
    let questions = [
        ("/api/topics/counts", "describe --topic counts"),
        ("/api/topics/counts?partitions=1", ""),
        ("/metrics", "describe --cluster"),
        ("/api/groups?topic=counts", ""),
        ("/api/brokers", ""),
        ("/api/partitions", ""),
        ("/api/topics/counts/results", "read --topic counts"),
        ("/api/topics/counts/lookup?column.who=1", ""),
        ("/api/v1/query?query=counts_n", ""),
        ("/api/alerts", ""),
        ("/api/topics/orders/tail", "read --topic orders"),
        (
            "/api/topics/orders/bounds?partition=0&start=0&end=0&bytes=1",
            "",
        ),
        ("/api/jobs/counts", ""),
    ];
    for list in ["/api/topics", "/api/jobs", "/api/derived"] {
        assert!(
            curl(viewer, list).contains("counts") && !curl(alice, list).contains("counts"),
            "{list}"
        );
    }
    for (at, (path, right)) in questions.iter().enumerate() {
        if !right.is_empty() {
            for (later, _) in &questions[at..] {
                assert_eq!(status(alice, later), "403", "{later} before {right}");
            }
            secured.sh(&format!("as admin acl add alice {right}"));
        }
        assert_eq!(
            [status("", path), status(alice, path), status(viewer, path)],
            ["401", "200", "200"],
            "{path}"
        );
    }
    secured.sh("as admin acl add wall all --cluster");
    for (user, expected) in [("alice", "403"), ("wall", "403"), ("admin", "404")] {
        assert_eq!(
            status(
                &format!("-X DELETE --oauth2-bearer {}", token(user)),
                "/api/dashboards/x"
            ),
            expected,
            "{user}"
        );
    }

    let mut stream = TcpStream::connect(address).unwrap();
    let head = format!(
        "Host: localhost\r\nAuthorization: Bearer {}",
        token("alice")
    );
    write!(
        stream,
        "GET /api/topics/counts/results/stream HTTP/1.0\r\n{head}\r\n\r\n"
    )
    .unwrap();
    let mut lines = BufReader::new(stream.take(1_000))
        .lines()
        .map(Result::unwrap);
    assert!(lines.next().unwrap().contains(" 200 "));
    secured.sh("as admin acl remove alice read --topic counts");
    // A stream that goes on sends a colon every ten seconds.
    assert!(lines.filter(|line| line == ":").nth(6).is_none());
}

#[test]
fn a_sender_of_alerts_needs_one_right_and_gains_no_other() {
    let secured = Secured::start("posted", &[]);
    let login = format!(
        "Authorization: Bearer {}",
        secured.token("first", json!({}))
    );
    let status = |method: &str, path: &str| {
        let (address, body) = (secured.broker.http_address(), br#"[{"labels":{"a":"b"}}]"#);
        let answer = || Some(send(address, method, path, &[&login], body).0);
        poll(TIME_MAX, || answer().filter(|status| *status != 503))
    };
    let post = || ["/api/v1/alerts", "/api/v2/alerts"].map(|path| status("POST", path));
    secured.sh("as admin acl add alice describe --cluster");
    assert_eq!(post(), [Some(403); 2]);
    assert_eq!(status("GET", "/api/v2/alerts"), Some(200));
    secured.sh("as admin acl remove alice describe --cluster");
    secured.sh("as admin acl add alice write --topic __alert_state");
    assert_eq!(post(), [Some(200); 2]);
    for (method, route) in [("GET", "alerts"), ("GET", "status"), ("POST", "silences")] {
        assert_eq!(status(method, &format!("/api/v2/{route}")), Some(403));
    }
    let produced = secured.try_sh("echo x | as alice produce __alert_state");
    assert!(!produced.status.success());
}

#[test]
fn a_dashboard_draft_and_its_pickers_show_only_what_the_caller_may_read() {
    let secured = Secured::start("draft", &[]);
    let declared = [
        "{ topic: sums, from: { topic: orders }, group_by: [shop], aggregate: { hidden: sum(n) } }",
        "---",
        "{ dashboard: d, variables: [shop], charts: [{ topic: sums, groups: amb }] }",
    ];
    secured.sh(&format!(
        r#"printf '{{"shop":"%s","n":1}}\n' birch amber | as admin produce orders
        echo '{}' | as admin apply -f -
        as admin acl add alice describe --cluster"#,
        declared.join("\n")
    ));
    let token = secured.token("first", json!({}));
    let login = format!("Authorization: Bearer {token}");
    let ask = |method: &str, path: &str, body: &str| {
        let headers = [login.as_str(), "Content-Type: application/json"];
        let address = secured.broker.http_address();
        let (status, answer) = send(address, method, path, &headers, body.as_bytes());
        (status, answer.body)
    };
    let preview = |topic: &str, column: &str| {
        let text =
            format!("{{ dashboard: e, charts: [{{ topic: {topic}, columns: [{column}] }}] }}");
        let body = json!({ "declaration": text }).to_string();
        let (status, answer) = ask("POST", "/api/dashboards/preview", &body);
        (status, answer.replace(topic, "TOPIC"))
    };
    let pickers = || ask("GET", "/api/dashboards/d/variables", "").1;
    let panel = || ask("GET", "/api/topics/sums/panel?type=table", "");
    for column in ["hidden", "guess"] {
        let unknown = preview("absent", column);
        assert_eq!(unknown.0, 200, "{}", unknown.1);
        assert_eq!(preview("sums", column), unknown);
    }
    assert_eq!(panel().0, 403);
    let described = || ask("GET", "/api/dashboards/d", "").1;
    assert!(described().contains(r#""derived":null"#));
    assert!(!described().contains("hidden") && !described().contains("orders"));
    let rows = || secured.sh("as admin topic rows sums");
    let has_both = |text: String| (text.contains("amber") && text.contains("birch")).then_some(());
    poll(TIME_MAX, || has_both(rows())).expect("the rows");
    assert_eq!(pickers(), r#"{"shop":{"values":[],"has_more":false}}"#);

    secured.sh("as admin acl add alice read --topic sums");
    assert!(described().contains(r#""columns":["hidden"]"#));
    assert!(preview("sums", "hidden").1.contains("orders"));
    assert!(preview("sums", "guess").1.contains("it has hidden"));
    poll(TIME_MAX, || has_both(panel().1)).expect("the panel");
    // The chart's `groups` leaves out birch.
    assert_eq!(
        pickers(),
        r#"{"shop":{"values":["amber"],"has_more":false}}"#
    );
}

#[test]
fn a_job_stops_and_goes_on_with_the_rights_of_its_owner() {
    let mut secured = Secured::start("owner", &[]);
    secured.sh("as admin acl add alice all --topic counts");
    let refused = secured.try_sh(&format!("as alice {JOB}")).stderr;
    assert!(
        refused.contains("User:alice lacks the right Read on Topic:orders"),
        "{refused}"
    );
    secured.sh(&format!(
        "as admin acl add alice read --topic orders; as alice {JOB}"
    ));
    let shows = |secured: &Secured, wanted: &str| {
        poll(TIME_MAX, || {
            secured
                .sh("as admin job describe counts")
                .contains(wanted)
                .then_some(())
        })
        .expect(wanted);
    };
    shows(&secured, "running");
    secured.sh("as admin acl remove alice read --topic orders");
    let waits = "its owner User:alice lacks the right Read on Topic:orders";
    shows(&secured, waits);
    // Another config is no new declaration, so the job does not get the rights of who has set it.
    secured.sh("as admin topic alter counts -c retention.ms=-1");
    secured.broker.kill_and_restart();
    secured.sh(
        r#"printf '{"email":"abc","t":"2026-01-01T12:0%s:00Z"}\n' 0 5 | as admin produce orders"#,
    );
    shows(&secured, waits);
    secured.sh("as admin acl add alice read --topic orders");
    let result = secured.sh("as alice consume counts --from-beginning --max-messages 1");
    // The example of FIPS 180.
    assert!(
        result.contains("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
        "{result}"
    );
}

#[test]
fn a_topic_pattern_discovers_only_what_the_owner_may_read() {
    let secured = Secured::start("pattern", &[]);
    let job = "{ topic: sum, from: { topic_pattern: shop-.* }, aggregate: { n: sum(n) } }";
    let apply = format!("echo '{job}' | as alice apply -f -");
    let open = |shop: &str, n: u32| {
        secured.sh(&format!(
            r#"as admin topic create {shop}; echo '{{"n":{n}}}' | as admin produce {shop}"#
        ))
    };
    let reaches = |sum: &str| {
        let rows = || secured.sh("as admin topic rows sum");
        let is_reached = || rows().contains(sum).then_some(());
        poll(TIME_MAX, is_reached).unwrap_or_else(|| panic!("{}", rows()));
    };
    secured.sh("as admin acl add alice all --topic sum --topic shop-a --topic shop-c");
    let refused = secured.try_sh(&apply).stderr;
    assert!(refused.contains("Describe on the cluster"), "{refused}");
    secured.sh(&format!(
        "as admin acl add alice describe --cluster; {apply}"
    ));
    open("shop-a", 100);
    open("shop-b", 20);
    open("shop-c", 3);
    reaches("103");
    let described = secured.sh("as admin job describe sum");
    assert!(described.contains("does not read (1)"), "{described}");
    secured.sh("as admin acl add alice read --topic shop-b");
    reaches("123");
}

#[test]
fn no_job_writes_to_an_internal_topic() {
    let secured = Secured::start("forgery", &[]);
    let job = "{ topic: t, from: { topic: orders }, time: record, window: { tumbling: 1m },
                 aggregate: { n: count(*) }, dead_letter: { topic: __audit } }";
    let refused = secured
        .try_sh(&format!("echo '{job}' | as admin apply -f -"))
        .stderr;
    assert!(refused.contains("internal topic __audit"), "{refused}");
}

#[test]
fn a_job_needs_the_right_to_read_each_topic_that_it_joins() {
    let secured = Secured::start("joiner", &[]);
    secured
        .sh("as admin acl add alice all --topic named; as admin acl add alice read --topic orders");
    let job =
        "{ topic: named, from: { topic: orders }, join: [{ table: users, on: id = users.key }] }";
    let refused = secured
        .try_sh(&format!("echo '{job}' | as alice apply -f -"))
        .stderr;
    assert!(
        refused.contains("lacks the right Read on Topic:users"),
        "{refused}"
    );
}

#[test]
fn the_workbench_needs_the_rights_of_kafkas_apis() {
    let secured = Secured::start(
        "workbench",
        &["http.viewers=User:wall", "streamgauge.audit.enable=true"],
    );
    secured.sh("echo '{\"email\":\"secret\"}' | as admin produce orders");
    let users = ["alice", "wall"].map(|user| {
        format!(
            "Authorization: Bearer {}",
            secured.token("first", json!({ "sub": user }))
        )
    });
    let job = json!({ "declaration": "{ topic: copy, sql: SELECT * FROM orders }" });
    let sql = json!({ "sql": "SELECT * FROM orders", "topic": "copy" });
    let none = json!({});
    // Each action is refused until alice has the rights beside it. `true` marks a change.
    for (request, body, rights, is_change) in [
        (
            "GET topics/orders/configs",
            &none,
            "describe-configs --topic orders",
            false,
        ),
        ("POST queries", &sql, "read --topic orders", false),
        (
            "POST topics/orders/records",
            &json!({ "value": "{\"secret\":1}" }),
            "write --topic orders",
            true,
        ),
        (
            "POST groups/g/offsets",
            &json!({ "to": "0", "topics": ["orders"] }),
            "read --group g",
            true,
        ),
        (
            "POST topics",
            &json!({ "name": "new" }),
            "create --topic new",
            true,
        ),
        (
            "POST jobs",
            &job,
            "create,describe,write --topic copy",
            true,
        ),
        (
            "GET jobs/copy/declaration",
            &none,
            "describe-configs --topic copy",
            false,
        ),
        (
            "POST jobs/copy/pause",
            &none,
            "alter-configs --topic copy",
            true,
        ),
        ("DELETE jobs/copy", &none, "delete --topic copy", true),
    ] {
        let ask = |user: &str, request: &str, body: &serde_json::Value| {
            let (method, path) = request.split_once(' ').unwrap();
            let (path, body) = (format!("/api/{path}"), body.to_string());
            let (status, answer) = send(
                secured.broker.http_address(),
                method,
                &path,
                &[user],
                body.as_bytes(),
            );
            assert!(
                status == 200 || !answer.body.contains("secret"),
                "{}",
                answer.body
            );
            (status, answer.body)
        };
        let readings = [
            "GET topics/orders/fields",
            "GET topics/orders/records?offset=0",
            "POST queries/validate",
            "POST queries/declaration",
        ];
        let requests = [
            &[request][..],
            if body == &sql { &readings[..] } else { &[] },
            match request {
                "POST jobs/copy/pause" => &["POST jobs/copy/accept-gap"][..],
                _ => &[],
            },
        ]
        .concat();
        for request in &requests {
            let statuses = users.each_ref().map(|user| ask(user, request, body).0);
            assert_eq!(
                statuses,
                [403, if is_change { 403 } else { 200 }],
                "{request}"
            );
        }
        secured.sh(&format!("as admin acl add alice {rights}"));
        for request in &requests {
            let (status, answer) = ask(&users[0], request, body);
            assert_eq!(status, 200, "{request}: {answer}");
        }
    }
    secured.sh(&format!(
        "as admin {JOB}; as admin acl add alice read --topic counts"
    ));
    let refused = secured.try_sh("as alice sql 'SELECT * FROM counts'").stderr;
    assert!(refused.contains("also needs DescribeConfigs"), "{refused}");
    secured.sh("as admin acl remove alice describe-configs --topic orders");
    assert!(
        secured
            .sh("as alice sql 'SELECT * FROM orders'")
            .contains("secret")
    );
    let changes = poll(TIME_MAX, || {
        let audit = secured.sh("as admin consume __audit --from-beginning --timeout 1s");
        let lines = audit.lines().filter(|line| line.contains("http-request"));
        let lines = Vec::from_iter(lines.map(str::to_owned));
        lines.last()?.contains("DELETE").then_some(lines)
    });
    let changes = changes.expect("the deletion is in the audit");
    assert_eq!(changes.len(), 7, "{changes:?}");
    assert!(
        changes
            .iter()
            .all(|it| it.contains("User:alice") && !it.contains("secret"))
    );
}

#[test]
fn a_whole_record_and_the_changes_of_topics_and_groups_need_their_rights() {
    let secured = Secured::start("http-changes", &[]);
    secured.sh("echo secret | as admin produce orders --partition 0");
    secured.sh("as admin group reset-offsets g --topic orders --to earliest");
    secured.sh("as admin acl add alice describe-configs --topic orders");
    let token = secured.token("first", json!({ "sub": "alice" }));
    let login = format!("Authorization: Bearer {token}");
    let ask = |request: &str, body: &str| {
        let (method, path) = request.split_once(' ').unwrap();
        let address = secured.broker.http_address();
        send(address, method, path, &[&login], body.as_bytes())
    };
    let may = |permission: &str| {
        let (_, answer) = ask("GET /api/permissions?topic=orders&group=g", "");
        answer.body.contains(&format!("\"{permission}\":true"))
    };
    for (request, body, right, permission) in [
        (
            "GET /api/topics/orders/record?partition=0&offset=0",
            "",
            "read --topic orders",
            None,
        ),
        (
            "POST /api/topics/orders/configs",
            r#"{"configs":{"retention.ms":null}}"#,
            "alter-configs --topic orders",
            Some("alter_topic"),
        ),
        (
            "DELETE /api/groups/g",
            "",
            "delete --group g",
            Some("delete_group"),
        ),
        (
            "DELETE /api/topics/orders",
            "",
            "delete --topic orders",
            Some("delete_topic"),
        ),
    ] {
        assert_eq!(ask(request, body).0, 403, "{request}");
        assert!(!permission.is_some_and(may), "{request}");
        secured.sh(&format!("as admin acl add alice {right}"));
        assert!(permission.is_none_or(may), "{request}");
        let (status, answer) = ask(request, body);
        assert_eq!(status, 200, "{request}: {}", answer.body);
    }
}

#[test]
fn an_export_by_a_viewer_says_what_the_acls_hide() {
    let secured = Secured::start("export", &["http.viewers=User:alice"]);
    secured.sh(&format!("as admin {JOB}"));
    let warnings = |user: &str| {
        secured.sh(&format!(
            "as {user} export declarations {user} 2>&1 >/dev/null"
        ))
    };
    assert_eq!(warnings("admin"), "");
    let said = warnings("alice");
    assert!(said.contains("left out 2 of the topics and jobs"), "{said}");
}
