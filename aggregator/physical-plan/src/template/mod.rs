//! The commonly used subset of Go's `text/template`, for annotations and receiver messages.
//!
//! The caller supplies the data and receives the output. Text from alerts keeps its [`Origin`]
//! through all functions, so that the caller can escape it.

mod functions;
mod numbers;
mod parse;
mod run;
mod value;

pub use functions::IN_URL;
pub use parse::{Library, Template};
pub use value::{Origin, Value};
