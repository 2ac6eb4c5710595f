//! Tests of `streamgauge_formats` that need the crates above it.

mod decode_format;
mod decode_lines;
mod decode_same_values;
mod encode;
