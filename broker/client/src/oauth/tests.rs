use std::time::Duration;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use hyper::StatusCode;
use serde_json::json;

use super::endpoint::{Failure, Token};
use super::*;
use crate::ClientSecurity;

const SECRET: &str = "s3/cr t";

fn endpoint() -> Endpoint {
    let get = |name: &str| (name == URL).then(|| "https://u:p@idp.example/t?key=k".to_owned());
    let options = [("clientId", "id"), ("clientSecret", SECRET)];
    let options = options.map(|(name, value)| (name.to_owned(), Secret::new(value)));
    Endpoint::from_settings(&get, &options.into()).unwrap()
}

#[test]
fn a_token_is_renewed_early_and_outlasts_failed_renewals() {
    let (mut cache, start) = (Cache::default(), Instant::now());
    let at = |seconds| start + Duration::from_secs(seconds);
    let token = Token {
        value: Secret::new("first"),
        lifetime: Duration::from_secs(100),
    };
    assert!(cache.is_due(start));
    cache.store(Ok(token), start, at(1));
    assert!(!cache.is_due(at(74)) && cache.is_due(at(75)));
    cache.renew_soon(at(10));
    assert!(!cache.is_due(at(11)) && cache.is_due(at(13)));
    cache.store(Err(Failure::default()), at(75), at(76));
    assert!(!cache.is_due(at(77)) && cache.is_due(at(79)));
    assert_eq!(cache.token(at(99)).unwrap().expose(), "first");
    assert!(cache.token(at(100)).is_err());
}

#[test]
fn a_token_lasts_as_long_as_the_response_and_its_claims_allow() {
    let jwt = |exp: i64| {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(json!({ "exp": exp }).to_string());
        format!("e30.{claims}.")
    };
    for (token, expires_in, seconds) in [
        (jwt(1_060), json!(3600), 60),
        (jwt(9_000), json!("90"), 90),
        (jwt(10), json!(90), 90),
        ("opaque".to_owned(), json!(null), 300),
        ("opaque".to_owned(), json!(1e18), 86_400),
    ] {
        let body = json!({ "access_token": token, "expires_in": expires_in }).to_string();
        let token = endpoint().read(StatusCode::OK, body.as_bytes(), 1_000_000);
        assert_eq!(token.unwrap().lifetime.as_secs(), seconds, "{body}");
    }
}

#[test]
fn errors_of_the_endpoint_have_a_remedy_and_no_secret() {
    let basic = BASE64_STANDARD.encode(format!("id:{SECRET}"));
    let echo = format!("{SECRET}\ns3%2Fcr+t {basic}");
    let refusal = json!({ "error": "invalid_client", "error_description": echo }).to_string();
    for (status, body, expected, is_retriable) in [
        (
            401,
            &*refusal,
            "401 Unauthorized without a token (invalid_client: [hidden] [hidden] [hidden]); check \
             the client's id, secret and scope",
            false,
        ),
        (503, SECRET, "503 Service Unavailable without a token", true),
        (
            200,
            r#"{"access_token":"a\u0001b"}"#,
            "200 OK without a token; check sasl.oauthbearer.token.endpoint.url",
            false,
        ),
    ] {
        let (endpoint, status) = (endpoint(), StatusCode::from_u16(status).unwrap());
        let error = endpoint.error(endpoint.read(status, body.as_bytes(), 0).unwrap_err());
        let expected = format!("the token endpoint https://idp.example: answered {expected}");
        assert_eq!(
            (error.to_string(), error.is_retriable()),
            (expected, is_retriable)
        );
    }
}

#[test]
fn wrong_settings_are_named() {
    let valid = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
                 sasl.oauthbearer.token.endpoint.url=https://idp.example/token\n\
                 sasl.oauthbearer.client.id=a\nsasl.oauthbearer.client.secret=b\n";
    ClientSecurity::from_properties(valid).unwrap();
    assert!(ClientSecurity::ignored_properties(valid).is_empty());
    for (line, expected) in [
        ("sasl.oauthbearer.token.endpoint.url=idp", "must be https"),
        ("sasl.oauthbearer.client.secret=", "clientSecret"),
        ("sasl.oauthbearer.extensions=cluster", "name=value"),
        ("sasl.oauthbearer.extensions=auth=x", "only letters"),
        ("sasl.oauthbearer.extensions=a=\\u0001", "printable"),
        ("sasl.login.callback.handler.class=aws.Iam", "file:PATH"),
    ] {
        let error = ClientSecurity::from_properties(&format!("{valid}{line}")).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}
