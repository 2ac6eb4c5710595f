//! The part of Go's `text/template` that notification templates commonly use, over Alertmanager's
//! data. What comes from alerts stays apart from the template's own text, and is escaped.

mod functions;
mod parse;
mod run;
#[cfg(test)]
mod tests;
mod value;

pub use parse::{Library, Template};
pub use run::{Markup, render};
pub use value::Data;
