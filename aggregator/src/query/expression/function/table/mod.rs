//! The table of scalar functions, with a file for each section of the reference page.

mod array;
mod bits;
mod encoding;
mod general;
mod ip;
mod json;
mod map;
mod number;
mod regexp;
mod text;
mod time;
mod url;

use super::Function;

pub(super) use array::{ARRAY, SUBSCRIPT};
pub(crate) use encoding::HASH;
pub(crate) use general::{GREATEST, LEAST, NULLIF};
pub(super) use ip::read_subnet;
pub(super) use json::JSON_LIST;
pub(crate) use number::MOD;
pub(super) use regexp::{NOT_SIMILAR_TO, SIMILAR_TO};
pub(crate) use text::CONCAT;
pub(crate) use time::TO_TIMESTAMP;
pub(super) use time::{ADD_INTERVAL, CAST_TO_DATE, CAST_TO_TIMESTAMP, CEIL_TO, FLOOR_TO, TO_DATE};

pub(super) static SECTIONS: [(&str, &[Function]); 12] = [
    ("general", general::FUNCTIONS),
    ("numeric", number::FUNCTIONS),
    ("bits", bits::FUNCTIONS),
    ("string", text::FUNCTIONS),
    ("regexp", regexp::FUNCTIONS),
    ("url", url::FUNCTIONS),
    ("ip", ip::FUNCTIONS),
    ("encoding", encoding::FUNCTIONS),
    ("time", time::FUNCTIONS),
    ("json", json::FUNCTIONS),
    ("array", array::FUNCTIONS),
    ("map", map::FUNCTIONS),
];

/// The imports that all sections of the table share.
mod prelude {
    pub(super) use super::super::arguments::{Arguments, Fallible, Outcome, integer, string};
    pub(super) use super::super::definition::Parameter::*;
    pub(super) use super::super::{Body, Constant, Flink, Function, Returns};
    pub(super) use crate::types::value::Value;
}
