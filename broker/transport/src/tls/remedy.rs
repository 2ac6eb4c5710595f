//! Adds hints to rustls errors about unsupported certificates and keys.

use std::fmt::Display;
use std::io;

const NEW_KEY: &str = "only RSA keys of 2,048 to 4,096 bits, P-256, P-384 and Ed25519 are \
    supported; issue a certificate for a new key: \
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256";

pub const CONVERT_KEY: &str = "convert it: openssl pkcs8 -topk8 -v2 aes-256-cbc -in OLD -out NEW";

/// Pairs of an error substring and its hint. Errors are matched by text, since rustls has no
/// variants for those of its certificate parser.
const REMEDIES: [(&str, &str); 8] = [
    (
        "InvalidContentType",
        "the other side does not speak TLS on this port",
    ),
    (
        "UnsupportedCertVersion",
        "the certificate is of X.509 version 1; issue it again with an extension: \
         openssl x509 -req … -extfile <(echo subjectAltName=DNS:HOST)",
    ),
    (
        "not valid for",
        "the host must be in the certificate's subjectAltName, since the common name does not \
         count; issue it again: openssl x509 -req … -extfile <(echo subjectAltName=DNS:HOST)",
    ),
    (
        "CaUsedAsEndEntity",
        "a self-signed certificate must itself be in the trust store or ca_file, and have the \
         host in its subjectAltName",
    ),
    (
        "UnknownIssuer",
        "add the certificate of its CA to the trust store or ca_file",
    ),
    ("failed to parse private key", NEW_KEY),
    ("UnsupportedSignatureAlgorithm", NEW_KEY),
    (
        "HandshakeFailure",
        "the two sides share no TLS version, cipher suite or key type; P-521 keys are not \
         supported, so replace such a key with one on P-256",
    ),
];

/// The text of the error, followed by a hint if one matches.
pub fn explained(error: &impl Display) -> String {
    let text = error.to_string();
    match REMEDIES.iter().find(|(sign, _)| text.contains(sign)) {
        Some((_, remedy)) => format!("{text}; {remedy}"),
        None => text,
    }
}

/// Like [`explained`], for a failed handshake. Preserves the error's kind.
pub fn of_handshake(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::InvalidData => io::Error::new(error.kind(), explained(&error)),
        _ => error,
    }
}
