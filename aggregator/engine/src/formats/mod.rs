//! Record formats: decodes source records and encodes results.

pub mod decode;
pub mod encode;
pub mod format;
pub(crate) mod regex_format;
pub mod schema;
pub mod source;
