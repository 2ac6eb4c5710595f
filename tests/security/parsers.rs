//! Gives the same bytes to all parsers of `security`. None may panic, and none may let anybody in.
//! This is also the body of the fuzz target in `broker/fuzz`.

use streamgauge_security::sasl::{Bearer, Plain};
use streamgauge_security::scram::{ClientFirst, Credential, Hash};
use streamgauge_security::subject::{MappingRules, subject_of};
use streamgauge_security::token::{Expected, KeySet};
use streamgauge_security::{Principal, jaas};

/// The public key of RFC 8037.
pub const KEYS: &str =
    r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

pub fn read(bytes: &[u8]) {
    let text = &*String::from_utf8_lossy(bytes);
    drop((
        subject_of(bytes),
        KeySet::parse(bytes),
        jaas::options(text),
        Principal::parse(text),
    ));
    drop((Plain::parse(text), Bearer::parse(text)));
    drop(MappingRules::parse(text).map(|rules| rules.user_of("CN=a,O=b")));
    for first in [text, "n,,n=a,r=b"]
        .into_iter()
        .filter_map(ClientFirst::parse)
    {
        let (_, server) =
            first.challenge(Hash::Sha256, Credential::decoy(Hash::Sha256, b"", ""), "c");
        assert_eq!(server.verify(text), None);
    }
    let expected = Expected {
        issuer: None,
        audiences: Vec::new(),
        subject_claim: "sub".to_owned(),
        clock_skew_ms: 0,
    };
    let keys = KeySet::parse(KEYS.as_bytes()).expect("a valid key");
    assert!(keys.verify(text, &expected, 0).is_err());
}
