//! Parses a PromQL expression and checks its types. This file has the operators; `call` has
//! functions and aggregations, and `selector` has selectors, ranges and subqueries.
//!
//! No word is reserved: a metric may have the name of a keyword or a function.

mod call;
mod selector;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use streamgauge_common::regexp::{Regex, RegexBudget, from_go};

use super::binary::{Operator, Precedence};
use super::selector::Selector;
use super::token::{Token, tokens};
use super::tree::{Binary, Cardinality, Grouping, Node, Query, Selection, Tree, Type};
use super::{PromqlError, SyntaxError};

/// The maximum length of an expression, in bytes.
const QUERY_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of operators and operands in an expression. This also bounds its depth.
const NODES_MAX: usize = 200;

impl Query {
    pub fn parse(text: &str) -> Result<Query, PromqlError> {
        Query::read(text).map_err(|error| error.in_text(text))
    }

    fn read(text: &str) -> Result<Query, SyntaxError> {
        let mut parser = Parser::new(text)?;
        let root = parser.expression()?;
        parser.expect_end()?;
        let tree = Tree {
            root,
            selections: parser.selections,
            is_ordered: parser.is_ordered,
        };
        Ok(Query {
            tree: Arc::new(tree),
        })
    }
}

/// Parses the selectors of one request, which share one budget for regular expressions.
pub fn parse_selectors(texts: &[String]) -> Result<Vec<Selector>, PromqlError> {
    let mut regexes = RegexBudget::for_declaration();
    let read = |text: &String| Selector::read(text, &mut regexes).map_err(|it| it.in_text(text));
    texts.iter().map(read).collect()
}

impl Selector {
    /// Parses a standalone selector, as in the parameter `match[]`.
    pub fn parse(text: &str) -> Result<Selector, PromqlError> {
        Selector::read(text, &mut RegexBudget::for_request()).map_err(|error| error.in_text(text))
    }

    fn read(text: &str, regexes: &mut RegexBudget) -> Result<Selector, SyntaxError> {
        let mut parser = Parser::new(text)?;
        parser.regexes = *regexes;
        let parsed = parser.atom()?;
        *regexes = parser.regexes;
        parser.expect_end()?;
        match (parsed, parser.selections.pop()) {
            (Node::Selector(_), Some(Selection { selector, at: None })) => Ok(selector),
            _ => Err(SyntaxError::at(
                0,
                "expected a selector such as name{label=\"value\"}".to_owned(),
            )),
        }
    }
}

struct Parser {
    tokens: std::vec::IntoIter<(usize, Token)>,
    end: usize,
    nodes: usize,
    regexes: RegexBudget,
    selections: Vec<Selection>,
    is_ordered: bool,
}

/// The modifiers between a binary operator and its right operand, such as `bool` and `on`.
struct Modifiers {
    is_bool: bool,
    matching: Grouping,
    cardinality: Cardinality,
}

impl Parser {
    fn new(text: &str) -> Result<Parser, SyntaxError> {
        if text.len() > QUERY_BYTES_MAX {
            let reason = format!("the expression is longer than {QUERY_BYTES_MAX} bytes");
            return Err(SyntaxError::at(0, reason));
        }
        Ok(Parser {
            tokens: tokens(text)?.into_iter(),
            end: text.len(),
            nodes: 0,
            regexes: RegexBudget::for_request(),
            selections: Vec::new(),
            is_ordered: false,
        })
    }

    fn expression(&mut self) -> Result<Node, SyntaxError> {
        self.operation(None)
    }

    /// Parses an expression whose binary operators all have a higher precedence than `outer`.
    fn operation(&mut self, outer: Option<Precedence>) -> Result<Node, SyntaxError> {
        let mut left = self.operand()?;
        while let Some(operator) = self.peek().and_then(Operator::of)
            && Some(operator.precedence) > outer
        {
            left = self.binary(left, operator)?;
        }
        Ok(left)
    }

