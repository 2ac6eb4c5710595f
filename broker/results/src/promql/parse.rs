//! Reads a PromQL expression. What is understood is listed in docs/jobs/results.md; for everything
//! else the error says what is missing.

use regex::Regex;
use streamgauge_aggregator::regexp::{RegexBudget, from_go};

use super::token::{Token, tokens};
use super::{PromqlError, SyntaxError};

/// The longest expression, in bytes.
const QUERY_BYTES_MAX: usize = 16 * 1024;
/// The most operators, selectors and numbers of an expression. This also bounds how deep it is.
const NODES_MAX: usize = 200;

/// The label that holds a metric's name.
pub const METRIC_NAME: &str = "__name__";

/// A parsed expression.
#[derive(Debug)]
pub struct Query {
    pub(super) root: Node,
    pub(super) selectors: Vec<Selector>,
}

#[derive(Debug)]
pub(super) enum Node {
    Number(f64),
    /// A position in [`Query::selectors`].
    Selector(usize),
    Negated(Box<Node>),
    Binary {
        operator: Operator,
        /// The result of a comparison is 0 or 1, instead of the values for which it holds.
        is_bool: bool,
        left: Box<Node>,
        right: Box<Node>,
    },
    Aggregate {
        function: Function,
        grouping: Grouping,
        of: Box<Node>,
    },
}

/// Chooses series by their labels.
#[derive(Debug)]
pub struct Selector {
    pub matchers: Vec<Matcher>,
    pub offset_ms: i64,
}

#[derive(Debug)]
pub struct Matcher {
    pub label: String,
    condition: Condition,
}

#[derive(Debug)]
enum Condition {
    Is(String),
    IsNot(String),
    Matches(Regex),
    MatchesNot(Regex),
}

