//! Strangers try to get in, or to keep others out.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::{fs, thread};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use serde_json::json;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::{
    ApiVersionsRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use streamgauge_protocol::versions::APIS;
use streamgauge_security::scram;
use streamgauge_security::scram::Hash;
use streamgauge_tests::broker::free_port;
use streamgauge_tests::process::poll;
use streamgauge_tests::random::Random;
use streamgauge_tests::wire::Wire;
use streamgauge_transport::tls::Trust;
use tokio_rustls::rustls::ClientConnection;

use crate::secured::*;
use crate::{parsers, table};

#[track_caller]
fn assert_refused(answer: SaslAuthenticateResponse, mut wire: Wire, reason: &str) {
    assert_eq!(
        answer.error_code,
        ErrorCode::SaslAuthenticationFailed.code(),
        "{reason}"
    );
    assert!(
        answer.error_message.as_ref().unwrap().contains(reason),
        "{answer:?}"
    );
    assert!(!is_served(&mut wire));
}

fn bearer(token: &str) -> String {
    format!("n,,\x01auth=Bearer {token}\x01\x01")
}

#[test]
fn nothing_but_api_versions_is_answered_before_the_login() {
    let secured = Secured::start("before-login", &[]);
    for row in table::rows(uuid::Uuid::nil())
        .iter()
        .filter(|row| row.api.name != "ApiVersions")
    {
        let version = *row.versions.end();
        assert_eq!(
            (row.ask)(&mut secured.wire(), version),
            None,
            "{}",
            row.api.name
        );
    }
    let mut wire = secured.wire();
    let versions = wire.ask(0, &ApiVersionsRequest::default()).unwrap();
    assert_eq!(versions.api_keys.len(), APIS.len() - 1);
    assert_eq!(
        begin(&mut wire, "SCRAM-SHA-256", "n,,n=alice,r=x").error_code,
        0
    );
    assert!(!is_served(&mut wire), "half a login is none");

    let mut wire = secured.wire();
    let answer = wire
        .ask(
            1,
            &SaslHandshakeRequest::default().with_mechanism(text("GSSAPI")),
        )
        .unwrap();
    assert_eq!(
        (answer.error_code, answer.mechanisms.len()),
        (ErrorCode::UnsupportedSaslMechanism.code(), 4)
    );
    assert!(!is_served(&mut wire));
}

#[test]
fn wrong_passwords_and_unknown_users_look_alike_and_replays_fail() {
    let mut secured = Secured::start("passwords", &[]);
    let challenged = |user: &str, password: &str| {
        let (mut wire, first) = (secured.wire(), scram::client_first(user, "same"));
        let challenge =
            String::from_utf8(begin(&mut wire, "SCRAM-SHA-512", &first).auth_bytes.into()).unwrap();
        let proof = scram::prove(Hash::Sha512, password, &first, &challenge).unwrap();
        (
            wire,
            proof.message,
            challenge.split_once(',').unwrap().1.to_owned(),
        )
    };
    let wrong = "Invalid username or password";
    let (mut wire, overheard, real_salt) = challenged("alice", PASSWORD);
    assert_eq!(say(&mut wire, &overheard).error_code, 0);
    assert!(is_served(&mut wire));
    for user in ["alice", "nobody"] {
        let mut wire = secured.wire();
        assert_refused(
            begin(&mut wire, "PLAIN", &format!("\0{user}\0guess")),
            wire,
            wrong,
        );
        let (mut wire, proof, salt) = challenged(user, "guess");
        assert_refused(say(&mut wire, &proof), wire, wrong);
        let (mut wire, _, salt_again) = challenged(user, "guess");
        assert_refused(say(&mut wire, &overheard), wire, wrong);
        assert_eq!((salt.len(), salt), (real_salt.len(), salt_again));
    }
    let mut wire = secured.wire();
    assert_refused(
        begin(&mut wire, "PLAIN", &format!("admin\0alice\0{PASSWORD}")),
        wire,
        "two users",
    );
    let (mut wire, proof, _) = challenged("alice", PASSWORD);
    logged_in(&secured.broker, "alice");
    secured.sh("echo another | as admin user set alice");
    assert_refused(say(&mut wire, &proof), wire, wrong);
    let mut wire = secured.wire();
    assert_refused(
        begin(&mut wire, "PLAIN", &format!("\0alice\0{PASSWORD}")),
        wire,
        wrong,
    );

    secured.sh("as admin user delete alice");
    let (.., salt) = challenged("alice", PASSWORD);
    secured.broker.kill_and_restart();
    let again = begin(&mut secured.wire(), "SCRAM-SHA-512", "n,,n=alice,r=x");
    assert!(
        again.auth_bytes.ends_with(salt.as_bytes()),
        "a made-up salt stays, like a real one"
    );
}

