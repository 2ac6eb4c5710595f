//! Runs a template, within bounds on its work and its output.

use std::collections::BTreeMap;

use super::functions;
use super::parse::{Block, DEPTH_MAX, Expr, Library, Node, Template};
use super::value::{Data, Origin, Value};
use crate::template::{Place, Writer};

const STEPS_MAX: usize = 250_000;
const REGEX_STEPS: usize = 100;
/// So much of a value counts as one more step.
const STEP_BYTES: usize = 128;

/// How the texts of alerts are written.
#[derive(Clone, Copy)]
pub struct Markup {
    pub escape: fn(&str, Place) -> String,
    /// The output ends with an ellipsis once it is longer.
    pub bytes_max: usize,
    /// The output is a URL. It is empty if an alert gives it another scheme than HTTP.
    pub is_link: bool,
}

pub fn render<'m>(
    template: &'m Template,
    library: &'m Library,
    data: &'m Data<'m>,
    markup: Markup,
) -> Result<String, String> {
    let mut run = Run {
        library,
        data,
        markup,
        variables: vec![("$", Value::Message)],
        of_message: BTreeMap::new(),
        output: Writer::default(),
        steps: 0,
    };
    run.nodes(&template.nodes, &Value::Message, 0)?;
    if run.is_full() {
        // Not all alerts have room, so resolved ones must not crowd out those that fire.
        let alerts = Value::List(data.message.by_importance().map(Value::Alert).collect());
        run.of_message.insert("Alerts", Some(alerts));
        (run.output, run.steps) = (Writer::default(), 0);
        run.nodes(&template.nodes, &Value::Message, 0)?;
        let count = data.message.alerts.len();
        run.output.own(&format!("… (alerts: {count})"));
    }
    if markup.is_link && !run.output.is_safe_link() {
        return Ok(String::new());
    }
    Ok(run.output.text)
}

struct Run<'m> {
    library: &'m Library,
    data: &'m Data<'m>,
    markup: Markup,
    /// The innermost come last.
    variables: Vec<(&'m str, Value<'m>)>,
    /// The fields of the message are kept, because each reads all alerts.
    of_message: BTreeMap<&'m str, Option<Value<'m>>>,
    output: Writer,
    steps: usize,
}

impl<'m> Run<'m> {
    fn is_full(&self) -> bool {
        self.output.text.len() > self.markup.bytes_max
    }

    fn charge(&mut self, steps: usize) -> Result<(), String> {
        self.steps += steps;
        match self.steps > STEPS_MAX {
            true => Err(format!("it takes more than {STEPS_MAX} steps")),
            false => Ok(()),
        }
    }

    fn nodes(&mut self, nodes: &'m [Node], dot: &Value<'m>, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested deeper than {DEPTH_MAX}"));
        }
        for node in nodes {
            if self.is_full() {
                break;
            }
            self.charge(1)?;
            self.node(node, dot, depth + 1)?;
        }
        Ok(())
    }

    fn node(&mut self, node: &'m Node, dot: &Value<'m>, depth: usize) -> Result<(), String> {
        match node {
            Node::Text(text) => self.output.own(text),
            Node::Print(expr) => {
                for (text, origin) in self.evaluate(expr, dot)?.pieces()? {
                    match origin {
                        _ if self.is_full() => break,
                        Origin::Operator => self.output.own(&text),
                        Origin::Alert => self.output.value(&text, self.markup.escape),
                    }
                }
            }
            Node::Declare(name, expr) => {
                let value = self.evaluate(expr, dot)?;
                self.variables.push((name, value));
            }
            Node::Assign(name, expr) => *self.variable(name)? = self.evaluate(expr, dot)?,
            Node::Include(name, expr) => {
                let template = self.library.get(name).ok_or("a template is not defined")?;
                let dot = self.evaluate(expr, dot)?;
                let outer = std::mem::replace(&mut self.variables, vec![("$", dot.clone())]);
                self.nodes(&template.nodes, &dot, depth)?;
                self.variables = outer;
            }
            Node::If(block) | Node::With(block) | Node::Range(block) => {
                self.block(node, block, dot, depth)?;
            }
        }
        Ok(())
    }

    fn block(
        &mut self,
        node: &Node,
        block: &'m Block,
        dot: &Value<'m>,
        depth: usize,
    ) -> Result<(), String> {
        let subject = self.evaluate(&block.subject, dot)?;
        let mut run = |nodes: &'m [Node], dot: &Value<'m>, values: &[&Value<'m>]| {
            let count = self.variables.len();
            let names = block.variables.iter().rev().map(String::as_str);
            self.variables
                .extend(names.zip(values.iter().copied().cloned()));
            let result = self.nodes(nodes, dot, depth);
            self.variables.truncate(count);
            result
        };
        match (node, &subject) {
            _ if !subject.is_true() => run(&block.otherwise, dot, &[&subject]),
            (Node::If(_), _) => run(&block.body, dot, &[&subject]),
            (Node::With(_), _) => run(&block.body, &subject, &[&subject]),
            (_, Value::List(items)) => (items.iter().zip(0..))
                .try_for_each(|(item, at)| run(&block.body, item, &[item, &Value::Number(at)])),
            (_, Value::Map(map)) => map.iter().try_for_each(|(name, text)| {
                let item = Value::foreign(*text);
                run(&block.body, &item, &[&item, &Value::foreign(*name)])
            }),
            _ => Err("range needs a list, labels or annotations".to_owned()),
        }
    }

    fn variable(&mut self, name: &str) -> Result<&mut Value<'m>, String> {
        let found = self.variables.iter_mut().rfind(|it| it.0 == name);
        Ok(&mut found.ok_or_else(|| format!("{name} is not defined"))?.1)
    }

    fn all(&mut self, exprs: &'m [Expr], dot: &Value<'m>) -> Result<Vec<Value<'m>>, String> {
        let mut values = Vec::new();
        for expr in exprs {
            values.push(self.evaluate(expr, dot)?);
        }
        Ok(values)
    }

    fn evaluate(&mut self, expr: &'m Expr, dot: &Value<'m>) -> Result<Value<'m>, String> {
        let value = match expr {
            Expr::Text(text) => Value::own(text),
            Expr::Number(number) => Value::Number(*number),
            Expr::Bool(flag) => Value::Bool(*flag),
            Expr::Dot => dot.clone(),
            Expr::Variable(name) => self.variable(name)?.clone(),
            Expr::Member(of, name, arguments) => {
                let (of, arguments) = (self.evaluate(of, dot)?, self.all(arguments, dot)?);
                let find = || of.member(name, &arguments, self.data);
                let found = match of {
                    Value::Message => self.of_message.entry(name).or_insert_with(find).clone(),
                    _ => find(),
                };
                found.ok_or_else(|| format!(".{name} is not available where it is used"))?
            }
            Expr::Call(name, arguments) if name == "and" || name == "or" => {
                let mut last = Value::Bool(false);
                for argument in arguments {
                    last = self.evaluate(argument, dot)?;
                    if last.is_true() == (name == "or") {
                        break;
                    }
                }
                last
            }
            Expr::Call(name, arguments) => functions::call(name, &self.all(arguments, dot)?)
                .ok_or_else(|| format!("{name} does not support its arguments"))?,
        };
        let steps = match expr {
            Expr::Call(name, _) if name == "match" || name == "reReplaceAll" => REGEX_STEPS,
            _ => 1,
        };
        self.charge(steps + value.bytes() / STEP_BYTES)?;
        Ok(value)
    }
}