impl Matcher {
    /// A label that a series does not have counts as empty.
    pub fn takes(&self, value: &str) -> bool {
        match &self.condition {
            Condition::Is(wanted) => value == wanted,
            Condition::IsNot(unwanted) => value != unwanted,
            Condition::Matches(regex) => regex.is_match(value),
            Condition::MatchesNot(regex) => !regex.is_match(value),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Operator {
    fn of(token: &Token) -> Option<(Operator, u8)> {
        let Token::Sign(sign) = token else {
            return None;
        };
        Some(match *sign {
            "==" => (Operator::Equal, COMPARISON),
            "!=" => (Operator::NotEqual, COMPARISON),
            "<" => (Operator::Less, COMPARISON),
            "<=" => (Operator::LessOrEqual, COMPARISON),
            ">" => (Operator::Greater, COMPARISON),
            ">=" => (Operator::GreaterOrEqual, COMPARISON),
            "+" => (Operator::Add, SUM),
            "-" => (Operator::Subtract, SUM),
            "*" => (Operator::Multiply, PRODUCT),
            "/" => (Operator::Divide, PRODUCT),
            "%" => (Operator::Remainder, PRODUCT),
            "^" => (Operator::Power, POWER),
            _ => return None,
        })
    }
}

/// How strongly operators bind.
const COMPARISON: u8 = 1;
const SUM: u8 = 2;
const PRODUCT: u8 = 3;
const POWER: u8 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Function {
    Sum,
    Average,
    Min,
    Max,
    Count,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Grouping {
    By(Vec<String>),
    Without(Vec<String>),
}

impl Query {
    pub fn parse(text: &str) -> Result<Query, PromqlError> {
        Query::read(text).map_err(|error| error.in_text(text))
    }

    fn read(text: &str) -> Result<Query, SyntaxError> {
        let mut parser = Parser::new(text)?;
        let root = parser.expression(COMPARISON)?;
        parser.expect_end()?;
        Ok(Query {
            root,
            selectors: parser.selectors,
        })
    }
}

impl Selector {
    /// Takes all series that have a label.
    pub fn with_label(label: &str) -> Selector {
        let matcher = Matcher {
            label: label.to_owned(),
            condition: Condition::IsNot(String::new()),
        };
        Selector {
            matchers: vec![matcher],
            offset_ms: 0,
        }
    }

    /// Reads a selector alone, as in the parameter `match[]`.
    pub fn parse(text: &str) -> Result<Selector, PromqlError> {
        Selector::read(text).map_err(|error| error.in_text(text))
    }

    fn read(text: &str) -> Result<Selector, SyntaxError> {
        let mut parser = Parser::new(text)?;
        let parsed = parser.atom()?;
        parser.expect_end()?;
        match (parsed, parser.selectors.pop()) {
            (Node::Selector(_), Some(selector)) => Ok(selector),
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
    selectors: Vec<Selector>,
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
            selectors: Vec::new(),
        })
    }

    fn peek(&self) -> Option<&Token> {
        self.tokens.as_slice().first().map(|(_, token)| token)
    }

    /// Where the next token is.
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
        let is_there = matches!(self.peek(), Some(Token::Sign(next)) if *next == sign);
        if is_there {
            self.next();
        }
        is_there
    }

    fn expect(&mut self, sign: &str) -> Result<(), SyntaxError> {
        match self.takes(sign) {
            true => Ok(()),
            false => self.refuse(format!("expected {sign:?}")),
        }
    }

    fn takes_word(&mut self, word: &str) -> bool {
        let is_there =
            matches!(self.peek(), Some(Token::Word(next)) if next.eq_ignore_ascii_case(word));
        if is_there {
            self.next();
        }
        is_there
    }

    fn expect_end(&self) -> Result<(), SyntaxError> {
        self.refuse_set_operator()?;
        match self.peek() {
            None => Ok(()),
            Some(_) => self.refuse("expected an operator, or the end"),
        }
    }

    fn refuse_set_operator(&self) -> Result<(), SyntaxError> {
        match self.peek() {
            Some(Token::Word(word)) if is_set_operator(word) => {
                self.refuse(format!("the operator {word} is not supported"))
            }
            _ => Ok(()),
        }
    }

    fn count(&mut self) -> Result<(), SyntaxError> {
        self.nodes += 1;
        match self.nodes > NODES_MAX {
            true => self.refuse(format!("the expression has more than {NODES_MAX} parts")),
            false => Ok(()),
        }
    }

    /// Reads operands and operators that bind at least so strongly.
    fn expression(&mut self, strength_min: u8) -> Result<Node, SyntaxError> {
        let mut left = self.operand()?;
        while let Some((operator, strength)) = self.peek().and_then(Operator::of)
            && strength >= strength_min
        {
            self.next();
            self.count()?;
            let is_bool = self.modifiers(strength == COMPARISON)?;
            // Powers are grouped from the right, all others from the left.
            let right = self.expression(if strength == POWER {
                POWER
            } else {
                strength + 1
            })?;
            if strength == COMPARISON && !is_bool && is_scalar(&left) && is_scalar(&right) {
                return self.refuse("a comparison of two numbers needs the modifier bool");
            }
            left = Node::Binary {
                operator,
                is_bool,
                left: Box::new(left),
                right: Box::new(right),
            };
        }
        Ok(left)
    }

    /// Reads what may stand between an operator and its right side. Returns true for `bool`.
    fn modifiers(&mut self, is_comparison: bool) -> Result<bool, SyntaxError> {
        let is_bool = is_comparison && self.takes_word("bool");
        for word in ["on", "ignoring", "group_left", "group_right"] {
            if matches!(self.peek(), Some(Token::Word(next)) if next == word)
                && matches!(self.tokens.as_slice().get(1), Some((_, Token::Sign("("))))
            {
                return self.refuse(format!(
                    "{word} is not supported: both sides must have the same labels"
                ));
            }
        }
        Ok(is_bool)
    }

    fn operand(&mut self) -> Result<Node, SyntaxError> {
        if self.takes("-") {
            self.count()?;
            return Ok(Node::Negated(Box::new(self.expression(POWER)?)));
        }
        if self.takes("+") {
            self.count()?;
            return self.expression(POWER);
        }
        self.atom()
    }

    fn atom(&mut self) -> Result<Node, SyntaxError> {
        self.count()?;
        if self.takes("(") {
            let inner = self.expression(COMPARISON)?;
            self.refuse_set_operator()?;
            self.expect(")")?;
            return Ok(inner);
        }
        match self.peek() {
            Some(Token::Number(number)) => {
                let number = *number;
                self.next();
                Ok(Node::Number(number))
            }
            Some(Token::Word(word)) => {
                let word = word.clone();
                if let Some(function) = function(&word)
                    && self.begins_aggregate()
                {
                    self.next();
                    return self.aggregate(function);
                }
                if let Some((_, Token::Sign("("))) = self.tokens.as_slice().get(1) {
                    return self.refuse(format!(
                        "the function {word} is not supported: every value is already the result of \
                         a window; sum, avg, min, max and count are there"
                    ));
                }
                self.next();
                self.selector(Some(word))
            }
            Some(Token::Sign("{")) => self.selector(None),
            Some(Token::Text(_)) => self.refuse("texts are not supported as values"),
            Some(_) => self.refuse("expected a metric, a number or a bracket"),
            None => self.refuse("the expression ends too early"),
        }
    }

    /// A metric may be called like a function.
    fn begins_aggregate(&self) -> bool {
        match self.tokens.as_slice().get(1) {
            Some((_, Token::Sign("("))) => true,
            Some((_, Token::Word(next))) => {
                ["by", "without"].contains(&next.to_lowercase().as_str())
            }
            _ => false,
        }
    }

    fn aggregate(&mut self, function: Function) -> Result<Node, SyntaxError> {
        let before = self.grouping()?;
        self.expect("(")?;
        let of = self.expression(COMPARISON)?;
        self.expect(")")?;
        if is_scalar(&of) {
            return self.refuse("an aggregation needs a metric");
        }
        let grouping = match before {
            Some(grouping) => Some(grouping),
            None => self.grouping()?,
        };
        Ok(Node::Aggregate {
            function,
            grouping: grouping.unwrap_or(Grouping::By(Vec::new())),
            of: Box::new(of),
        })
    }

    fn grouping(&mut self) -> Result<Option<Grouping>, SyntaxError> {
        let kind = match (self.takes_word("by"), self.takes_word("without")) {
            (true, _) => Grouping::By,
            (_, true) => Grouping::Without,
            _ => return Ok(None),
        };
        let mut labels = Vec::new();
        self.expect("(")?;
        while !self.takes(")") {
            labels.push(self.label()?);
            if !self.takes(",") {
                self.expect(")")?;
                break;
            }
        }
        Ok(Some(kind(labels)))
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

    fn selector(&mut self, metric: Option<String>) -> Result<Node, SyntaxError> {
        let is = |value| Condition::Is(value);
        let named = |metric| Matcher {
            label: METRIC_NAME.to_owned(),
            condition: is(metric),
        };
        let mut matchers: Vec<Matcher> = metric.map(named).into_iter().collect();
        if self.takes("{") {
            while !self.takes("}") {
                let is_quoted = matches!(self.peek(), Some(Token::Text(_)));
                let label = self.label()?;
                match self.peek() {
                    Some(Token::Sign("," | "}")) if is_quoted => matchers.push(named(label)),
                    _ => matchers.push(self.matcher(label)?),
                }
                if !self.takes(",") {
                    self.expect("}")?;
                    break;
                }
            }
        }
        if matchers.iter().all(|matcher| matcher.takes("")) {
            return self.refuse("a selector needs a condition that an empty label does not meet");
        }
        let mut offset_ms = 0;
        if self.takes_word("offset") {
            let is_negative = self.takes("-");
            let duration_ms = match self.next() {
                Some(Token::DurationMs(duration_ms)) => duration_ms,
                Some(Token::Number(seconds)) if seconds.is_finite() => {
                    (seconds * 1000.0).round() as i64
                }
                _ => return self.refuse("expected a duration such as 1h after offset"),
            };
            offset_ms = if is_negative {
                -duration_ms
            } else {
                duration_ms
            };
        }
        match self.peek() {
            Some(Token::Sign("[")) => self
                .refuse("ranges are not supported: every value is already the result of a window"),
            Some(Token::Sign("@")) => self.refuse("the modifier @ is not supported"),
            _ => {
                self.selectors.push(Selector {
                    matchers,
                    offset_ms,
                });
                Ok(Node::Selector(self.selectors.len() - 1))
            }
        }
    }

    fn matcher(&mut self, label: String) -> Result<Matcher, SyntaxError> {
        let place = self.place();
        let sign = match self.next() {
            Some(Token::Sign(sign @ ("=" | "!=" | "=~" | "!~"))) => sign,
            _ => {
                let reason = format!("expected =, !=, =~ or !~ after {label}");
                return Err(SyntaxError::at(place, reason));
            }
        };
        let place = self.place();
        let Some(Token::Text(value)) = self.next() else {
            return Err(SyntaxError::at(
                place,
                "expected a text in quotes".to_owned(),
            ));
        };
        let mut regex = || {
            let regex = self.regexes.compile(&format!("^(?s:{})$", from_go(&value)));
            regex.map_err(|reason| SyntaxError::at(place, reason))
        };
        let condition = match sign {
            "=" => Condition::Is(value),
            "!=" => Condition::IsNot(value),
            "=~" => Condition::Matches(regex()?),
            _ => Condition::MatchesNot(regex()?),
        };
        Ok(Matcher { label, condition })
    }
}

fn is_set_operator(word: &str) -> bool {
    ["and", "or", "unless", "atan2"].contains(&word.to_lowercase().as_str())
}

fn function(word: &str) -> Option<Function> {
    Some(match word.to_ascii_lowercase().as_str() {
        "sum" => Function::Sum,
        "avg" => Function::Average,
        "min" => Function::Min,
        "max" => Function::Max,
        "count" => Function::Count,
        _ => return None,
    })
}

/// True if a part has one value without labels.
fn is_scalar(node: &Node) -> bool {
    match node {
        Node::Number(_) => true,
        Node::Selector(_) | Node::Aggregate { .. } => false,
        Node::Negated(inner) => is_scalar(inner),
        Node::Binary { left, right, .. } => is_scalar(left) && is_scalar(right),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn refusal(query: &str) -> String {
        match Query::parse(query) {
            Ok(query) => panic!("{query:?}"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn what_is_missing_is_said_plainly() {
        for (query, part) in [
            (
                "rate(a[5m])",
                "1:1: parse error: the function rate is not supported",
            ),
            ("a[5m]", "1:2: parse error: ranges are not supported"),
            ("a or b", "the operator or is not supported"),
            ("(a and b)", "the operator and is not supported"),
            ("a * on(shop) b", "on is not supported"),
            ("a @ 5", "the modifier @"),
            ("1 < 2", "needs the modifier bool"),
            ("sum(1)", "needs a metric"),
            ("{}", "needs a condition"),
            ("{shop=~\".*\"}", "needs a condition"),
            (
                "a{shop=~\"(\"}",
                "regular expression cannot be used: unclosed group",
            ),
            ("a{shop}", "expected =, !=, =~ or !~ after shop"),
            ("a +", "ends too early"),
            ("a\n  b", "2:3: parse error"),
            ("", "ends too early"),
            ("a offset inf", "expected a duration"),
        ] {
            let refusal = refusal(query);
            assert!(refusal.contains(part), "{query}: {refusal}");
        }
    }

    #[test]
    fn an_offset_without_a_unit_is_in_seconds() {
        for (query, offset_ms) in [("a offset 60", 60_000), ("a offset -1.5", -1_500)] {
            assert_eq!(
                Query::parse(query).unwrap().selectors[0].offset_ms,
                offset_ms
            );
        }
    }

    #[test]
    fn deep_and_long_expressions_are_refused() {
        for query in [
            "(".repeat(10_000),
            "-".repeat(10_000),
            format!("1{}", "+1".repeat(5_000)),
            format!("1{}", "^1".repeat(5_000)),
            "sum(".repeat(3_000),
        ] {
            assert!(
                refusal(&query).contains("more than 200 parts"),
                "{query:.20}"
            );
        }
        assert!(refusal(&" ".repeat(20_000)).contains("longer than"));
    }

    #[test]
    fn all_patterns_of_a_query_share_a_limit() {
        let query = ["m{g=~\"a{25000}\"}"; 20].join(" + ");
        assert!(refusal(&query).contains("more than 8 MiB together"));
    }

    #[test]
    fn selectors_of_all_forms_are_read() {
        for (text, takes, refuses) in [
            ("a", "a", "b"),
            ("{__name__=~\"a.*\"}", "ab", "ba"),
            ("{\"a\", }", "a", "b"),
            (r"{__name__=~`/{id}\w`}", "/{id}a", "/{id}ü"),
            ("{__name__!=\"b\", __name__!~\"c|\"}", "a", "c"),
        ] {
            let selector = Selector::parse(text).unwrap();
            let all = |name: &str| selector.matchers.iter().all(|matcher| matcher.takes(name));
            assert!(all(takes) && !all(refuses), "{text}");
        }
        assert!(Selector::parse("1").is_err() && Selector::parse("a + b").is_err());
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "[a-c0-9.{}()\\[\\]\"'`\\\\=!~<>+*/^%, é#@\n-]{0,40}") {
            let _ = Query::parse(&text);
        }
    }
}
