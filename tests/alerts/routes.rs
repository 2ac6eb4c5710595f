//! The way to an HTTP receiver: redirects, proxies and certificates.

use std::process::Command;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, Peer, free_port, only_streamgauge};
use streamgauge_tests::process::run;
use streamgauge_tests::web_server::{WebServer, response};

use super::shop::{Shop, run_on};

#[test]
fn redirects_keep_the_body_and_leave_the_credentials_behind() {
    if only_streamgauge("alerts") {
        return;
    }
    let other = WebServer::start(|request| match request.line.as_str() {
        "POST /first" => response("307 Temporary Redirect\r\nlocation: /second", ""),
        _ => response("200 OK", ""),
    });
    let away = format!("308 Moved\r\nlocation: http://{}/first", other.address);
    let own = WebServer::start(move |request| match request.line.as_str() {
        "POST /old" => response("308 Moved\r\nlocation: /new", ""),
        "POST /new" => response(&away, ""),
        "POST /loop" => response("307 Again\r\nlocation: /loop", ""),
        "POST /login" => response("302 Found\r\nlocation: /form", ""),
        _ => response("200 OK", ""),
    });
    let receivers = ["old", "loop", "login"].map(|name| {
        let url = format!("http://{}/{name}", own.address);
        format!("  {name}: {{ webhook: {{ url: '{url}', authorization: Bearer x }} }}\n")
    });
    let shop = Shop::open("alerts-redirects", &receivers.concat());
    let test = |name| shop.run(&["alert", "test-receiver", name], "");
    test("old").expect_success("a receiver that has moved");
    for request in [own.next(), own.next()] {
        assert_eq!(request.headers["authorization"], "Bearer x");
    }
    for request in [other.next(), other.next()] {
        assert_eq!(request.json()["status"], "firing");
        for secret in ["authorization", "referer"] {
            assert_eq!(request.headers.get(secret), None, "{}", request.line);
        }
    }
    // A GET would succeed without the alerts.
    for (name, reason) in [("login", "answered 302"), ("loop", "redirects")] {
        let said = test(name).stderr;
        assert!(said.contains(reason), "{said}");
    }
}

/// A forwarded test would time out if three slow integrations were tested sequentially.
#[test]
fn the_integrations_of_a_receiver_are_tested_concurrently() {
    if only_streamgauge("alerts") {
        return;
    }
    let all_requested = Arc::new(Barrier::new(3));
    let hooks = [(); 3].map(|()| {
        let all_requested = Arc::clone(&all_requested);
        let server = WebServer::start(move |_| {
            all_requested.wait();
            response("200 OK", "")
        });
        format!("{{ url: 'http://{}' }}", server.address)
    });
    let config = format!(
        "route: {{ receiver: ops }}\nreceivers: [{{ name: ops, webhook_configs: [{}] }}]\n",
        hooks.join(", ")
    );
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, config).expect("the file can be written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let settings = [&setting, NO_DISK_ALERT];
    let broker = Broker::start_peer(Peer::Streamgauge, "alerts-concurrent-test", &settings);
    let test = run_on(&broker.bootstrap(), &["alert", "test-receiver", "ops"], "");
    test.expect_success("alert test-receiver");
}

#[test]
fn a_receiver_is_reached_through_its_proxy() {
    if only_streamgauge("alerts") {
        return;
    }
    let proxy = WebServer::start(|request| match request.line.starts_with("CONNECT") {
        true => response("403 Forbidden", ""),
        false => response("200 OK", ""),
    });
    let closed = format!("127.0.0.1:{}", free_port());
    let through = format!("proxy_url: 'http://gauge:12345@{}'", proxy.address);
    let receivers = format!(
        "  hook: {{ webhook: {{ url: 'http://{closed}/a', {through} }} }}\n  \
         chat: {{ slack: {{ url: 'https://{closed}/T0/hidden', {through} }} }}\n"
    );
    let shop = Shop::open("alerts-proxy", &receivers);
    let test = |name| shop.run(&["alert", "test-receiver", name], "");
    test("hook").expect_success("a receiver behind a proxy");
    let request = proxy.next();
    assert_eq!(request.line, format!("POST http://{closed}/a"));
    let login = &request.headers["proxy-authorization"];
    assert_eq!(login, "Basic Z2F1Z2U6MTIzNDU=");
    let said = test("chat").stderr;
    assert_eq!(proxy.next().line, format!("CONNECT {closed}"));
    assert!(said.contains("proxy"), "{said}");
    assert!(
        !said.contains("hidden") && !said.contains("12345"),
        "{said}"
    );
}

#[test]
fn a_self_signed_certificate_is_trusted_if_it_is_in_ca_file_and_has_the_name() {
    if only_streamgauge("alerts") {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let issue = |name: &str, options: &str| {
        let path = directory.path().join(name);
        let mut openssl = Command::new("openssl");
        let fixed = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256";
        openssl.args(fixed.split(' ').chain(options.split(' ')));
        openssl.args(["-keyout", "-", "-out", "-"]);
        let pem = run(openssl, Duration::from_secs(30)).expect_success("openssl");
        std::fs::write(&path, pem).expect("the file can be written");
        path
    };
    let named = issue("a", "-subj /CN=a -addext subjectAltName=IP:127.0.0.1");
    let common = issue("b", "-subj /CN=127.0.0.1");
    let misnamed = issue("c", "-subj /CN=127.0.0.1 -addext subjectAltName=DNS:c");
    let cases = [
        ("named", &named, &named, None),
        ("common", &common, &common, None),
        ("misnamed", &misnamed, &misnamed, Some("subjectAltName")),
        ("unknown", &named, &common, Some("ca_file")),
    ];
    let receivers = cases.map(|(name, shown, trusted, _)| {
        let server = WebServer::start_tls(shown, |_| response("200 OK", ""));
        let (address, trusted) = (server.address, trusted.display());
        format!("  {name}: {{ webhook: {{ url: 'https://{address}', ca_file: '{trusted}' }} }}\n")
    });
    let shop = Shop::open("alerts-self-signed", &receivers.concat());
    for (name, _, _, remedy) in cases {
        let test = shop.run(&["alert", "test-receiver", name], "");
        assert_eq!(test.status.success(), remedy.is_none(), "{}", test.stderr);
        assert!(
            test.stderr.contains(remedy.unwrap_or("")),
            "{}",
            test.stderr
        );
    }
}
