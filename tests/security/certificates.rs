//! Key stores that other tools have written, renewal, and certificates that must not be enough.

use std::fs;

use streamgauge_tests::broker::{Broker, Peer, free_port};
use streamgauge_tests::fetch::java;
use streamgauge_tests::process::poll;

use crate::secured::*;

#[test]
fn only_known_names_from_the_right_authority_get_in() {
    let secured = Secured::start("authorities", &[]);
    secured.sh(
        "streamgauge certs --dir other --client admin; cp other/client-admin.pem client-forged.pem
                streamgauge certs --dir . --client no-rule --client old --days 0
                streamgauge certs --dir . --client no-rule",
    );
    // A request for ApiVersions, and the length of as much as comes of the answer's beginning.
    let answered = |options: &str| {
        secured.sh(&format!(
            r"printf '\0\0\0\12\0\22\0\0\0\0\0\1\0\0' >request
              head -c 4 <(timeout 60 openssl s_client -quiet -connect $BOOTSTRAP {options} <request 2>/dev/null) | wc -c
              "
        )) == "4\n"
    };
    assert!(answered("-cert client-alice.pem") && answered("-tls1_2 -cert client-alice.pem"));
    for options in ["", "-cert client-forged.pem", "-cert client-no-rule.pem"] {
        assert!(!answered(options), "{options}");
    }
    poll(TIME_MAX, || {
        (!answered("-cert client-old.pem")).then_some(())
    })
    .expect("it expires");
}

