//! Parses function calls and aggregations.

use super::Parser;
use crate::promql::SyntaxError;
use crate::promql::aggregate::Aggregation;
use crate::promql::function::{Function, Parameter, Property};
use crate::promql::tree::{Aggregate, Grouping, Node, Type};

/// An argument's byte offset in the query, and its node.
type Argument = (usize, Node);

impl Parser {
    /// Parses an aggregation, function call or selector that starts with the next token, `name`.
    pub(super) fn named(&mut self, name: String) -> Result<Node, SyntaxError> {
        let place = self.place();
        self.next();
        let is_call = self.is_sign_at(0, "(");
        if let Some(aggregation) = Aggregation::named(&name)
            && (is_call || self.is_word_at(0, "by") || self.is_word_at(0, "without"))
        {
            return self.aggregate(aggregation, place);
        }
        if !is_call {
            return self.selector(Some(name));
        }
        let function = Function::named(&name).map_err(|reason| SyntaxError::at(place, reason))?;
        self.is_ordered |= function.property == Property::Sorts;
        let given = self.arguments()?;
        let arguments = self.bind(function.name, function.parameters, given, place)?;
        Ok(Node::Call {
            function,
            arguments,
        })
    }

    fn aggregate(
        &mut self,
        aggregation: &'static Aggregation,
        place: usize,
    ) -> Result<Node, SyntaxError> {
        let before = self.grouping()?;
        let given = self.arguments()?;
        let mut arguments = self.bind(aggregation.name, aggregation.parameters, given, place)?;
        let Some(of) = arguments.pop() else {
            return self.refuse("an aggregation needs a metric");
        };
        let grouping = match before {
            Some(grouping) => Some(grouping),
            None => self.grouping()?,
        };
        self.is_ordered |= aggregation.sorts();
        Ok(Node::Aggregate(Box::new(Aggregate {
            aggregation,
            grouping: grouping.unwrap_or(Grouping::By(Vec::new())),
            parameter: arguments.pop(),
            of,
        })))
    }

    fn grouping(&mut self) -> Result<Option<Grouping>, SyntaxError> {
        let kind = match (self.takes_word("by"), self.takes_word("without")) {
            (true, _) => Grouping::By,
            (_, true) => Grouping::Without,
            _ => return Ok(None),
        };
        Ok(Some(kind(self.labels()?)))
    }

    fn arguments(&mut self) -> Result<Vec<Argument>, SyntaxError> {
        let mut arguments = Vec::new();
        self.expect("(")?;
        while !self.takes(")") {
            if !arguments.is_empty() && !self.takes(",") {
                return self.refuse("expected \",\" or \")\"");
            }
            arguments.push((self.place(), self.expression()?));
        }
        Ok(arguments)
    }

    /// Checks arguments against their parameters, and adds the defaults of those that are missing.
    fn bind(
        &mut self,
        name: &str,
        parameters: &[Parameter],
        given: Vec<Argument>,
        place: usize,
    ) -> Result<Vec<Node>, SyntaxError> {
        let wrong_count = || {
            let parameters = Vec::from_iter(parameters.iter().map(|it| it.description()));
            let reason = format!(
                "wrong number of arguments; expected {name}({})",
                parameters.join(", ")
            );
            SyntaxError::at(place, reason)
        };
        let mut given = given.into_iter();
        let mut bound = Vec::new();
        for &parameter in parameters {
            if parameter == Parameter::Labels {
                for argument in given.by_ref() {
                    bound.push(self.convert(name, parameter, argument)?);
                }
                continue;
            }
            bound.push(match given.next() {
                Some(argument) => self.convert(name, parameter, argument)?,
                None => parameter.default_argument().ok_or_else(wrong_count)?,
            });
        }
        match given.next() {
            Some(_) => Err(wrong_count()),
            None => Ok(bound),
        }
    }

    fn convert(
        &mut self,
        name: &str,
        parameter: Parameter,
        (place, node): Argument,
    ) -> Result<Node, SyntaxError> {
        let (wanted, found) = (parameter.value_type(), node.value_type());
        if wanted != found {
            let remedy = match (wanted, found) {
                (Type::Range, Type::Vector) => "; add a range such as [5m]",
                (Type::Vector, Type::Range) => "; apply a function such as sum_over_time first",
                _ => "",
            };
            let reason = format!("{name} needs {wanted} here, but got {found}{remedy}");
            return Err(SyntaxError::at(place, reason));
        }
        match (parameter, node) {
            (Parameter::Pattern, Node::String(pattern)) => {
                Ok(Node::Pattern(self.regex(&pattern, place)?))
            }
            (Parameter::Label | Parameter::Labels, Node::String(label)) if label.is_empty() => {
                let reason = "the name of a label cannot be empty".to_owned();
                Err(SyntaxError::at(place, reason))
            }
            (_, node) => Ok(node),
        }
    }
}