    /// Reads an operator, which is the next token, and its right operand.
    fn binary(&mut self, left: Node, operator: Operator) -> Result<Node, SyntaxError> {
        let place = self.place();
        self.next();
        self.count()?;
        let modifiers = self.modifiers(operator)?;
        // `^` is right-associative, and all other operators are left-associative.
        let right = self.operation(Some(operator.precedence.min(Precedence::Product)))?;
        let binary = Binary {
            operator,
            is_bool: modifiers.is_bool,
            matching: modifiers.matching,
            cardinality: modifiers.cardinality,
            left,
            right,
        };
        check(&binary).map_err(|reason| SyntaxError::at(place, reason))?;
        Ok(Node::Binary(Box::new(binary)))
    }

    fn modifiers(&mut self, operator: Operator) -> Result<Modifiers, SyntaxError> {
        let mut modifiers = Modifiers {
            is_bool: operator.is_comparison() && self.takes_word("bool"),
            matching: Grouping::Without(Vec::new()),
            cardinality: Cardinality::OneToOne,
        };
        if !self.is_sign_at(1, "(") {
            return Ok(modifiers);
        }
        if self.takes_word("on") {
            modifiers.matching = Grouping::By(self.labels()?);
        } else if self.takes_word("ignoring") {
            modifiers.matching = Grouping::Without(self.labels()?);
        } else {
            return Ok(modifiers);
        }
        let cardinality = if self.takes_word("group_left") {
            Cardinality::ManyToOne
        } else if self.takes_word("group_right") {
            Cardinality::OneToMany
        } else {
            return Ok(modifiers);
        };
        let copied = match self.is_sign_at(0, "(") {
            true => self.labels()?,
            false => Vec::new(),
        };
        if let Grouping::By(on) = &modifiers.matching
            && let Some(label) = copied.iter().find(|label| on.contains(label))
        {
            return self.refuse(format!(
                "the label {label} is in on, so group_left and group_right cannot copy it"
            ));
        }
        modifiers.cardinality = cardinality(copied);
        Ok(modifiers)
    }

    fn operand(&mut self) -> Result<Node, SyntaxError> {
        let place = self.place();
        let is_negated = self.takes("-");
        if !is_negated && !self.takes("+") {
            let atom = self.atom()?;
            return self.subquery(atom);
        }
        self.count()?;
        let inner = self.operation(Some(Precedence::Product))?;
        check_operand(&inner).map_err(|reason| SyntaxError::at(place, reason))?;
        Ok(match is_negated {
            true => Node::Negated(Box::new(inner)),
            false => inner,
        })
    }

    fn atom(&mut self) -> Result<Node, SyntaxError> {
        self.count()?;
        if self.takes("(") {
            let inner = self.expression()?;
            self.expect(")")?;
            return Ok(inner);
        }
        let literal = match self.peek() {
            Some(Token::Number(number)) => Node::Number(*number),
            Some(Token::DurationMs(duration_ms)) => Node::Number(*duration_ms as f64 / 1000.0),
            Some(Token::Text(text)) => Node::String(text.clone()),
            Some(Token::Word(word)) => match word.to_ascii_lowercase().as_str() {
                "inf" => Node::Number(f64::INFINITY),
                "nan" => Node::Number(f64::NAN),
                _ => return self.named(word.clone()),
            },
            Some(Token::Sign("{")) => return self.selector(None),
            Some(Token::Sign(_)) => return self.refuse("expected a metric, a number or a bracket"),
            None => return self.refuse("the expression ends too early"),
        };
        self.next();
        Ok(literal)
    }

    /// Reads a list of label names in brackets.
    fn labels(&mut self) -> Result<Vec<String>, SyntaxError> {
        let mut labels = Vec::new();
        self.expect("(")?;
        while !self.takes(")") {
            labels.push(self.label()?);
            if !self.takes(",") {
                self.expect(")")?;
                break;
            }
        }
        Ok(labels)
    }

