//! nginx and rsyslog. The reference is what the clients have received.

use std::io::Write;
use std::net::TcpListener;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::fetch::debian;

use super::*;

const RSYSLOG: [&str; 5] = [
    "rsyslog",
    "rsyslog-kafka",
    "libestr0",
    "libfastjson4",
    "librdkafka1",
];

#[test]
fn no_line_is_lost_and_a_hung_upstream_and_a_silent_log_page() {
    let rsyslog: Option<Vec<_>> = RSYSLOG.into_iter().map(debian).collect();
    let (Some(rsyslog), Some(package), false) =
        (rsyslog, debian("nginx"), only_streamgauge("init"))
    else {
        return;
    };
    let mut drill = Drill::start("nginx");
    let (address, upstream) = (free_address(), TcpListener::bind(free_address()).unwrap());
    let [logs, silent_logs] = ["web-1", "web-2"].map(|it| drill.path(it));
    for directory in [&logs, &silent_logs] {
        fs::create_dir(directory).unwrap();
    }
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
         http {{ {} access_log access.log; server {{ listen {address};
           location /ok {{ return 200 fine; }}
           location /hung {{ proxy_pass http://{}; }} }} }}",
        temporary.map(|it| format!("{it}_temp_path {it};")).concat(),
        upstream.local_addr().unwrap(),
    );
    fs::write(logs.join("nginx.conf"), config).unwrap();
    let mut command = Command::new(package.join("usr/sbin/nginx"));
    command
        .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
        .arg(&logs);
    let nginx = drill.serve("nginx", command, address);

    let (mut bytes, mut number) = (0, 0);
    let mut request = |count| {
        for _ in 0..count {
            number += 1;
            bytes += send(address, "GET", &format!("/ok?{number}"), &[], b"")
                .1
                .body
                .len();
        }
    };
    let await_lines = |drill: &Drill, count: usize| {
        let query = "SELECT count(DISTINCT url) AS n FROM \"nginx-access\"";
        drill.expect_rows(query, &json!([{ "n": count }]));
    };
    let log = logs.join("access.log");
    let rename = || {
        fs::rename(&log, logs.join("access.log.1")).unwrap();
        fs::write(&log, "").unwrap();
    };
    let reopen = || {
        kill_process(Pid::from_child(&nginx.0), Signal::USR1).unwrap();
        let files = format!("/proc/{}/fd", nginx.0.id());
        let is_log = |it: fs::DirEntry| fs::read_link(it.path()).is_ok_and(|it| it == log);
        let has_reopened = || fs::read_dir(&files).unwrap().flatten().any(is_log);
        poll(TIME_MAX, || has_reopened().then_some(())).expect("nginx reopens its log");
    };

    let sender = start_rsyslog(&drill, &rsyslog, "web-1");
    request(10);
    await_lines(&drill, 10);
    request(10);
    rename();
    request(20);
    await_lines(&drill, 40);
    reopen();
    request(20);
    await_lines(&drill, 60);
    let repeated = |drill: &Drill| {
        let query = "SELECT count(*) - count(DISTINCT url) AS n FROM \"nginx-access\"";
        rows(&drill.broker.bootstrap(), query)[0]["n"]
            .as_u64()
            .unwrap() as usize
    };
    assert_eq!(repeated(&drill), 0);

    cause_outage(&mut drill, || request(20));
    drill.broker.restart();
    await_lines(&drill, 80);

    // The log is rotated while both sides are down.
    cause_outage(&mut drill, || request(20));
    request(20);
    sender.stop();
    request(20);
    rename();
    reopen();
    request(20);
    drill.broker.restart();
    let _sender = start_rsyslog(&drill, &rsyslog, "web-1");
    await_lines(&drill, 160);
    // rsyslog repeats a line or two when it notices an outage.
    let repeated = repeated(&drill);
    assert!(repeated <= 4, "{repeated} lines are repeated");

    for _ in 0..40 {
        let mut client = TcpStream::connect(address).unwrap();
        client.write_all(b"GET /hung HTTP/1.0\r\n\r\n").unwrap();
        let (mut forwarded, _) = upstream.accept().unwrap();
        drop(client);
        std::io::copy(&mut forwarded, &mut std::io::sink()).unwrap();
    }
    let lines = steady_times().map(|it| {
        let time = it.strftime("%d/%b/%Y:%T %z");
        format!("192.0.2.7 - - [{time}] \"GET /health HTTP/1.1\" 200 0 \"-\" \"curl\"\n")
    });
    fs::write(silent_logs.join("access.log"), String::from_iter(lines)).unwrap();
    let _silent = start_rsyslog(&drill, &rsyslog, "web-2");

    drill.expect_rows(
        "SELECT sum(requests) AS requests, sum(server_errors) AS errors, sum(sent_bytes) AS bytes \
         FROM \"nginx-traffic\"",
        &json!([{ "requests": 230 + repeated, "errors": 40, "bytes": bytes + repeated * "fine".len() }]),
    );
    drill.expect_rows(
        "SELECT DISTINCT path FROM \"nginx-paths\" WHERE server_errors > 0",
        &json!([{ "path": "/hung" }]),
    );
    drill.expect_alerts(&["ServerErrors", "LogSilent web-2"]);
}

/// Kills the broker, and waits until the rsyslog of web-1 has noticed.
fn cause_outage(drill: &mut Drill, meanwhile: impl FnOnce()) {
    let log = drill.path("web-1.messages");
    let errors = || {
        fs::read_to_string(&log)
            .unwrap()
            .matches("kafka error")
            .count()
    };
    let before = errors();
    drill.broker.kill();
    meanwhile();
    poll(TIME_MAX, || (errors() > before).then_some(())).expect("rsyslog logs the outage");
}

/// The host's logs and rsyslog's state are in the directory of its name.
fn start_rsyslog(drill: &Drill, packages: &[PathBuf], host: &str) -> Process {
    let directory = drill.path(host).display().to_string();
    let changes = [
        ("/var/log/nginx", &*directory),
        ("/var/spool/rsyslog", &directory),
        ("localhost:9092", &drill.broker.bootstrap()),
    ];
    let config = drill.path(&format!("{host}.conf"));
    let global = format!(
        r#"global(workDirectory="{directory}" localHostname="{host}" processInternalMessages="on")
        action(type="omfile" file="{directory}.messages")
        "#
    );
    fs::write(&config, global + &drill.settings("rsyslog.conf", &changes)).unwrap();
    let search_path = |below: &str| {
        let below = format!("usr/lib/{}-linux-gnu/{below}", std::env::consts::ARCH);
        std::env::join_paths(packages.iter().map(|it| it.join(&below))).unwrap()
    };
    let mut command = Command::new(packages[0].join("usr/sbin/rsyslogd"));
    command.args(["-n", "-iNONE", "-f"]).arg(config);
    command.arg("-M").arg(search_path("rsyslog"));
    command.env("LD_LIBRARY_PATH", search_path(""));
    drill.spawn(host, command)
}
