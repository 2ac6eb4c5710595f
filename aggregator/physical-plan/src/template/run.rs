//! Renders a template, with limits on its steps and nesting depth.

use super::functions::{self, Patterns};
use super::parse::{Block, DEPTH_MAX, Expr, Library, Node, Template};
use super::value::{Origin, Value};

const STEPS_MAX: usize = 250_000;
const REGEX_STEPS: usize = 100;
/// The number of bytes of an evaluated value that count as one extra step.
const STEP_BYTES: usize = 128;
const NO_LIST: &str = "range needs a list, labels or annotations";

/// A callback that receives a piece of the output, and returns false once the output is full.
type Write<'w> = &'w mut dyn FnMut(&str, Origin) -> bool;

impl Template {
    /// Renders to `write`. `data` is the initial value of `.`, and has a field for each
    /// placeholder.
    pub fn render(
        &self,
        library: &Library,
        data: &Value<'_>,
        write: Write<'_>,
    ) -> Result<(), String> {
        let mut run = Run::new(library, data, write);
        run.has_prometheus_title = self.has_prometheus_title;
        run.nodes(&self.nodes, data, 0)
    }

    /// Rejects a literal `printf` format or `range` subject that would fail with any data.
    pub fn check_literals(&self) -> Result<(), String> {
        let (mut nodes, mut exprs) = (Vec::from_iter(&self.nodes), Vec::new());
        while let Some(node) = nodes.pop() {
            match node {
                Node::Text(_) => {}
                Node::Range(Block {
                    subject: Expr::Text(_) | Expr::Number(_) | Expr::Bool(_),
                    ..
                }) => return Err(NO_LIST.to_owned()),
                Node::If(block) | Node::With(block) | Node::Range(block) => {
                    exprs.push(&block.subject);
                    nodes.extend(block.body.iter().chain(&block.otherwise));
                }
                Node::Print(it)
                | Node::Declare(_, it)
                | Node::Assign(_, it)
                | Node::Include(_, it) => {
                    exprs.push(it);
                }
            }
        }
        while let Some(expr) = exprs.pop() {
            match expr {
                Expr::Call(name, arguments) => {
                    if let ("printf", [Expr::Text(format), values @ ..]) = (&**name, &arguments[..])
                    {
                        functions::check_format(format, values.len())?;
                    }
                    exprs.extend(arguments);
                }
                Expr::Placeholder(_, arguments) => exprs.extend(arguments),
                Expr::Member(of, _, arguments) => exprs.extend(arguments.iter().chain([&**of])),
                _ => {}
            }
        }
        Ok(())
    }

    /// Renders with `sample` as data, and fails only if the template reads an unknown field.
    pub fn check_fields(&self, sample: &Value<'_>) -> Result<(), String> {
        let (library, mut discard) = (Library::new(), |_: &str, _| true);
        let mut run = Run::new(&library, sample, &mut discard);
        let rendered = run.nodes(&self.nodes, sample, 0);
        if run.lacks_field { rendered } else { Ok(()) }
    }
}

struct Run<'t, 'm> {
    library: &'t Library,
    data: &'t Value<'m>,
    /// The variables in scope, innermost last.
    variables: Vec<(&'t str, Value<'m>)>,
    write: Write<'t>,
    has_room: bool,
    steps: usize,
    patterns: Patterns,
    lacks_field: bool,
    has_prometheus_title: bool,
}

impl<'t, 'm> Run<'t, 'm> {
    fn new(library: &'t Library, data: &'t Value<'m>, write: Write<'t>) -> Self {
        Run {
            library,
            data,
            variables: vec![("$", data.clone())],
            write,
            has_room: true,
            steps: 0,
            patterns: Patterns::new(),
            lacks_field: false,
            has_prometheus_title: false,
        }
    }

    fn charge(&mut self, steps: usize) -> Result<(), String> {
        self.steps += steps;
        match self.steps > STEPS_MAX {
            true => Err(format!("it takes more than {STEPS_MAX} steps")),
            false => Ok(()),
        }
    }

    fn nodes(&mut self, nodes: &'t [Node], dot: &Value<'m>, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested deeper than {DEPTH_MAX}"));
        }
        for node in nodes {
            if !self.has_room {
                break;
            }
            self.charge(1)?;
            self.node(node, dot, depth + 1)?;
        }
        Ok(())
    }

    fn node(&mut self, node: &'t Node, dot: &Value<'m>, depth: usize) -> Result<(), String> {
        match node {
            Node::Text(text) => self.has_room = (self.write)(text, Origin::Operator),
            Node::Print(expr) => {
                for (text, origin) in self.evaluate(expr, dot)?.pieces()? {
                    self.has_room = self.has_room && (self.write)(&text, origin);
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
        block: &'t Block,
        dot: &Value<'m>,
        depth: usize,
    ) -> Result<(), String> {
        let subject = self.evaluate(&block.subject, dot)?;
        let mut run = |nodes: &'t [Node], dot: &Value<'m>, values: &[&Value<'m>]| {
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
            (_, Value::List(items)) => (items.iter().zip(0_u32..)).try_for_each(|(item, at)| {
                run(&block.body, item, &[item, &Value::Number(at.into())])
            }),
            (_, Value::Map(map)) => map.iter().try_for_each(|(name, text)| {
                let item = Value::foreign(*text);
                run(&block.body, &item, &[&item, &Value::foreign(*name)])
            }),
            (_, Value::Row(members)) => members.iter().try_for_each(|(name, item)| {
                run(&block.body, item, &[item, &Value::foreign(name)])
            }),
            _ => Err(NO_LIST.to_owned()),
        }
    }

    fn variable(&mut self, name: &str) -> Result<&mut Value<'m>, String> {
        let found = self.variables.iter_mut().rfind(|it| it.0 == name);
        Ok(&mut found.ok_or_else(|| format!("{name} is not defined"))?.1)
    }

    fn all(&mut self, exprs: &'t [Expr], dot: &Value<'m>) -> Result<Vec<Value<'m>>, String> {
        let mut values = Vec::new();
        for expr in exprs {
            values.push(self.evaluate(expr, dot)?);
        }
        Ok(values)
    }

    fn evaluate(&mut self, expr: &'t Expr, dot: &Value<'m>) -> Result<Value<'m>, String> {
        let value = match expr {
            Expr::Text(text) => Value::own(text),
            Expr::Number(number) => Value::Number(*number),
            Expr::Bool(flag) => Value::Bool(*flag),
            Expr::Dot => dot.clone(),
            Expr::Variable(name) => self.variable(name)?.clone(),
            Expr::Placeholder(name, arguments) => {
                let found = self.data.member(name, &self.all(arguments, dot)?);
                found.ok_or_else(|| format!("{name} is not defined"))?
            }
            Expr::Member(of, name, arguments) => {
                let found = (self.evaluate(of, dot)?).member(name, &self.all(arguments, dot)?);
                self.lacks_field = found.is_none();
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
            Expr::Call(name, arguments) => {
                let is_capitalize = name == "title" && self.has_prometheus_title;
                let function = if is_capitalize { "capitalize" } else { name };
                functions::call(function, &self.all(arguments, dot)?, &mut self.patterns)
                    .ok_or_else(|| format!("{name} does not support its arguments"))?
            }
        };
        let steps = match expr {
            Expr::Call(name, _) if name == "match" || name == "reReplaceAll" => REGEX_STEPS,
            _ => 1,
        };
        self.charge(steps + value.bytes() / STEP_BYTES)?;
        Ok(value)
    }
}
