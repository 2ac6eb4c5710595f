#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    // Decoding may fail, but it must not panic or hang.
    let _ = bodies::request::decode_frame(bytes);
});
