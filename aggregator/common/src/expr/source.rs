//! Size limits on the text of an expression, its reserved words, and its compile error.

/// The maximum total size of an expression's tokens, not counting its lists of literals.
pub const EXPRESSION_BYTES_MAX: usize = 4096;
/// The most tokens in an expression. This bounds the parser's tree, which is walked recursively.
pub const EXPRESSION_TOKENS_MAX: usize = 400;
/// The deepest nesting of an expression; a chain of ANDs or ORs counts as one level.
pub const EXPRESSION_DEPTH_MAX: usize = 50;

/// SQL's names of the current time.
pub const CLOCKS: [&str; 5] = [
    "CURRENT_TIMESTAMP",
    "CURRENT_DATE",
    "CURRENT_TIME",
    "LOCALTIME",
    "LOCALTIMESTAMP",
];

/// The name prefix of the placeholder call for a subquery; a number follows it. A query cannot
/// write this name without quotes.
pub const SUBQUERY_CALL: &str = "$select";

/// Why an expression cannot be compiled, and the position in its text, counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct CompileError {
    pub reason: String,
    pub line: usize,
    pub column: usize,
    pub suggestion: Option<String>,
}

impl CompileError {
    /// An error about the expression as a whole.
    pub fn new(reason: impl Into<String>) -> CompileError {
        CompileError {
            reason: reason.into(),
            line: 1,
            column: 1,
            suggestion: None,
        }
    }
}
