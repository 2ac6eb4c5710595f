//! Record formats: decodes source records and encodes results.

// These import each other.
pub mod decode;
pub mod encode;

pub mod regex_format;
pub mod source;

pub mod format;
pub mod schema;

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