#[test]
fn forged_and_foreign_tokens_are_refused() {
    let secured = Secured::start("tokens", &[]);
    let with = |claims| secured.token("first", claims);
    let (good, admin) = (with(json!({})), with(json!({ "sub": "admin" })));
    let parts: Vec<&str> = good.split('.').collect();
    let of = |algorithm: &str| {
        format!(
            "{}.{}",
            BASE64.encode(json!({ "alg": algorithm }).to_string()),
            parts[1]
        )
    };
    for (token, reason) in [
        (with(json!({ "aud": "billing" })), "another audience"),
        (with(json!({ "iss": "other" })), "another issuer"),
        (with(json!({ "exp": 1 })), "expired"),
        (with(json!({ "exp": null })), "no expiry"),
        (with(json!({ "nbf": 1e11 })), "not valid yet"),
        (with(json!({ "sub": "" })), "no user"),
        (format!("{}.", of("none")), "not a signed"),
        (format!("{}.{}", of("none"), parts[2]), "signature"),
        (format!("{}.{}", of("HS256"), parts[2]), "signature"),
        (
            format!("{}.{}", admin.rsplit_once('.').unwrap().0, parts[2]),
            "signature",
        ),
    ] {
        let mut wire = secured.wire();
        assert_refused(
            begin(&mut wire, "OAUTHBEARER", &bearer(&token)),
            wire,
            reason,
        );
    }
    let mut wire = secured.wire();
    assert!(begin(&mut wire, "OAUTHBEARER", &bearer(&good)).session_lifetime_ms > 0);
    assert!(is_served(&mut wire));
    assert_refused(
        begin(&mut wire, "OAUTHBEARER", &bearer(&admin)),
        wire,
        "cannot change its user",
    );
}

#[test]
fn a_new_key_of_the_issuer_is_fetched_and_the_old_one_forgotten() {
    let issuer = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let url = format!(
        "sasl.oauthbearer.jwks.endpoint.url=http://{}/keys",
        issuer.local_addr().unwrap()
    );
    let secured = Secured::start("issuer", &[&url]);
    let keys = secured.dir().join("jwks.json");
    thread::spawn(move || {
        for mut stream in issuer.incoming().take(100).flatten() {
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let _ = write!(
                stream,
                "HTTP/1.0 200 OK\r\n\r\n{}",
                fs::read_to_string(&keys).unwrap_or_default()
            );
        }
    });
    let is_taken = |key| {
        begin(
            &mut secured.wire(),
            "OAUTHBEARER",
            &bearer(&secured.token(key, json!({}))),
        )
        .error_code
            == 0
    };
    poll(TIME_MAX, || is_taken("first").then_some(())).unwrap();
    new_issuer_key(secured.dir(), "second");
    poll(TIME_MAX, || is_taken("second").then_some(())).unwrap();
    assert!(!is_taken("first"));
}

#[test]
fn a_session_ends_unless_its_client_logs_in_again() {
    let secured = Secured::start(
        "sessions",
        &["listener.name.sasl_plaintext.plain.connections.max.reauth.ms=3000"],
    );
    let (mut careful, mut careless) = (
        logged_in(&secured.broker, "alice"),
        logged_in(&secured.broker, "alice"),
    );
    poll(TIME_MAX, || (!is_served(&mut careless)).then_some(())).expect("the session ends");
    assert_eq!(
        begin(&mut careful, "PLAIN", &format!("\0alice\0{PASSWORD}")).session_lifetime_ms,
        3000
    );
    assert!(is_served(&mut careful));
}

