//! Renders the templates of receivers, and writes their output.
//!
//! The template text is the operator's, and may contain markup. Substituted values come from rules
//! and records, so they are escaped according to their context.

use percent_encoding::{AsciiSet, utf8_percent_encode};
use streamgauge_logical_plan::expression::CompileError;
use streamgauge_physical_plan::template::{IN_URL, Library, Origin, Template, Value};
use streamgauge_process::logging;

use super::alert::Change;
use super::alert::bounds::truncated;

const TEMPLATE_BYTES_MAX: usize = 4_096;
/// The characters to percent-encode in a whole URL, so that it cannot end a link in any markup.
pub const URL: &AsciiSet = &IN_URL
    .remove(b':')
    .remove(b'/')
    .remove(b'?')
    .remove(b'#')
    .remove(b'&')
    .remove(b'=')
    .remove(b'%')
    .remove(b'+')
    .remove(b',')
    .remove(b';');
const PLACEHOLDERS: &str = "$labels.NAME, $annotations.NAME, $values.COLUMN, $labels, \
    $annotations, $value, $summary, $status, $firing, $resolved, $link, $runbook";

/// A native receiver's `title` and `text`.
#[derive(Debug, Clone, Default)]
pub struct Templates {
    pub title: Option<Template>,
    /// The template that is rendered once for each alert.
    pub text: Option<Template>,
}

/// How a template's output is escaped and limited.
#[derive(Clone, Copy)]
pub struct Markup {
    pub escape: fn(&str, Place) -> String,
    /// The size limit, beyond which the output ends with an ellipsis.
    pub bytes_max: usize,
    /// Whether the output is a URL. It is cleared if alert data gives it a scheme other than
    /// HTTP(S).
    pub is_link: bool,
}

/// The markup context of a placeholder, which determines how its value is escaped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Prose,
    /// Between backticks.
    Code,
    /// Between triple backticks.
    Block,
    /// Inside a URL. The value is already percent-encoded.
    Url,
}

/// Parses a native receiver's template.
pub fn parse(text: &str) -> Result<Template, String> {
    if text.len() > TEMPLATE_BYTES_MAX {
        return Err(format!("is longer than {TEMPLATE_BYTES_MAX} bytes"));
    }
    let parsed = Template::standalone(text.trim_end(), &|name| match name.split_once('.') {
        Some(("$labels" | "$annotations" | "$values", _)) => Ok(()),
        None if PLACEHOLDERS.split(", ").any(|it| it == name) => Ok(()),
        _ => Err(CompileError::new(format!(
            "{name:?} is none of {PLACEHOLDERS}"
        ))),
    });
    parsed.map_err(|error| error.reason)
}

/// Renders a native receiver's template, or logs the error and returns `None`. `clean` is applied
/// to each value before truncation and `escape`.
///
/// The placeholders share `bytes_max` equally. Values are truncated before they are escaped,
/// because a truncated escape would be markup.
pub fn render(
    template: &Template,
    data: &Value<'_>,
    clean: fn(&str) -> String,
    escape: fn(&str, Place) -> String,
    bytes_max: usize,
) -> Option<String> {
    let share = bytes_max / template.placeholders.len().max(1);
    let (mut output, mut bytes) = (Writer::default(), 0);
    let rendered = template.render(&Library::new(), data, &mut |text, origin| {
        // Never truncate a link. Count only the length of its placeholder against the limit.
        let (value, taken) = match origin {
            Origin::Operator => (text.to_owned(), text.len()),
            Origin::Link => (clean(text), "{{$link}}".len()),
            _ => (truncated(&clean(text), share), text.len().min(share)),
        };
        let was_in_url = output.is_in_url;
        // Text directly after a link is treated as part of its URL.
        output.is_in_url |= matches!(origin, Origin::Link | Origin::Runbook);
        output.write(&value, origin, |value, place| match (origin, place) {
            (Origin::Link | Origin::Runbook, _) => escape(value, place),
            _ if was_in_url => escape(&utf8_percent_encode(value, IN_URL).to_string(), place),
            (_, Place::Url) => escape(&as_url(value), place),
            (Origin::Annotation, _) => by_line(value, place, escape),
            _ => escape(value, place),
        });
        bytes += taken;
        bytes <= TEMPLATE_BYTES_MAX + bytes_max
    });
    let log = |reason| logging::warn!(reason, "a title or text failed; using the default");
    rendered.map_err(log).ok().map(|()| output.text)
}

/// Collects a template's output, and tracks the [`Place`] of the next value.
#[derive(Default)]
pub struct Writer {
    pub text: String,
    is_in_url: bool,
    is_in_code: bool,
    is_fenced: bool,
    /// The offset in `text` of the first substituted value.
    own_until: Option<usize>,
}

impl Writer {
    /// Appends literal template text, and updates the markup context.
    fn own(&mut self, text: &str) {
        for letter in text.chars() {
            self.text.push(letter);
            self.is_in_url &= !letter.is_whitespace() && !"|>)`".contains(letter);
            self.is_in_url |= self.text.ends_with("://");
            if letter == '`' {
                self.is_in_code ^= true;
                self.is_fenced = self.text.ends_with("```");
            }
        }
    }

    pub fn write(&mut self, value: &str, origin: Origin, escape: impl Fn(&str, Place) -> String) {
        if origin == Origin::Operator {
            return self.own(value);
        }
        // Detect a URL used as a link target: after `<` in Slack, or after `](` in Markdown.
        self.is_in_url |= is_http(value) && (self.text.ends_with('<') || self.text.ends_with("]("));
        let place = match (self.is_in_url, self.is_in_code, self.is_fenced) {
            (true, ..) => Place::Url,
            (_, true, true) => Place::Block,
            (_, true, false) => Place::Code,
            _ => Place::Prose,
        };
        self.own_until.get_or_insert(self.text.len());
        self.text.push_str(&escape(value, place));
    }

    /// Whether the output is an HTTP(S) URL, or its scheme comes from the template's literal text.
    pub fn is_safe_link(&self) -> bool {
        let has_scheme = |end| self.text.get(..end).is_some_and(|it| it.contains(':'));
        is_http(self.text.trim_start()) || self.own_until.is_none_or(has_scheme)
    }
}

/// Escapes a value line by line, keeping its line breaks except in a code span or a URL.
pub fn by_line(value: &str, place: Place, escape: impl Fn(&str, Place) -> String) -> String {
    if matches!(place, Place::Code | Place::Url) {
        return escape(value, place);
    }
    let lines = value.split('\n').map(|line| line.trim_end_matches('\r'));
    Vec::from_iter(lines.map(|line| escape(line, place))).join("\n")
}

fn is_http(text: &str) -> bool {
    text.starts_with("https://") || text.starts_with("http://")
}

pub fn as_url(text: &str) -> String {
    utf8_percent_encode(text.trim(), URL).to_string()
}

/// The annotation `runbook_url` or `runbook`, if it is an HTTP URL.
pub fn runbook(change: &Change) -> Option<String> {
    let written = ["runbook_url", "runbook"].into_iter();
    let mut written = written.filter_map(|name| Some(change.annotations.get(name)?.trim()));
    written.find(|url| is_http(url)).map(as_url)
}

/// Escapes a value for plain text: replaces control characters, so that it stays on one line.
pub fn as_text(value: &str, _: Place) -> String {
    value.replace(char::is_control, " ")
}
