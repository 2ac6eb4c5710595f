//! The table of scalar functions, with a file for each section of the reference page.

mod array;
mod bits;
mod bucket;
mod encoding;
mod general;
mod histogram;
mod ip;
mod json;
mod map;
mod number;
mod regexp;
mod text;
mod time;
mod url;

use super::Function;
pub(super) use array::{ARRAY, EMPTY_ARRAY, SLICE, SUBSCRIPT};
pub use bits::{binary_digits_in_flink, number_in_flink};
pub use bucket::{AT_TIME_ZONE, WITH_TIME_ZONE};
pub(crate) use encoding::HASH;
pub(crate) use general::NULLIF;
pub use general::{GREATEST, LEAST};
pub(in crate::expression) use ip::{Subnets, address as read_address, read_subnet};
pub(super) use json::JSON_LIST;
pub use number::MOD;
pub(super) use regexp::{NOT_SIMILAR_TO, SIMILAR_TO};
pub use text::LENGTH;
pub(crate) use time::TO_TIMESTAMP;
pub(super) use time::{ADD_INTERVAL, CAST_TO_DATE, CAST_TO_TIMESTAMP, CEIL_TO, FLOOR_TO, TO_DATE};

pub(super) static SECTIONS: [(&str, &[Function]); 14] = [
    ("general", general::FUNCTIONS),
    ("numeric", number::FUNCTIONS),
    ("bits", bits::FUNCTIONS),
    ("string", text::FUNCTIONS),
    ("regexp", regexp::FUNCTIONS),
    ("url", url::FUNCTIONS),
    ("ip", ip::FUNCTIONS),
    ("encoding", encoding::FUNCTIONS),
    ("time", time::FUNCTIONS),
    ("time", bucket::FUNCTIONS),
    ("json", json::FUNCTIONS),
    ("array", array::FUNCTIONS),
    ("map", map::FUNCTIONS),
    ("histogram", histogram::FUNCTIONS),
];

/// The imports that all sections of the table share.
mod prelude {
    pub(super) use crate::expression::function::arguments::{
        Arguments, Fallible, Outcome, integer, string,
    };
    pub(super) use crate::expression::function::definition::Parameter::*;
    pub(super) use crate::expression::function::{Body, Constant, Flink, Function, Returns};

    pub(super) use streamgauge_common::value::Value;
}
