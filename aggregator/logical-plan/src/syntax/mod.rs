//! Parses SQL into a syntax tree: `tree.rs` has its statements, and `expr.rs` its expressions.
//!
//! The syntax tree of `sqlparser` is not used, for two reasons. It covers the syntax of every
//! database, so each construct that jobs do not support would have to be found and rejected. And it
//! loses the original text of expressions, after which result keys are named. Only its tokenizer is
//! used. `lower` converts an expression to the tree that is compiled. Tokens are private to this
//! folder.

mod build;
mod catalog;
mod clock;
pub mod column_name;
mod column_type;
pub mod comments;
mod connector;
mod cursor;
mod dialect;
mod edits;
mod expr;
mod expression;
mod files;
mod from;
mod hint;
mod inspection;
mod interval;
mod keywords;
mod lower;
mod over;
mod parser;
mod path;
mod planning;
mod query;
mod recognize;
mod refusal;
mod scalar;
mod script;
mod settings;
mod table;
mod table_function;
mod table_nodes;
mod token;
mod tree;
mod tumble;
mod whole_value;
mod zone;

use std::collections::BTreeSet;
use std::ops::Range;

use crate::declaration::{StateFormat, Text};
pub use build::Word;
pub use catalog::{Definition, Named, find_definition};
use clock::at_time;
pub use column_name::column_name;
pub(crate) use comments::with_dashes;
pub use comments::{advice_on_slashes, warnings as comment_warnings};
pub use connector::Sink;
pub use cursor::misplaced_subquery;
use dialect::{replaced, respelled};
pub use edits::Edits;
pub use expr::{Binding, ColumnId, Expr, Kind};
pub use files::FileTables;
pub use inspection::Inspection;
pub use interval::REACH_MS_MAX;
pub use keywords::{GAPFILL, GAPFILL_USAGE};
use keywords::{mark_asof_joins, mark_exclusions, quote_members, quote_offsets};
pub use over::{Exclusion, FrameBound, FrameClause};
use parser::Parser;
pub use query::DEPTH_MAX;
pub use refusal::Refusal;
pub use scalar::{PARSED, TOKENIZED, is_bare_name, quoted};
pub(crate) use scalar::{check_words, needs_quotes, parse, parse_at, parse_field};
pub use script::{Script, Statement};
pub use settings::Settings;
pub(crate) use table_nodes::Content;
pub use table_nodes::{Recognize, TableDefinition, TableFunction, WindowCall, WindowFunction};
use token::{Token, laid_out, tokenize};
pub use tree::{
    Body, FromClause, Grouping, Item, JoinClause, Query, Select, Selected, SetOperand, Star,
    Subquery, Table, TableSource, Tail, UnnestClause, View,
};
pub use tumble::{Truncation, with_tumble};
pub use whole_value::computes_with_value;
pub use zone::{similar_time_zone, time_zone_named, time_zone_set_by};

/// A tokenized script.
#[derive(Clone)]
pub struct SqlText {
    tokens: Vec<Token>,
    text: Text,
    pub state_format: StateFormat,
    /// The script's time zone. `None` is UTC.
    pub zone: Option<String>,
}

impl SqlText {
    pub fn of_job(sql: &Text, state_format: StateFormat) -> Result<SqlText, Refusal> {
        let tokens = tokenize(sql)?;
        let (tokens, zone) = match state_format.is_legacy() {
            true => (tokens, None),
            false => zone::applied(&respelled(&tokens), None, true)?,
        };
        Ok(SqlText::new(tokens, sql, state_format, zone))
    }

    /// Tokenizes an ad hoc query. `zone` applies unless the text sets one. `now_ms` is the value of
    /// `now()`.
    pub fn of_query(
        sql: &Text,
        zone: Option<&str>,
        now_ms: Option<i64>,
    ) -> Result<SqlText, Refusal> {
        let (mut tokens, zone) = zone::applied(&respelled(&tokenize(sql)?), zone, false)?;
        if let Some(now_ms) = now_ms {
            tokens = at_time(&tokens, now_ms, zone.as_deref());
        }
        Ok(SqlText::new(tokens, sql, StateFormat::CURRENT, zone))
    }

    fn new(
        mut tokens: Vec<Token>,
        text: &Text,
        state_format: StateFormat,
        zone: Option<String>,
    ) -> SqlText {
        if !state_format.is_legacy() {
            mark_asof_joins(&mut tokens);
            mark_exclusions(&mut tokens);
        }
        if state_format.binds_names() {
            tokens = replaced(&tokens, &dialect::grouped_digits);
            quote_offsets(&mut tokens);
            quote_members(&mut tokens);
        }
        (0..)
            .zip(&mut tokens)
            .for_each(|(index, token)| token.index = index);
        SqlText {
            tokens,
            text: text.clone(),
            state_format,
            zone,
        }
    }

    pub fn parse(&self) -> Result<Script, Refusal> {
        let mut parser = Parser::new(self.state_format, self.zone.clone());
        Script::read(&self.tokens, &self.text, &mut parser)
    }

    /// All words in the script, except function names and the tokens in the range `except`.
    pub fn names(&self, except: &Range<usize>) -> BTreeSet<String> {
        let is_called = |it: &Token| {
            self.tokens
                .get(it.index + 1)
                .is_some_and(|it| it.spells("("))
        };
        let kept = self
            .tokens
            .iter()
            .filter(|it| !is_called(it) && !except.contains(&it.index));
        kept.filter_map(Token::name).map(str::to_owned).collect()
    }

    /// The words of an expression as it is written, without SELECT.
    pub fn words_of(&self, expr: &Expr) -> impl Iterator<Item = &str> {
        let tokens = self.tokens.get(expr.span()).into_iter().flatten();
        tokens.filter(|it| !it.is("SELECT")).filter_map(Token::name)
    }

    pub fn edited(&self, edits: &Edits) -> SqlText {
        SqlText::new(
            edits.applied(&self.tokens),
            &self.text,
            self.state_format,
            self.zone.clone(),
        )
    }

    /// Prints the script with its line breaks, preceded by a statement that sets its time zone.
    pub fn print(&self) -> Text {
        laid_out(&zone::with_setting(&self.tokens, self.zone.as_deref()))
    }
}

/// The quoted identifiers in a script or an expression.
pub fn quoted_names(sql: &Text) -> Vec<String> {
    let tokens = tokenize(sql).unwrap_or_default();
    tokens
        .iter()
        .filter(|it| it.is_quoted())
        .filter_map(Token::name)
        .map(str::to_owned)
        .collect()
}

/// The words of a script, or of an expression, that begin with `_` and have no quotes.
pub fn underscored(sql: &Text) -> Vec<String> {
    let mut words = sql
        .text
        .split(|it: char| !it.is_alphanumeric() && it != '_');
    let tokens = words.any(|it| it.starts_with('_')).then(|| tokenize(sql));
    let words = tokens.into_iter().flatten().flatten();
    let words = words.filter(|it| it.text().starts_with('_'));
    words.map(|it| it.text().to_owned()).collect()
}
