//! Parses Go templates. No error quotes more than a name, since a template can hold a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;

use super::functions;

/// Also bounds the depth of an expression.
const ACTION_PARTS_MAX: usize = 128;
pub(super) const DEPTH_MAX: usize = 64;

static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"^(?s:"(?:\\.|[^"\\])*"|`[^`]*`|/\*.*?\*/|:=|[(|,=]|\)[.\w]*|-?[$.\w]+)"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// The templates that `define` has named.
pub type Library = BTreeMap<String, Template>;

#[derive(Debug, Default)]
pub struct Template {
    pub(super) nodes: Vec<Node>,
    includes: BTreeSet<String>,
    unknown_function: Option<String>,
}

#[derive(Debug)]
pub(super) enum Node {
    Text(String),
    Print(Expr),
    Declare(String, Expr),
    Assign(String, Expr),
    Include(String, Expr),
    If(Block),
    With(Block),
    Range(Block),
}

#[derive(Debug)]
pub(super) struct Block {
    pub variables: Vec<String>,
    pub subject: Expr,
    pub body: Vec<Node>,
    pub otherwise: Vec<Node>,
}

#[derive(Debug)]
pub(super) enum Expr {
    Text(String),
    Number(i64),
    Bool(bool),
    Dot,
    Variable(String),
    /// A field, or a method with its arguments.
    Member(Box<Expr>, String, Vec<Expr>),
    Call(String, Vec<Expr>),
}

impl Template {
    /// Adds what the text defines to `library`.
    pub fn parse(text: &str, library: &mut Library) -> Result<Template, String> {
        let mut parser = Parser {
            rest: text,
            tokens: Vec::new(),
            template: Template::default(),
            library,
        };
        parser.template(None, 0).map_err(|reason| {
            let read = text.strip_suffix(parser.rest).unwrap_or(text);
            format!("{reason}, near its line {}", read.lines().count().max(1))
        })
    }

    /// Fails if any branch needs a function or a template that does not exist.
    pub fn check(&self, library: &Library) -> Result<(), String> {
        let (mut seen, mut left) = (BTreeSet::new(), vec![self]);
        while let Some(template) = left.pop() {
            if let Some(name) = &template.unknown_function {
                return Err(format!("the function {name} is not supported"));
            }
            for name in template.includes.iter().filter(|name| seen.insert(*name)) {
                let missing =
                    || format!("no file in `templates` defines {name:?}, and none is built in");
                left.push(library.get(name).ok_or_else(missing)?);
            }
        }
        Ok(())
    }
}

struct Parser<'t> {
    rest: &'t str,
    /// The remaining tokens of the current action, in reverse.
    tokens: Vec<&'t str>,
    template: Template,
    library: &'t mut Library,
}

impl<'t> Parser<'t> {
    fn template(&mut self, end: Option<&str>, depth: usize) -> Result<Template, String> {
        let outer = std::mem::take(&mut self.template);
        self.template.nodes = self.nodes(depth)?;
        self.expect(end)?;
        Ok(std::mem::replace(&mut self.template, outer))
    }

    /// Reads up to `else`, `end` or the end of the text.
    fn nodes(&mut self, depth: usize) -> Result<Vec<Node>, String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested deeper than {DEPTH_MAX}"));
        }
        let mut nodes = Vec::new();
        loop {
            self.expect(None)?;
            if self.rest.is_empty() {
                return Ok(nodes);
            }
            nodes.push(Node::Text(self.advance()?.to_owned()));
            match self.tokens.last().copied() {
                None => {}
                Some("else" | "end") => return Ok(nodes),
                Some("if" | "with" | "range") => nodes.push(self.block(depth + 1)?),
                Some("define") => {
                    let name = self.name()?;
                    let template = self.template(Some("end"), depth + 1)?;
                    self.library.insert(name, template);
                }
                Some(_) => nodes.push(self.statement()?),
            }
        }
    }

    /// Splits the next action into tokens, and returns the text before it.
    fn advance(&mut self) -> Result<&'t str, String> {
        let Some((mut text, mut rest)) = self.rest.split_once("{{") else {
            return Ok(std::mem::take(&mut self.rest));
        };
        if let Some(after) = rest.strip_prefix('-')
            && after.starts_with(char::is_whitespace)
        {
            (text, rest) = (text.trim_ascii_end(), after);
        }
        let mut parts = 0;
        while parts <= ACTION_PARTS_MAX {
            rest = rest.trim_start();
            self.rest = rest;
            let trimmed = rest.strip_prefix("-}}").map(str::trim_ascii_start);
            if let Some(after) = trimmed.or(rest.strip_prefix("}}")) {
                self.rest = after;
                self.tokens.reverse();
                return Ok(text);
            }
            let found = TOKEN.find(rest);
            let found = found.ok_or("an action has a stray character, or no }}")?;
            let token;
            (token, rest) = rest.split_at(found.end());
            parts += match token.starts_with(['"', '`', '/']) {
                true => 1,
                false => token.matches('.').count().max(1),
            };
            self.tokens
                .extend(Some(token).filter(|it| !it.starts_with('/')));
        }
        Err(format!("an action has more than {ACTION_PARTS_MAX} parts"))
    }

    fn take(&mut self, token: &str) -> bool {
        self.tokens.pop_if(|next| *next == token).is_some()
    }

    fn expect(&mut self, token: Option<&str>) -> Result<(), String> {
        match token {
            _ if self.tokens.pop() == token => Ok(()),
            Some(token) => Err(format!("`{token}` is missing")),
            None => Err("there is a stray `end`, `else`, `)` or argument".to_owned()),
        }
    }

    /// Reads `define` or `template`, and the name after it.
    fn name(&mut self) -> Result<String, String> {
        self.tokens.pop();
        match self.operand()? {
            Expr::Text(name) => Ok(name),
            _ => Err("the name of a template needs quotes".to_owned()),
        }
    }

    fn statement(&mut self) -> Result<Node, String> {
        Ok(match *self.tokens.as_slice() {
            [.., "template"] => {
                let name = self.name()?;
                self.template.includes.insert(name.clone());
                match self.tokens.is_empty() {
                    true => Node::Include(name, Expr::Text(String::new())),
                    false => Node::Include(name, self.pipeline()?),
                }
            }
            [.., sign @ (":=" | "="), name] => {
                self.tokens.truncate(self.tokens.len() - 2);
                let node = if sign == "=" {
                    Node::Assign
                } else {
                    Node::Declare
                };
                node(name.to_owned(), self.pipeline()?)
            }
            _ => Node::Print(self.pipeline()?),
        })
    }

    fn block(&mut self, depth: usize) -> Result<Node, String> {
        let node = match self.tokens.pop() {
            Some("if") => Node::If,
            Some("with") => Node::With,
            _ => Node::Range,
        };
        let mut variables = Vec::new();
        while let [.., "," | ":=", name] = *self.tokens.as_slice() {
            variables.push(name.to_owned());
            self.tokens.truncate(self.tokens.len() - 2);
        }
        let mut block = Block {
            variables,
            subject: self.pipeline()?,
            body: self.nodes(depth)?,
            otherwise: Vec::new(),
        };
        if self.take("else") {
            if let Some(&("if" | "with")) = self.tokens.last() {
                block.otherwise.push(self.block(depth + 1)?);
                return Ok(node(block));
            }
            block.otherwise = self.nodes(depth)?;
        }
        self.expect(Some("end"))?;
        Ok(node(block))
    }

    /// The value of each command becomes the last argument of the next.
    fn pipeline(&mut self) -> Result<Expr, String> {
        let mut piped = None;
        loop {
            let (mut command, mut given) = (self.operand()?, Vec::new());
            while (self.tokens.last()).is_some_and(|next| !next.starts_with(['|', ')'])) {
                given.push(self.operand()?);
            }
            given.extend(piped);
            match &mut command {
                Expr::Call(_, arguments) | Expr::Member(_, _, arguments) => arguments.extend(given),
                _ if given.is_empty() => {}
                _ => return Err("only a function takes arguments".to_owned()),
            }
            if !self.take("|") {
                return Ok(command);
            }
            piped = Some(command);
        }
    }

    fn operand(&mut self) -> Result<Expr, String> {
        let token = self.tokens.pop().ok_or("a value is missing")?;
        let (head, mut path) = token.split_once('.').unwrap_or((token, ""));
        let base = match token.chars().next() {
            Some('`') => return Ok(Expr::Text(token.trim_matches('`').to_owned())),
            Some('"') => {
                let text = serde_json::from_str(token).or(Err("a string cannot be read"))?;
                return Ok(Expr::Text(text));
            }
            Some('-' | '0'..='9') => {
                let number = token.parse::<f64>().ok().filter(|it| it.fract() == 0.0);
                return Ok(Expr::Number(number.ok_or("a number is not whole")? as i64));
            }
            Some('(') => {
                let inner = self.pipeline()?;
                let closing = self.tokens.pop().and_then(|it| it.strip_prefix(')'));
                path = closing.ok_or("`)` is missing")?;
                inner
            }
            Some('.') => Expr::Dot,
            Some('$') => Expr::Variable(head.to_owned()),
            _ if matches!(head, "true" | "false") => Expr::Bool(head == "true"),
            _ => {
                if !functions::exists(head) {
                    self.template.unknown_function = Some(head.to_owned());
                }
                Expr::Call(head.to_owned(), Vec::new())
            }
        };
        let names = path.split('.').filter(|name| !name.is_empty());
        Ok(names.fold(base, |of, name| {
            Expr::Member(of.into(), name.to_owned(), Vec::new())
        }))
    }
}
