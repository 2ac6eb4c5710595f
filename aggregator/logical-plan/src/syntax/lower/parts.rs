//! A cursor over the tokens and operands of one syntax node.

use std::fmt::Display;

use streamgauge_common::expr::{Expr, SqlType};

use super::{Lowered, lower, types};
use crate::syntax::expr as syntax;
use crate::syntax::expr::Piece;
use crate::syntax::token::Token;

/// A syntax error: `token` is unexpected or, if `is_last`, something is missing after it.
#[derive(Default)]
pub struct LowerError {
    pub token: Option<Box<Token>>,
    pub is_last: bool,
    /// The keyword that was expected.
    pub expected: Option<&'static str>,
}

impl LowerError {
    pub(super) fn unexpected(token: &Token) -> LowerError {
        LowerError {
            token: Some(token.clone().into()),
            ..LowerError::default()
        }
    }
}

#[derive(Clone)]
pub struct Parts<'n> {
    all: &'n [Piece],
    pub rest: &'n [Piece],
}

impl<'n> Parts<'n> {
    pub fn of(node: &'n syntax::Expr) -> Parts<'n> {
        let all = &node.0.parts;
        Parts { all, rest: all }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn skip(&mut self) {
        self.rest = self.rest.get(1..).unwrap_or_default();
    }

    /// True if the next tokens match `phrase`, a space-separated list of keywords or symbols.
    pub fn is_at(&self, phrase: &str) -> bool {
        self.clone().take(phrase)
    }

    pub fn take(&mut self, phrase: &str) -> bool {
        let rest = phrase.split(' ').try_fold(self.rest, |rest, word| {
            let (next, rest) = rest.split_first()?;
            next.token()?.spells(word).then_some(rest)
        });
        rest.map(|rest| self.rest = rest).is_some()
    }

    /// Consumes and returns the first item of `all` whose text matches the next tokens.
    pub fn one_of<T: Copy + Display>(&mut self, all: &[T]) -> Option<T> {
        all.iter().copied().find(|it| self.take(&it.to_string()))
    }

    /// Consumes `phrase`, or fails if it is not next.
    pub fn after(&mut self, phrase: &'static str) -> Result<&mut Self, LowerError> {
        match self.take(phrase) {
            true => Ok(self),
            false => Err(LowerError {
                expected: Some(phrase).filter(|it| it.starts_with(char::is_alphabetic)),
                ..self.error()
            }),
        }
    }

    pub fn end(&self) -> Result<(), LowerError> {
        self.is_empty().then_some(()).ok_or_else(|| self.error())
    }

    pub fn error(&self) -> LowerError {
        let last = self.all.last().and_then(|it| match it {
            Piece::Token(token) => Some(token.clone()),
            Piece::Operand(operand) => operand.to_tokens().pop(),
        });
        match self.rest.first() {
            Some(Piece::Token(token)) => LowerError::unexpected(token),
            Some(Piece::Operand(operand)) => LowerError::unexpected(operand.first()),
            None => LowerError {
                token: last.map(Box::new),
                is_last: true,
                expected: None,
            },
        }
    }

    pub fn word(&mut self) -> Result<&'n Token, LowerError> {
        let word = self.rest.first().and_then(Piece::token);
        let word = word.ok_or_else(|| self.error())?;
        self.skip();
        Ok(word)
    }

    /// Consumes the tokens up to the next operand.
    pub fn words(&mut self) -> Vec<Token> {
        std::iter::from_fn(|| self.word().ok().cloned()).collect()
    }

    /// Peeks at the next part, if it is an operand.
    pub fn operand(&self) -> Option<&'n syntax::Expr> {
        self.rest.first()?.operand()
    }

    pub fn optional_value(&mut self) -> Result<Option<Expr>, LowerError> {
        let value = self.operand().map(lower).transpose()?;
        Ok(value.inspect(|_| self.skip()))
    }

    pub fn value(&mut self) -> Lowered {
        self.optional_value()?.ok_or_else(|| self.error())
    }

    /// Lowers the next operand, and consumes the `)` after it.
    pub fn closed_value(&mut self) -> Lowered {
        let value = self.value()?;
        self.after(")")?;
        Ok(value)
    }

    /// Parses a non-empty, comma-separated list with `item`.
    pub fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, LowerError>,
    ) -> Result<Vec<T>, LowerError> {
        let mut items = vec![item(self)?];
        while self.take(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Lowers a comma-separated list of values, and consumes the bracket `close` after it.
    pub fn values(&mut self, close: &'static str) -> Result<Vec<Expr>, LowerError> {
        let values = self.list(Parts::value)?;
        self.after(close)?;
        Ok(values)
    }

    /// Consumes the tokens before the closing parenthesis of the current list.
    pub fn rest_of_list(&mut self) -> Vec<Token> {
        let (mut tokens, mut depth) = (Vec::new(), 0);
        while let Some(next) = self.rest.first() {
            match next {
                Piece::Token(token) if token.closes() && depth == 0 => break,
                Piece::Token(token) => {
                    depth += i32::from(token.opens()) - i32::from(token.closes());
                    tokens.push(token.clone());
                }
                Piece::Operand(operand) => tokens.extend(operand.to_tokens()),
            }
            self.skip();
        }
        tokens
    }

    pub fn sql_type(&mut self) -> Result<SqlType, LowerError> {
        let tokens = self.rest_of_list();
        match tokens.first() {
            Some(first) if first.name().is_some() => Ok(types::sql_type(&tokens)),
            Some(first) => Err(LowerError::unexpected(first)),
            None => Err(self.error()),
        }
    }
}
