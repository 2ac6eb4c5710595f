//! Jobs in YAML: validated, explained, exported and run.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| streamgauge_fuzz::declaration(bytes));
