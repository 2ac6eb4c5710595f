//! Mail servers that defer or reject addresses, have no usable TLS, or do not answer.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use streamgauge_tests::broker::only_streamgauge;

use super::shop::{AT_ONCE, Shop};

const TIME_MAX: Duration = Duration::from_secs(20);

/// Overrides the reply to a command. An empty reply is none at all.
type Script = Arc<Mutex<dyn FnMut(&str) -> Option<&'static str> + Send>>;

struct MailServer {
    address: SocketAddr,
    /// For each mail, the commands that were accepted before it.
    mails: Receiver<String>,
}

impl MailServer {
    fn start(script: impl FnMut(&str) -> Option<&'static str> + Send + 'static) -> MailServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (sender, mails) = channel();
        let script: Script = Arc::new(Mutex::new(script));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (script, sender) = (Arc::clone(&script), sender.clone());
                thread::spawn(move || serve(&stream, &script, &sender));
            }
        });
        MailServer { address, mails }
    }

    fn shop(&self, name: &str, settings: &str) -> Shop {
        let email = format!("server: '{}', from: g@shop, {settings}", self.address);
        let receivers = format!("  ops: {{ email: {{ {email} }}, {AT_ONCE} }}\n");
        Shop::open(name, &receivers)
    }

    fn next(&self) -> String {
        let next = self.mails.recv_timeout(TIME_MAX);
        next.expect("a mail comes in time")
    }
}

fn serve(mut stream: &TcpStream, script: &Script, mails: &Sender<String>) -> io::Result<()> {
    stream.write_all(b"220 mail\r\n")?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let mut accepted = String::new();
    while let Some(line) = lines.next() {
        let reply = script.lock().expect("no panic")(&line);
        if line == "DATA" {
            stream.write_all(b"354 go on\r\n")?;
            lines.find(|line| line == ".");
            drop(mails.send(accepted.clone()));
        }
        let reply = reply.unwrap_or("250 ok");
        if reply.starts_with('2') {
            accepted.extend([&line, "\n"]);
        }
        if !reply.is_empty() {
            stream.write_all(format!("{reply}\r\n").as_bytes())?;
        }
        if line == "STARTTLS" {
            stream.write_all(b"this is not TLS\r\n")?;
        }
    }
    Ok(())
}

#[test]
fn a_deferred_address_is_retried_alone_and_a_rejected_one_is_reported() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut deferrals = ["451 greylisted", "452 full"].into_iter();
    let server = MailServer::start(move |line| match line {
        "RCPT TO:<ole@shop>" => deferrals.next(),
        "RCPT TO:<gone@shop>" => Some("550 no such user"),
        _ => None,
    });
    let settings = "require_tls: false, to: [mara@shop, ole@shop, gone@shop]";
    let shop = server.shop("alerts-deferred", settings);
    shop.write("amber", "firing", &["ops"]);
    let (first, second) = (server.next(), server.next());
    assert!(first.contains("mara") && !first.contains("ole@"), "{first}");
    assert!(
        second.contains("ole@") && !second.contains("mara"),
        "{second}"
    );
    let rejected = ["  ops  ", "gone@shop", "550", "no such user"];
    shop.until(&["alert", "list"], &rejected);
    let test = shop.run(&["alert", "test-receiver", "ops"], "");
    assert!(!test.status.success() && test.stderr.contains("gone@shop"));
}

#[test]
fn a_mail_counts_as_sent_without_a_reply_to_quit() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = MailServer::start(|line| match line {
        "QUIT" => Some(""),
        // A reply needs no text.
        _ => line.starts_with("RCPT").then_some("250"),
    });
    let shop = server.shop("alerts-quit", "require_tls: false, to: mara@shop");
    let test = shop.run(&["alert", "test-receiver", "ops"], "");
    test.expect_success("alert test-receiver");
}

#[test]
fn a_mail_goes_without_tls_only_if_that_is_allowed() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = MailServer::start(|line| match line.split(' ').next() {
        Some("EHLO") => Some("250-mail\r\n250 STARTTLS"),
        Some("STARTTLS") => Some("220 go on"),
        _ => None,
    });
    for (require_tls, is_sent) in [(false, true), (true, false)] {
        let settings = format!("require_tls: {require_tls}, to: mara@shop");
        let shop = server.shop(&format!("alerts-require-tls-{require_tls}"), &settings);
        let test = shop.run(&["alert", "test-receiver", "ops"], "");
        assert_eq!(test.status.success(), is_sent, "{}", test.stderr);
        assert_eq!(server.mails.try_recv().is_ok(), is_sent);
    }
}

#[test]
fn the_envelope_has_the_configured_name_and_announces_utf8() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut offers = ["250 mail", "250-mail\r\n250 SMTPUTF8"].into_iter();
    let server = MailServer::start(move |line| line.starts_with("EHLO").then(|| offers.next())?);
    let settings = "require_tls: false, hello: gauge.shop, to: jörg@shop";
    let shop = server.shop("alerts-envelope", settings);
    let test = || shop.run(&["alert", "test-receiver", "ops"], "");
    let said = test().stderr;
    assert!(said.contains("SMTPUTF8"), "{said}");
    test().expect_success("alert test-receiver");
    let expected = "EHLO gauge.shop\nMAIL FROM:<g@shop> SMTPUTF8\nRCPT TO:<jörg@shop>\n";
    assert_eq!(server.next(), expected);
}

#[test]
fn implicit_tls_can_be_forced_on_any_port() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = MailServer::start(|_| None);
    let settings = "require_tls: false, force_implicit_tls: true, to: mara@shop";
    let shop = server.shop("alerts-implicit-tls", settings);
    let said = shop.run(&["alert", "test-receiver", "ops"], "").stderr;
    assert!(said.contains("no TLS with 127.0.0.1"), "{said}");
}

#[test]
fn an_alertmanager_yml_logs_in_only_where_that_is_offered() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = MailServer::start(|_| None);
    let file = format!(
        "- {{ name: ops, email_configs: [to: '{{{{ .CommonLabels.shop }}}}@shop'] }}\n\
         - name: nobody\nroute: {{ receiver: nobody, {AT_ONCE} }}\n\
         global: {{ smtp_smarthost: '{}', smtp_from: g@shop, smtp_require_tls: no, \
         smtp_auth_username: a, smtp_auth_password: b }}\n",
        server.address
    );
    let shop = Shop::open("alerts-relay", &file);
    shop.write("amber", "firing", &["ops"]);
    let mail = server.next();
    assert!(
        mail.contains("TO:<amber@shop>") && !mail.contains("AUTH"),
        "{mail}"
    );
    let listed = shop.until(&["alert", "list"], &["  ops  "]);
    assert!(!listed.contains("receiver"), "{listed}");
}
