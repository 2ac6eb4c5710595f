//! A token issuer with a private CA, behind a redirect or a proxy.

use std::fs;

use serde_json::json;
use streamgauge_tests::broker::free_port;
use streamgauge_tests::web_server::{WebServer, response};

use crate::secured::*;

/// The reason why a token that the key `issuer` has signed is refused.
fn refusal(secured: &Secured, key: &std::path::Path) -> Option<String> {
    fs::copy(key, secured.dir().join("issuer.key")).unwrap();
    let token = secured.token("issuer", json!({}));
    let message = format!("n,,\x01auth=Bearer {token}\x01\x01");
    let answer = begin(&mut secured.wire(), "OAUTHBEARER", &message);
    (answer.error_code != 0).then(|| format!("{:?}", answer.error_message))
}

#[test]
fn keys_are_fetched_with_the_trust_store_of_the_login_module_or_through_a_proxy() {
    let files = tempfile::tempdir().unwrap();
    let dir = files.path();
    shell(dir, "", "streamgauge certs --dir . --broker 1").expect_success("certs");
    new_issuer_key(dir, "issuer");
    let key = dir.join("issuer.key");
    let keys = fs::read_to_string(dir.join("jwks.json")).unwrap();
    let published = response("200 OK", &keys);
    let proxy = WebServer::start(move |_| published.clone());
    let issuer = WebServer::start_tls(&dir.join("broker-1.pem"), move |request| {
        match request.line.as_str() {
            "GET /keys" => response("200 OK", &keys),
            _ => response("302 Found\r\nlocation: /keys", ""),
        }
    });
    let setting = "sasl.oauthbearer.jwks.endpoint.url";
    let url = format!("{setting}=https://{}/old", issuer.address);

    let reason = refusal(&Secured::start("issuer-untrusted", &[&url]), &key);
    assert!(reason.unwrap().contains("could not fetch"));

    let jaas = format!(
        "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=OAuthBearerLoginModule \
         required ssl.truststore.type=PEM ssl.truststore.location=\"{}/ca.pem\";",
        dir.display()
    );
    let secured = Secured::start("issuer-trusted", &[&url, &jaas]);
    assert_eq!(refusal(&secured, &key), None);

    let url = format!("{setting}=http://127.0.0.1:{}/keys", free_port());
    let through = format!("streamgauge.jwks.proxy.url=http://{}", proxy.address);
    let secured = Secured::start("issuer-proxied", &[&url, &through]);
    assert_eq!(refusal(&secured, &key), None);
}
