//! Fuzzes the decoders of all record formats, and the parsers of Avro and Protobuf schemas.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| streamgauge_fuzz::records(bytes));
