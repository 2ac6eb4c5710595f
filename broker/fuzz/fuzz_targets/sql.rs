//! Fuzzes SQL job definitions by validating, explaining, exporting and running them.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| streamgauge_fuzz::sql(bytes));
