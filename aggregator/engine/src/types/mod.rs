//! Values, times, expression trees and their encodings, which every other folder uses.

pub mod blindness;
pub mod bounds;
pub mod canonical;
pub mod codec;
pub(crate) mod column;
pub(crate) mod compilation;
pub mod decimal;
pub(crate) mod declared;
pub mod diagnostic;
pub(crate) mod expr;
pub(crate) mod fault;
pub mod levels;
pub mod message;
pub mod regexp;
pub mod share;
pub(crate) mod sorting;
pub mod timestamp;
pub mod value;
