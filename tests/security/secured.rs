//! A broker with a listener of each protocol, an issuer of tokens, and ways to log in by hand.

use std::fs;
use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};
use streamgauge_protocol::messages::{
    MetadataRequest, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use streamgauge_tests::broker::{Broker, Peer, free_port, program, streamgauge};
use streamgauge_tests::process::{Finished, run};
pub use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;
use tempfile::TempDir;

pub const TIME_MAX: Duration = Duration::from_secs(180);
/// The password of all users.
pub const PASSWORD: &str = "open-sesame";

/// The broker's own address is that of SASL_PLAINTEXT. `admin` is a super user, and `alice` has no
/// rights at first. Both have a certificate; alice also has a password and a token.
pub struct Secured {
    pub broker: Broker,
    pub ssl: String,
    pub sasl_ssl: String,
    files: TempDir,
}

impl Secured {
    pub fn start(name: &str, more: &[&str]) -> Self {
        Self::start_after(name, "true", more)
    }

    /// Runs the shell commands `prepare` among the files first. `{dir}` in settings is their
    /// directory.
    pub fn start_after(name: &str, prepare: &str, more: &[&str]) -> Self {
        let files = tempfile::tempdir().unwrap();
        let dir = files.path();
        let certs = "streamgauge certs --dir . --broker 1 --client admin --client alice";
        shell(dir, "", &format!("{certs}; {prepare}")).expect_success("preparing files");
        new_issuer_key(dir, "first");
        let (ssl, sasl_ssl) = (
            format!("localhost:{}", free_port()),
            format!("localhost:{}", free_port()),
        );
        let listeners = format!(
            "listeners=SASL_PLAINTEXT://localhost:{{port}},SSL://{ssl},SASL_SSL://{sasl_ssl}"
        );
        let settings = [
            &listeners.replace("localhost", "127.0.0.1"),
            "ssl.keystore.location={dir}/broker-1.pem",
            "ssl.truststore.location={dir}/ca.pem",
            "ssl.client.auth=required",
            "ssl.principal.mapping.rules=RULE:^CN=([a-z]+)$/$1/",
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
            "sasl.oauthbearer.jwks.endpoint.url=file://{dir}/jwks.json",
            "sasl.oauthbearer.expected.issuer=issuer",
            "sasl.oauthbearer.expected.audience=kafka",
            "authorizer.class.name=StandardAuthorizer",
            "super.users=User:admin",
            "num.partitions=1",
        ];
        let settings = settings
            .iter()
            .chain(more)
            .map(|setting| setting.replace("{dir}", dir.to_str().unwrap()));
        let settings: Vec<String> = settings.collect();
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        let broker = Broker::start_peer(Peer::Streamgauge, name, &settings);
        let secured = Self {
            broker,
            ssl,
            sasl_ssl,
            files,
        };
        secured.sh(&format!(
            "echo {PASSWORD} | as admin user set alice; as admin topic create orders"
        ));
        fs::write(
            secured.dir().join("token"),
            secured.token("first", json!({})),
        )
        .unwrap();
        secured
    }

    pub fn dir(&self) -> &Path {
        self.files.path()
    }

    /// Runs shell commands among the files. `as NAME …` runs `streamgauge …` with that certificate.
    pub fn try_sh(&self, commands: &str) -> Finished {
        shell(self.dir(), &self.ssl, commands)
    }

    pub fn sh(&self, commands: &str) -> String {
        self.try_sh(commands).expect_success(commands)
    }

    /// A token for alice with some claims changed, which OpenSSL signs.
    pub fn token(&self, key: &str, changed: Value) -> String {
        let now = jiff::Timestamp::now().as_second();
        let mut claims = json!({ "sub": "alice", "iss": "issuer", "aud": ["kafka"], "iat": now, "exp": now + 3600 });
        claims
            .as_object_mut()
            .unwrap()
            .extend(changed.as_object().unwrap().clone());
        let signed = [json!({ "alg": "RS256", "kid": key }), claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        self.sh(&format!(
            "printf %s {signed} | openssl dgst -sha256 -sign {key}.key -out signature"
        ));
        format!(
            "{signed}.{}",
            BASE64.encode(fs::read(self.dir().join("signature")).unwrap())
        )
    }

    pub fn wire(&self) -> Wire {
        Wire::connect_for(self.broker.address(), TIME_MAX)
    }
}

pub fn shell(dir: &Path, bootstrap: &str, commands: &str) -> Finished {
    let functions = r#"
        streamgauge() { "$PROGRAM" "$@"; }
        as() {
          printf '%s\n' security.protocol=SSL ssl.truststore.location=ca.pem \
            ssl.keystore.location=client-$1.pem >$1.properties
          streamgauge "${@:2}" -b $BOOTSTRAP --command-config $1.properties
        }"#;
    let mut command = program(Path::new("bash"));
    command
        .env("PROGRAM", streamgauge().get_program())
        .env("BOOTSTRAP", bootstrap);
    command
        .current_dir(dir)
        .arg("-ec")
        .arg(format!("{functions}\n{commands}"));
    run(command, TIME_MAX)
}

/// Makes a key, and publishes it in `jwks.json` in place of the one before.
pub fn new_issuer_key(dir: &Path, key: &str) {
    let commands =
        format!("openssl genrsa -out {key}.key 2048; openssl rsa -in {key}.key -modulus -noout");
    let said = shell(dir, "", &commands).expect_success("OpenSSL");
    let digits = said.trim().trim_start_matches("Modulus=");
    let modulus = (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap());
    let modulus = BASE64.encode(modulus.collect::<Vec<u8>>());
    let keys = json!({ "keys": [{ "kty": "RSA", "kid": key, "n": modulus, "e": "AQAB" }] });
    fs::write(dir.join("jwks.json"), keys.to_string()).unwrap();
}

pub fn say(wire: &mut Wire, message: &str) -> SaslAuthenticateResponse {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.to_owned().into());
    wire.ask(2, &request).expect("an answer")
}

/// Sends the handshake and the first message.
pub fn begin(wire: &mut Wire, mechanism: &str, message: &str) -> SaslAuthenticateResponse {
    let answer = wire.ask(
        1,
        &SaslHandshakeRequest::default().with_mechanism(text(mechanism)),
    );
    assert_eq!(answer.expect("an answer").error_code, 0);
    say(wire, message)
}

pub fn logged_in(broker: &Broker, user: &str) -> Wire {
    let mut wire = Wire::connect_for(broker.address(), TIME_MAX);
    assert_eq!(
        begin(&mut wire, "PLAIN", &format!("\0{user}\0{PASSWORD}")).error_code,
        0,
        "{user}"
    );
    wire
}

pub fn is_served(wire: &mut Wire) -> bool {
    wire.ask(9, &MetadataRequest::default()).is_some()
}
