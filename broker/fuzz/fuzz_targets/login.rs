//! Fuzzes the parsers of SASL messages, tokens, certificates and security settings.

#![no_main]

#[path = "../../../tests/security/parsers.rs"]
mod parsers;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::read(bytes));
