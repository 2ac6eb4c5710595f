//! Logins at Apache Kafka with tokens from an endpoint. Its listener requires two SASL extensions,
//! as Confluent Cloud does; see `Extensions.java`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use serde_json::json;
use streamgauge_tests::broker::empty_directory;
use streamgauge_tests::web_server::{Request, WebServer, response};

use crate::driver::numbered;
use crate::kafka::Kafka;
use crate::local::{Local, command, links_file, replace_file};
use crate::wait::{now_ms, until};

const SECRET: &str = "egret-0815-basalt";
const JAAS: &str = "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.\
                    OAuthBearerLoginModule required";
const EXTENSIONS: &str = "extension_logicalCluster='lkc-1' extension_identityPoolId='pool-2'";

pub fn commands_take_the_settings_of_java_and_librdkafka(kafka: &Kafka) {
    let pem = kafka.ca_file().with_file_name("broker-1.pem");
    let endpoint = WebServer::start_tls(&pem, |request| issue(request, 3_600));
    let file = empty_directory("e2e", "links-oauth-commands").join("client.properties");
    let list = |lines: &str| {
        let url = format!("https://{}/token", endpoint.address);
        replace_file(&file, &properties(&url, lines));
        let arguments = format!("group list --command-config {}", file.display());
        command(&kafka.brokers[0].oauth, &arguments, "")
    };
    let ca = kafka.ca_file().display().to_string();
    let java = format!(
        "sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.secured.\
         OAuthBearerLoginCallbackHandler\n{JAAS} clientId='link' clientSecret='{SECRET}' \
         scope='read write' ssl.truststore.location='{ca}' {EXTENSIONS};"
    );
    let newer_java = format!(
        "sasl.oauthbearer.client.credentials.client.id=link\nsasl.oauthbearer.scope=read write\n\
         sasl.oauthbearer.client.credentials.client.secret={SECRET}\n\
         {JAAS} ssl.truststore.location='{ca}' {EXTENSIONS};"
    );
    let librdkafka = format!(
        "sasl.oauthbearer.method=oidc\nsasl.oauthbearer.client.id=link\nhttps.ca.location={ca}\n\
         sasl.oauthbearer.client.secret={SECRET}\nsasl.oauthbearer.scope=read write\n\
         sasl.oauthbearer.extensions=logicalCluster=lkc-1,identityPoolId=pool-2"
    );
    for lines in [&java, &newer_java, &librdkafka] {
        let finished = list(lines);
        assert_eq!(finished.stderr, "", "{lines}");
        finished.expect_success(lines);
        // The command's connections share one token.
        let requests = endpoint.received();
        assert_eq!(requests.len(), 1, "{requests:?}");
        let body = String::from_utf8_lossy(&requests[0].body);
        assert_eq!(body, "grant_type=client_credentials&scope=read+write");
    }
    for (wrong, expected) in [
        (java.replace("lkc-1", "lkc-9"), "logicalCluster"),
        (
            java.replace(SECRET, &format!("not-{SECRET}")),
            "invalid_client",
        ),
    ] {
        let error = list(&wrong).stderr;
        assert!(
            error.contains(expected) && !error.contains(SECRET),
            "{error}"
        );
    }
}

pub fn a_link_outlasts_its_tokens_and_an_outage_of_the_endpoint(kafka: &Kafka) {
    let is_down = Arc::new(AtomicBool::new(false));
    let endpoint = WebServer::start({
        let is_down = Arc::clone(&is_down);
        move |request| match is_down.load(Ordering::SeqCst) {
            true => response("503 Service Unavailable", ""),
            false => issue(request, 8),
        }
    });
    let (source, topic) = (&kafka.source, "oauth-in");
    source.create_topic(topic, &[&[1], &[2]], json!({}));
    let fields = "command.config: main.properties, mirror: [oauth-in]";
    let links = links_file(&kafka.brokers[0].oauth, fields);
    let lines = format!("{JAAS} clientId='link' clientSecret='{SECRET}' {EXTENSIONS};");
    let properties = properties(&format!("http://{}/token", endpoint.address), &lines);
    let files = [("links.yaml", &*links), ("main.properties", &properties)];
    let local = Local::start("oauth", &files, &["streamgauge.log.filter=debug"]);
    let here = kafka.driver.client(&local.broker.bootstrap());
    // By the third token, Kafka has ended the sessions of the first.
    for round in 0..3 {
        endpoint.next();
        source.write(topic, &numbered(round % 2, 0..1));
        kafka.await_copy(&here, topic, round + 1);
    }
    is_down.store(true, Ordering::SeqCst);
    let describe = || local.run("link describe main", "");
    until(describe, |text| text.contains("answered 503"));
    is_down.store(false, Ordering::SeqCst);
    source.write(topic, &numbered(0, 1..2));
    kafka.await_copy(&here, topic, 4);
    let log = std::fs::read_to_string(local.broker.scratch_dir().join("broker.log")).unwrap();
    assert!(!log.contains(SECRET) && !log.contains(&encoded(r#"{"alg":"none"}"#)));
}

fn properties(url: &str, lines: &str) -> String {
    format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.oauthbearer.token.endpoint.url={url}\n{lines}\n"
    )
}

/// An unsigned token for Kafka's super user, or a refusal that echoes the credentials.
fn issue(request: &Request, seconds: i64) -> String {
    let basic = request.headers["authorization"].trim_start_matches("Basic ");
    let credentials = String::from_utf8(BASE64_STANDARD.decode(basic).unwrap()).unwrap();
    if credentials != format!("link:{SECRET}") {
        let error = json!({ "error": "invalid_client", "error_description": credentials });
        return response("401 Unauthorized", &error.to_string());
    }
    let now = now_ms() / 1_000;
    let claims = json!({ "sub": "ANONYMOUS", "iat": now, "exp": now + seconds });
    let [header, claims] = [r#"{"alg":"none"}"#, &claims.to_string()].map(encoded);
    let body = json!({ "access_token": format!("{header}.{claims}."), "expires_in": seconds });
    response("200 OK", &body.to_string())
}

fn encoded(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(text)
}
