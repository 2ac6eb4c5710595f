//! Parses Go templates. Errors quote at most a name, since a template may contain a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;
use streamgauge_logical_plan::expression::CompileError;

use super::functions;

/// The maximum number of parts in one action. This also bounds the depth of an expression.
const ACTION_PARTS_MAX: usize = 128;
pub(super) const DEPTH_MAX: usize = 64;

static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?xs) ^(?: "(?:\\.|[^"\\])*" | `[^`]*` | /\*.*?\*/ | := | [(|,=] | \)[.\w]*
        | -?[0-9][0-9.]*[eE][-+][0-9]+ | -?[$.\w[\S--\x00-\x7F]]+ )"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// The templates declared with `define`, by name.
pub type Library = BTreeMap<String, Template>;

/// A callback that rejects the name of a placeholder that the data will not provide.
type Check<'c> = &'c dyn Fn(&str) -> Result<(), CompileError>;

#[derive(Debug, Clone, Default)]
pub struct Template {
    pub nodes: Vec<Node>,
    /// Each use of a variable that the text does not declare, such as `$value` or `$labels.shop`.
    pub placeholders: Vec<String>,
    /// True to use Prometheus' `title`, which keeps capitals inside a word, unlike Alertmanager's.
    pub has_prometheus_title: bool,
    includes: BTreeSet<String>,
    unknown_function: Option<String>,
}

#[derive(Debug, Clone)]
pub enum Node {
    Text(String),
    Print(Expr),
    Declare(String, Expr),
    Assign(String, Expr),
    Include(String, Expr),
    If(Block),
    With(Block),
    Range(Block),
}

#[derive(Debug, Clone)]
pub struct Block {
    pub variables: Vec<String>,
    pub subject: Expr,
    pub body: Vec<Node>,
    pub otherwise: Vec<Node>,
}

#[derive(Debug, Clone)]
pub enum Expr {
    Text(String),
    Number(f64),
    Bool(bool),
    Dot,
    Variable(String),
    Placeholder(String, Vec<Expr>),
    /// A field, or a method with its arguments.
    Member(Box<Expr>, String, Vec<Expr>),
    Call(String, Vec<Expr>),
}

impl Template {
    /// Parses `text`, and adds the templates it defines to `library`. Placeholders are not checked.
    pub fn parse(text: &str, library: &mut Library) -> Result<Template, String> {
        let parsed = Template::read(text, library, &|_| Ok(()));
        parsed.map_err(|error| format!("{error}, near its line {}", error.line))
    }

    /// Parses and checks a text that has no library.
    pub fn standalone(text: &str, check: Check<'_>) -> Result<Template, CompileError> {
        let template = Template::read(text, &mut Library::new(), check)?;
        template.check(&Library::new()).map_err(CompileError::new)?;
        Ok(template)
    }

    fn read(text: &str, library: &mut Library, check: Check<'_>) -> Result<Template, CompileError> {
        let mut parser = Parser {
            rest: text,
            action: text,
            tokens: Vec::new(),
            declared: Vec::new(),
            template: Template::default(),
            library,
            check,
            suggestion: None,
        };
        parser.template(None, 0).map_err(|reason| {
            let before = text.strip_suffix(parser.action).unwrap_or_default();
            let line = before.rsplit('\n').next().unwrap_or_default();
            CompileError {
                reason,
                line: before.matches('\n').count() + 1,
                column: line.chars().count() + 1,
                suggestion: parser.suggestion,
            }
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
                let missing = || format!("no template file defines {name:?}, and none is built in");
                left.push(library.get(name).ok_or_else(missing)?);
            }
        }
        Ok(())
    }
}

struct Parser<'t> {
    rest: &'t str,
    /// The text from the start of the current action, used to locate errors.
    action: &'t str,
    /// The remaining tokens of the current action, in reverse.
    tokens: Vec<&'t str>,
    /// The variables in scope.
    declared: Vec<&'t str>,
    template: Template,
    library: &'t mut Library,
    check: Check<'t>,
    /// The suggestion from a failed `check`, to attach to the parse error.
    suggestion: Option<String>,
}

impl<'t> Parser<'t> {
    fn template(&mut self, end: Option<&str>, depth: usize) -> Result<Template, String> {
        let outer = std::mem::take(&mut self.template);
        let declared = std::mem::replace(&mut self.declared, vec!["$"]);
        self.template.nodes = self.nodes(depth)?;
        self.declared = declared;
        self.expect(end)?;
        Ok(std::mem::replace(&mut self.template, outer))
    }

