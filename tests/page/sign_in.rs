//! Sessions of the web UI: in the browser (`sign-in.mjs`), and across the brokers of a cluster.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::http::send;
use streamgauge_tests::process::{poll, run_with_input};

use super::{ANY_PORT, TIME_MAX, browser};

const LOGIN: &str = "http.login.required=true";

fn run(bootstrap: &str, line: &str, input: &str) {
    let mut command = streamgauge();
    command.args(line.split(' ')).args(["-b", bootstrap]);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(line);
}

#[test]
fn users_sign_in_and_out_and_are_offered_what_they_may_do() {
    let Some(visit) = browser() else { return };
    let settings = [
        LOGIN,
        ANY_PORT,
        NO_DISK_ALERT,
        "http.viewers=User:wall",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS;User:admin",
    ];
    let broker = Broker::start_with("page-sign-in", &settings);
    let job = "topic: n\nfrom: { topic: orders }\naggregate: { n: count(*) }\n";
    for (line, input) in [
        ("user set admin", "admin-secret\n"),
        ("user set wall", "wall-secret\n"),
        ("user set shop", "shop-secret\n"),
        ("produce orders", "{}\n"),
        ("apply -f -", job),
        ("acl add shop read --topic orders", ""),
        ("acl add shop write --topic orders", ""),
    ] {
        run(&broker.bootstrap(), line, input);
    }
    visit("signIn", broker.http_address());
}

/// Returns the header with the session's cookie.
fn sign_in(address: SocketAddr, password: &str) -> String {
    let body = format!(r#"{{"user":"ann","password":"{password}"}}"#);
    // The broker may not know the password yet.
    let answer = poll(Duration::from_secs(30), || {
        let (status, answer) = send(address, "POST", "/api/session", &[], body.as_bytes());
        (status == 200).then_some(answer)
    });
    let head = answer.expect("the password is accepted").head;
    let cookie = head.lines().find_map(|it| it.strip_prefix("set-cookie: "));
    let (cookie, attributes) = cookie.and_then(|it| it.split_once(';')).expect("a cookie");
    assert!(attributes.ends_with("HttpOnly; SameSite=Strict"), "{head}");
    format!("Cookie: theme=dark; {cookie}")
}

#[test]
fn a_session_works_on_every_broker_and_ends_on_every_broker() {
    let cluster = Cluster::start_prepared("page-sessions", &[LOGIN], |_, _| ());
    let addresses = [1, 2, 3].map(|id| cluster.http_address(id));
    let statuses =
        |cookie: &str| addresses.map(|it| send(it, "GET", "/api/topics", &[cookie], b"").0);
    run(&cluster.bootstrap(), "user set ann", "first-secret\n");
    let [one, other] = [(); 2].map(|()| sign_in(addresses[0], "first-secret"));
    assert_eq!(statuses(&one), [200; 3]);
    assert_eq!(statuses(&format!("{one}x")), [401; 3]);
    let foreign = [&*one, "Origin: http://localhost:1"];
    assert_eq!(
        send(addresses[0], "DELETE", "/api/session", &foreign, b"").0,
        403
    );

    assert_eq!(
        send(addresses[1], "DELETE", "/api/session", &[&one], b"").0,
        200
    );
    assert_eq!([statuses(&one), statuses(&other)], [[401; 3], [200; 3]]);

    run(&cluster.bootstrap(), "user set ann", "second-secret\n");
    let newer = sign_in(addresses[0], "second-secret");
    assert_eq!([statuses(&other), statuses(&newer)], [[401; 3], [200; 3]]);
}

#[test]
fn a_session_outlives_its_broker_and_begins_without_a_majority() {
    let mut cluster = Cluster::start_prepared("page-sessions-outage", &[LOGIN], |_, _| ());
    let ask = |cluster: &Cluster, id, method, cookie: &str| {
        send(
            cluster.http_address(id),
            method,
            "/api/session",
            &[cookie],
            b"",
        )
    };
    run(&cluster.bootstrap(), "user set ann", "first-secret\n");
    let [kept, ended] = [(); 2].map(|()| sign_in(cluster.http_address(1), "first-secret"));
    assert_eq!(ask(&cluster, 2, "DELETE", &ended).0, 200);
    let (status, answer) = ask(&cluster, 3, "GET", &ended);
    assert!(
        status == 401 && answer.head.contains("=; Max-Age=0"),
        "{}",
        answer.head
    );

    cluster.kill(1);
    assert_eq!([2, 3].map(|id| ask(&cluster, id, "GET", &kept).0), [200; 2]);
    cluster.kill(2);
    let during = sign_in(cluster.http_address(3), "first-secret");
    assert_eq!(
        [&kept, &during].map(|it| ask(&cluster, 3, "GET", it).0),
        [200; 2]
    );
    assert_eq!(ask(&cluster, 3, "DELETE", &during).0, 200);
    assert_eq!(ask(&cluster, 3, "GET", &during).0, 401);

    cluster.kill(3);
    [1, 2, 3].into_iter().for_each(|id| cluster.launch(id));
    cluster.wait_until_whole();
    for id in [1, 2, 3] {
        let statuses = [&kept, &ended, &during].map(|it| ask(&cluster, id, "GET", it).0);
        assert_eq!(statuses, [200, 401, 401], "broker {id}");
    }
}

#[test]
fn a_stream_ends_with_its_session_also_where_anonymous_clients_are_admitted() {
    let broker = Broker::start_with("page-session-stream", &["http.viewers=User:ann", ANY_PORT]);
    run(&broker.bootstrap(), "user set ann", "first-secret\n");
    let (address, mut text) = (broker.http_address(), String::new());
    let cookie = sign_in(address, "first-secret");
    let mut stream = TcpStream::connect(address).expect("the port is open");
    let head = format!("GET /api/stream?watch=/api/quorum HTTP/1.0\r\nHost: localhost\r\n{cookie}");
    write!(stream, "{head}\r\n\r\n").expect("the request is sent");
    let mut stream = BufReader::new(stream);
    stream.read_line(&mut text).expect("a status line");
    assert!(text.contains(" 200 "), "{text}");
    assert_eq!(
        send(address, "DELETE", "/api/session", &[&cookie], b"").0,
        200
    );
    // A stream that goes on sends its time every ten seconds.
    let lines = stream.lines().map_while(Result::ok);
    assert!(lines.filter(|it| it.starts_with("data:")).nth(3).is_none());
}