#[test]
fn commands_connect_with_librdkafkas_names_for_certificates() {
    let secured = Secured::start("librdkafka-names", &[]);
    let topics = secured.sh("openssl x509 -in client-admin.pem -out admin.crt
         openssl pkey -in client-admin.pem -out admin.key
         printf '%s\\n' security.protocol=ssl ssl.ca.location=ca.pem \\
           ssl.certificate.location=admin.crt ssl.key.location=admin.key >kcat.conf
         streamgauge topic list -b $BOOTSTRAP --command-config kcat.conf 2>&1");
    assert!(
        topics.contains("orders") && !topics.contains("warning"),
        "{topics}"
    );
}

#[test]
fn a_new_certificate_is_used_without_a_restart_and_a_broken_one_is_not() {
    let secured = Secured::start("renewal", &[]);
    let shown = || {
        secured.sh(&format!(
            "openssl s_client -connect {} </dev/null | openssl x509",
            secured.sasl_ssl
        ))
    };
    let first = shown();
    secured.sh("echo broken >broker-1.pem");
    let noticed = poll(TIME_MAX, || {
        assert_eq!(shown(), first);
        secured
            .broker
            .log_tail()
            .contains("the old ones stay")
            .then_some(())
    });
    assert!(noticed.is_some());
    let second =
        secured.sh("streamgauge certs --dir . --broker 1 >&2; openssl x509 -in broker-1.pem");
    poll(TIME_MAX, || (shown() == second).then_some(())).expect("the new certificate");
}

#[test]
fn stores_of_keytool_and_openssl_are_read_and_their_passwords_shown_nowhere() {
    if java().is_none() {
        return;
    }
    let prepare = format!(
        "echo {PASSWORD} >password
         openssl req -x509 -newkey rsa:2048 -passout file:password -keyout rsa.key -out rsa.pem \
           -CA ca.pem -CAkey ca.key -subj /CN=rsa -addext basicConstraints=CA:FALSE \
           -addext subjectAltName=DNS:localhost,IP:127.0.0.1
         cat rsa.key rsa.pem >encrypted.pem
         openssl pkcs12 -export -in encrypted.pem -passin pass:{PASSWORD} -passout file:password -out a.p12
         keytool -importkeystore -srckeystore a.p12 -srcstorepass {PASSWORD} -destkeystore keys.jks -storepass {PASSWORD}
         keytool -importcert -noprompt -file ca.pem -keystore trusted.jks -storepass {PASSWORD}"
    );
    let settings = [
        "streamgauge.log.filter=trace",
        "streamgauge.audit.enable=true",
        "ssl.keystore.location={dir}/keys.jks",
        "ssl.keystore.password_file={dir}/password",
        "ssl.truststore.location={dir}/trusted.jks",
        &format!("ssl.truststore.password={PASSWORD}"),
        "listener.name.sasl_ssl.ssl.keystore.location={dir}/encrypted.pem",
        "listener.name.sasl_ssl.ssl.key.password_file={dir}/password",
    ];
    let secured = Secured::start_after("stores", &prepare, &settings);
    secured.sh(&format!(
        "openssl s_client -CAfile ca.pem -verify_return_error -connect {} </dev/null",
        secured.sasl_ssl
    ));
    secured.sh("as admin acl add alice all --cluster");
    let request = crate::table::describe_configs(4, "1").with_include_synonyms(true);
    let configs = format!(
        "{:?}",
        logged_in(&secured.broker, "alice")
            .ask(4, &request)
            .unwrap()
    );
    assert!(configs.contains("ssl.truststore.password") && !configs.contains(PASSWORD));
    let broker = secured.broker.scratch_dir().display();
    assert_eq!(
        secured.sh(&format!(
            "grep -rl {PASSWORD} {broker} || find {broker}/data -perm /077"
        )),
        ""
    );
}

#[test]
fn a_client_or_another_broker_cannot_pass_for_a_broker() {
    let files = tempfile::tempdir().unwrap();
    let dir = files.path();
    shell(dir, "", "streamgauge certs --dir . --broker 1 --broker 2 --broker 3 --client alice; mv broker-2.pem real.pem").expect_success("certs");
    let voters = format!(
        "controller.quorum.voters=1@127.0.0.1:{},2@127.0.0.1:{}",
        free_port(),
        free_port()
    );
    let certs = format!("streamgauge.peer.certs.dir={}", dir.display());
    let start = |id| {
        Broker::start_peer(
            Peer::Streamgauge,
            &format!("peer-{id}"),
            &[&voters, &certs, &format!("node.id={id}")],
        )
    };
    let first = start(1);
    let refused = "the certificate is not that of broker 2";
    for (file, said) in [
        ("client-alice.pem", refused),
        ("broker-3.pem", refused),
        ("real.pem", "connected to"),
    ] {
        assert!(!first.log_tail().contains("connected to"));
        fs::copy(dir.join(file), dir.join("broker-2.pem")).unwrap();
        let second = start(2);
        poll(TIME_MAX, || second.log_tail().contains(said).then_some(())).expect(file);
    }
}

#[test]
fn the_error_about_an_unsupported_key_or_certificate_names_the_remedy() {
    let files = tempfile::tempdir().unwrap();
    let prepare = "streamgauge certs --dir . --broker 1
        openssl req -new -newkey rsa:2048 -nodes -keyout old.key -subj /CN=old -out old.csr
        openssl x509 -req -in old.csr -CA ca.pem -CAkey ca.key | cat old.key - >v1.pem
        openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-521 -subj /CN=a \
          -keyout - -out - >p521.pem
        openssl x509 -in broker-1.pem >certificate
        openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -in broker-1.pem -passout pass:secret |
          cat - certificate >pbes1.pem
        openssl ec -aes128 -in broker-1.pem -passout pass:secret | cat - certificate >pkcs1.pem
        openssl x509 -in v1.pem -noout -text";
    let described = shell(files.path(), "", prepare).expect_success("preparing files");
    for (file, remedy) in [
        ("v1.pem", "-extfile"),
        ("p521.pem", "openssl genpkey"),
        ("pbes1.pem", "openssl pkcs8 -topk8 -v2"),
        ("pkcs1.pem", "openssl pkcs8 -topk8 -v2"),
    ] {
        // From 3.2 on, OpenSSL writes version 3 in any case.
        if file == "v1.pem" && !described.contains("Version: 1") {
            continue;
        }
        let serve = format!(
            "streamgauge serve --data-dir data --listen SSL://127.0.0.1:{} \
             --set http.listeners=127.0.0.1:0 \
             --set ssl.keystore.location={file} --set ssl.key.password=secret",
            free_port()
        );
        let said = shell(files.path(), "", &serve).stderr;
        assert!(said.contains(remedy), "{file}: {said}");
    }
}