    /// Parses nodes up to `else`, `end` or the end of the text.
    fn nodes(&mut self, depth: usize) -> Result<Vec<Node>, String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested deeper than {DEPTH_MAX}"));
        }
        let (mut nodes, scope) = (Vec::new(), self.declared.len());
        loop {
            self.expect(None)?;
            if self.rest.is_empty() {
                break;
            }
            nodes.push(Node::Text(self.advance()?.to_owned()));
            match self.tokens.last().copied() {
                None => {}
                Some("else" | "end") => break,
                Some("if" | "with" | "range") => nodes.push(self.block(depth + 1)?),
                Some("define") => {
                    let name = self.name()?;
                    let template = self.template(Some("end"), depth + 1)?;
                    self.library.insert(name, template);
                }
                Some(_) => nodes.push(self.statement()?),
            }
        }
        self.declared.truncate(scope);
        Ok(nodes)
    }

    /// Splits the next action into tokens, and returns the text before it.
    fn advance(&mut self) -> Result<&'t str, String> {
        let Some((mut text, mut rest)) = self.rest.split_once("{{") else {
            return Ok(std::mem::take(&mut self.rest));
        };
        self.action = self.rest.strip_prefix(text).unwrap_or_default();
        if let Some(after) = rest.strip_prefix('-')
            && after.starts_with(char::is_whitespace)
        {
            (text, rest) = (text.trim_ascii_end(), after);
        }
        let mut parts = 0;
        while parts <= ACTION_PARTS_MAX {
            rest = rest.trim_start();
            let trimmed = rest.strip_prefix("-}}").map(str::trim_ascii_start);
            if let Some(after) = trimmed.or(rest.strip_prefix("}}")) {
                self.rest = after;
                self.tokens.reverse();
                return Ok(text);
            }
            let found = TOKEN.find(rest);
            let found = found.ok_or("'{{' needs a '}}' behind it, and no stray character")?;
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

    /// Consumes `define` or `template`, and returns the quoted name that follows.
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
                let value = self.pipeline()?;
                self.declared.extend((sign == ":=").then_some(name));
                match sign {
                    "=" => Node::Assign(name.to_owned(), value),
                    _ => Node::Declare(name.to_owned(), value),
                }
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
        let (mut variables, scope) = (Vec::new(), self.declared.len());
        while let [.., "," | ":=", name] = *self.tokens.as_slice() {
            variables.push(name);
            self.tokens.truncate(self.tokens.len() - 2);
        }
        let subject = self.pipeline()?;
        self.declared.extend(&variables);
        let (body, has_else) = (self.nodes(depth)?, self.take("else"));
        let otherwise = match self.tokens.last() {
            Some(&("if" | "with")) if has_else => vec![self.block(depth + 1)?],
            _ => {
                let nodes = has_else.then(|| self.nodes(depth)).transpose()?;
                self.expect(Some("end"))?;
                nodes.unwrap_or_default()
            }
        };
        self.declared.truncate(scope);
        Ok(node(Block {
            variables: variables.into_iter().map(str::to_owned).collect(),
            subject,
            body,
            otherwise,
        }))
    }

    /// Parses a pipeline, in which each command's value becomes the last argument of the next.
    fn pipeline(&mut self) -> Result<Expr, String> {
        let mut piped = None;
        loop {
            let (mut command, mut given) = (self.operand()?, Vec::new());
            while (self.tokens.last()).is_some_and(|next| !next.starts_with(['|', ')'])) {
                given.push(self.operand()?);
            }
            given.extend(piped);
            match &mut command {
                Expr::Call(_, all) | Expr::Member(_, _, all) | Expr::Placeholder(_, all) => {
                    all.extend(given)
                }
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
                let number = token.parse::<f64>().ok().filter(|it| it.is_finite());
                return Ok(Expr::Number(number.ok_or("a number cannot be read")?));
            }
            Some('(') => {
                let inner = self.pipeline()?;
                let closing = self.tokens.pop().and_then(|it| it.strip_prefix(')'));
                path = closing.ok_or("`)` is missing")?;
                inner
            }
            Some('.') => Expr::Dot,
            Some('$') if self.declared.contains(&head) => Expr::Variable(head.to_owned()),
            Some('$') => {
                path = path.split_once('.').map_or("", |it| it.1);
                let name = token.strip_suffix(path).unwrap_or(token);
                let name = name.trim_end_matches('.');
                if let Err(error) = (self.check)(name) {
                    self.suggestion = error.suggestion;
                    return Err(error.reason);
                }
                self.template.placeholders.push(name.to_owned());
                Expr::Placeholder(name.to_owned(), Vec::new())
            }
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