    fn label(&mut self) -> Result<String, SyntaxError> {
        match self.peek() {
            Some(Token::Word(label) | Token::Text(label)) => {
                let label = label.clone();
                self.next();
                Ok(label)
            }
            _ => self.refuse("expected the name of a label"),
        }
    }

    /// Compiles a pattern in Go's syntax that must match a whole value.
    fn regex(&mut self, pattern: &str, place: usize) -> Result<Regex, SyntaxError> {
        let anchored = format!("^(?s:{})$", from_go(pattern));
        let regex = self.regexes.compile(&anchored);
        regex.map_err(|reason| SyntaxError::at(place, reason))
    }

    fn peek(&self) -> Option<&Token> {
        self.peek_at(0)
    }

    fn peek_at(&self, ahead: usize) -> Option<&Token> {
        self.tokens.as_slice().get(ahead).map(|(_, token)| token)
    }

    fn is_sign_at(&self, ahead: usize, sign: &str) -> bool {
        matches!(self.peek_at(ahead), Some(Token::Sign(next)) if *next == sign)
    }

    fn is_word_at(&self, ahead: usize, word: &str) -> bool {
        matches!(self.peek_at(ahead), Some(Token::Word(next)) if next.eq_ignore_ascii_case(word))
    }

    /// The byte offset of the next token, or of the end of the text.
    fn place(&self) -> usize {
        let next = self.tokens.as_slice().first();
        next.map_or(self.end, |(at, _)| *at)
    }

    fn next(&mut self) -> Option<Token> {
        self.tokens.next().map(|(_, token)| token)
    }

    fn refuse<T>(&self, reason: impl Into<String>) -> Result<T, SyntaxError> {
        Err(SyntaxError::at(self.place(), reason.into()))
    }

    fn takes(&mut self, sign: &str) -> bool {
        self.is_sign_at(0, sign) && self.next().is_some()
    }

    fn takes_word(&mut self, word: &str) -> bool {
        self.is_word_at(0, word) && self.next().is_some()
    }

    fn expect(&mut self, sign: &str) -> Result<(), SyntaxError> {
        match self.takes(sign) {
            true => Ok(()),
            false => self.refuse(format!("expected {sign:?}")),
        }
    }

    fn expect_end(&self) -> Result<(), SyntaxError> {
        match self.peek() {
            None => Ok(()),
            Some(_) => self.refuse("expected an operator, or the end"),
        }
    }

    fn count(&mut self) -> Result<(), SyntaxError> {
        self.nodes += 1;
        match self.nodes > NODES_MAX {
            true => self.refuse(format!("the expression has more than {NODES_MAX} parts")),
            false => Ok(()),
        }
    }
}

fn check(binary: &Binary) -> Result<(), String> {
    let operands = [check_operand(&binary.left)?, check_operand(&binary.right)?];
    let has_scalar = operands.contains(&Type::Scalar);
    let (Grouping::By(matched) | Grouping::Without(matched)) = &binary.matching;
    let name = binary.operator.name;
    if binary.operator.is_set() && has_scalar {
        return Err(format!(
            "{name} needs two instant vectors; vector(0) converts a scalar"
        ));
    }
    if binary.operator.is_set() && binary.cardinality != Cardinality::OneToOne {
        return Err(format!("{name} takes no group_left or group_right"));
    }
    if has_scalar && !matched.is_empty() {
        return Err("on and ignoring need two instant vectors".to_owned());
    }
    if binary.operator.is_comparison() && !binary.is_bool && operands == [Type::Scalar; 2] {
        return Err("a comparison of two numbers needs the modifier bool".to_owned());
    }
    Ok(())
}

fn check_operand(operand: &Node) -> Result<Type, String> {
    match operand.value_type() {
        found @ (Type::Scalar | Type::Vector) => Ok(found),
        found => Err(format!(
            "an operator needs a scalar or an instant vector, but got {found}"
        )),
    }
}
