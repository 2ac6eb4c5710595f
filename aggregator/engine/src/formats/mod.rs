//! Record formats: decodes source records and encodes results.

pub mod decode;
pub mod encode;
pub mod format;
pub mod schema;
pub mod source;
