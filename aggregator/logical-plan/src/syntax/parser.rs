//! The state of the parser.

use streamgauge_common::compilation::Compilation;

use crate::declaration::StateFormat;

/// The state of the recursive descent parser. Its methods are in the file for each construct.
pub struct Parser {
    pub regex_budget: Compilation,
    pub state_format: StateFormat,
    pub zone: Option<String>,
    /// The current nesting depths of queries and of operands.
    pub queries: usize,
    pub operands: usize,
    /// The greatest height of an expression in the current subquery.
    pub height: usize,
}

impl Parser {
    pub fn new(state_format: StateFormat, zone: Option<String>) -> Parser {
        Parser {
            regex_budget: Compilation::begin(),
            state_format,
            zone,
            queries: 0,
            operands: 0,
            height: 0,
        }
    }
}
