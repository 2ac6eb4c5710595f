//! Values, times and their encodings, which every other folder uses.

pub mod bounds;
pub mod canonical;
pub mod codec;
pub mod decimal;
pub(crate) mod declared;
pub mod diagnostic;
pub mod levels;
pub mod regexp;
pub(crate) mod required;
pub mod timestamp;
pub mod value;