#[test]
fn strangers_take_neither_memory_nor_the_places_of_users() {
    let secured = Secured::start("strangers", &["max.connections=50"]);
    let before = secured.broker.resident_bytes_max();
    let mut huge = vec![0; 4 + (100 << 20)];
    huge[..6].copy_from_slice(&[6, 64, 0, 0, 0, 18]);
    let mut wire = secured.wire();
    wire.send(&huge);
    assert_eq!(wire.answer(), None);
    assert!(secured.broker.resident_bytes_max() < before + (30 << 20));

    let http = secured.broker.http_address();
    let _silent: Vec<Wire> = (0..520).map(|_| Wire::connect(http)).collect();
    streamgauge_tests::http::get(http, "/readyz", &[]);

    let mut user = logged_in(&secured.broker, "alice");
    let mut strangers = Vec::new();
    for _ in 0..200 {
        strangers.push(secured.wire());
        strangers
            .last_mut()
            .unwrap()
            .ask(0, &ApiVersionsRequest::default());
    }
    assert!(is_served(&mut user) && is_served(&mut logged_in(&secured.broker, "alice")));
}

#[test]
fn made_up_partitions_get_no_fetch_session() {
    let secured = Secured::start("fetch-sessions", &[]);
    let mut request = table::fetch("orders", uuid::Uuid::nil()).with_session_epoch(0);
    let first = request.topics[0].partitions[0].clone();
    request.topics[0]
        .partitions
        .extend((1..2_000).map(|index| first.clone().with_partition(index)));
    assert_eq!(
        logged_in(&secured.broker, "alice")
            .ask(12, &request)
            .unwrap()
            .session_id,
        0
    );
}

#[test]
fn users_are_served_during_thousands_of_handshakes() {
    let secured = Secured::start("handshakes", &[]);
    let trust = Trust::only(&fs::read_to_string(secured.dir().join("ca.pem")).unwrap()).unwrap();
    let Trust::Only(config) = trust else {
        panic!("an authority was named")
    };
    // The same greeting each time costs the stranger nothing, and the broker a key and a signature.
    let (mut hello, address) = (
        Vec::new(),
        secured.sasl_ssl.replace("localhost", "127.0.0.1"),
    );
    ClientConnection::new(config, "localhost".try_into().unwrap())
        .unwrap()
        .write_tls(&mut hello)
        .unwrap();
    let flooding = thread::spawn(move || {
        let begun = std::time::Instant::now();
        for _ in 0..40 {
            let strangers = [(); 100].map(|()| {
                let mut stream = TcpStream::connect(&address).unwrap();
                stream.write_all(&hello).unwrap();
                stream
            });
            for mut stream in strangers {
                stream
                    .read_exact(&mut [0; 500])
                    .expect("the broker's half of the handshake");
            }
        }
        println!("4,000 handshakes in {:?}", begun.elapsed());
    });
    let ended = poll(TIME_MAX, || {
        secured.sh("echo order | as admin produce orders");
        flooding.is_finished().then_some(())
    });
    ended.and_then(|()| flooding.join().ok()).unwrap();
}

#[test]
fn damaged_messages_do_no_harm() {
    let files = tempfile::tempdir().unwrap();
    shell(
        files.path(),
        "",
        "streamgauge certs --dir .; openssl x509 -in ca.pem -outform der -out der",
    )
    .expect_success("OpenSSL");
    let seeds: [&[u8]; 9] = [
        b"a\0a\0b",
        b"n,a=a=2C,n=a=2C,r=b,x=y",
        b"c=biws,r=bc,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
        b"n,a=a,\x01auth=Bearer a\x01\x01",
        b"eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJhIiwiZXhwIjo5fQ.AAAA",
        br#"PlainLoginModule required a="b\"" c=d;"#,
        br"RULE:^CN=(.*),O=b$/$1\//L,DEFAULT",
        parsers::KEYS.as_bytes(),
        &fs::read(files.path().join("der")).unwrap(),
    ];
    let mut random = Random::new(1);
    for seed in seeds.iter().cycle().take(20_000) {
        let mut bytes = seed.to_vec();
        for _ in 0..=random.below(3) {
            let at = random.below(bytes.len() as u64) as usize;
            match random.below(3) {
                0 => bytes[at] = random.number() as u8,
                1 => bytes.insert(at, seed[random.below(seed.len() as u64) as usize]),
                _ => bytes.truncate(at + 1),
            }
        }
        parsers::read(&bytes);
    }
}
