//! Edits to the text of an ad hoc query that give it the same meaning when it runs as a job.

use std::collections::BTreeMap;
use std::ops::Range;

use sqlparser::tokenizer::Token as TokenKind;

use super::expr::Expr;
use super::token::Token;

/// Limits on alias expansion, which can grow exponentially. The planner rejects a query long before
/// it reaches them.
const COPIES_DEEP_MAX: usize = 64;
const WRITTEN_MAX: usize = 100_000;

/// The edits of one script. All ranges are [spans](Expr::span).
#[derive(Default)]
pub struct Edits {
    /// The end and the new content of each replaced span, keyed by its start.
    replaced: BTreeMap<usize, (usize, Insertion)>,
    /// The aliases to add, keyed by the end position of their expressions.
    aliases: BTreeMap<usize, String>,
}

enum Insertion {
    Column(Expr),
    /// Copies of other spans, with their own edits applied, joined by AND.
    Copies(Vec<Range<usize>>),
    InParentheses(Range<usize>),
}

impl Edits {
    /// Replaces a column's text with the binder's rewritten form of it.
    pub fn respell(&mut self, column: &Expr) {
        self.insert(column.span(), Insertion::Column(column.clone()));
    }

    /// Replaces `span` with copies of the expressions `by`, joined by AND. Deletes it if `by` is
    /// empty.
    pub fn replace(&mut self, span: Range<usize>, by: &[&Expr]) {
        self.insert(
            span,
            Insertion::Copies(by.iter().map(|it| it.span()).collect()),
        );
    }

    /// Replaces the first token of `alias` with a parenthesised copy of `by`.
    pub fn expand(&mut self, alias: &Expr, by: &Expr) {
        let start = alias.span().start;
        self.insert(start..start + 1, Insertion::InParentheses(by.span()));
    }

    pub fn add_alias(&mut self, expr: &Expr, name: &str) {
        self.aliases.insert(expr.span().end, name.to_owned());
    }

    fn insert(&mut self, span: Range<usize>, insertion: Insertion) {
        if !span.is_empty() {
            self.replaced.insert(span.start, (span.end, insertion));
        }
    }

    pub fn applied(&self, tokens: &[Token]) -> Vec<Token> {
        let mut written = Vec::new();
        self.write(tokens, 0..tokens.len(), 0, &mut written);
        written
    }

    fn write(&self, tokens: &[Token], mut span: Range<usize>, depth: usize, out: &mut Vec<Token>) {
        while let Some(token) = span.next().and_then(|at| tokens.get(at)) {
            let (start, may_grow) = (
                out.len(),
                depth < COPIES_DEEP_MAX && out.len() < WRITTEN_MAX,
            );
            let edit = self
                .replaced
                .get(&token.index)
                .filter(|(end, _)| *end <= span.end && may_grow);
            match edit.map(|(_, insertion)| insertion) {
                None => out.push(token.clone()),
                Some(Insertion::Column(column)) => out.extend(column.to_tokens()),
                Some(Insertion::InParentheses(copy)) => {
                    out.push(token.sign(TokenKind::LParen));
                    self.write(tokens, copy.clone(), depth + 1, out);
                    out.push(token.sign(TokenKind::RParen).attached());
                    out[start + 1].is_spaced = false;
                }
                Some(Insertion::Copies(copies)) => {
                    for copy in copies {
                        out.extend((out.len() > start).then(|| token.replaced("AND")));
                        let first = out.len();
                        self.write(tokens, copy.clone(), depth + 1, out);
                        out.iter_mut()
                            .skip(first)
                            .take(1)
                            .for_each(|it| it.is_spaced = true);
                    }
                }
            }
            span.start = edit.map_or(span.start, |(end, _)| *end);
            if let Some(name) = self.aliases.get(&span.start).filter(|_| depth == 0) {
                out.extend([token.replaced("AS"), token.named(name)]);
            }
        }
    }
}
