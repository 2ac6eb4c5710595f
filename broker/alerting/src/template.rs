//! A receiver's `title` and `text`, with placeholders like those of annotations.
//!
//! The template itself is the operator's, and may have markup. What fills it comes from rules and
//! records, so it is escaped for the place where it stands.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::alert::Change;
use super::alert::bounds::truncated;

const TEMPLATE_BYTES_MAX: usize = 4_096;
/// What is encoded in a part of a URL.
pub(crate) const IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// What is encoded in a whole URL, so that it cannot end a link in any markup.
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
const PLACEHOLDERS: &str = "$labels.NAME, $annotations.NAME, $values.COLUMN, $value, $summary, \
                            $status, $firing, $resolved, $link and $runbook";

#[derive(Debug, Clone, Default)]
pub struct Templates {
    pub title: Option<Template>,
    /// Rendered for each alert.
    pub text: Option<Template>,
}

#[derive(Debug, Clone)]
pub struct Template {
    /// Each placeholder with the text before it.
    pieces: Vec<(String, Field)>,
    end: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Field {
    Label(String),
    Annotation(String),
    Column(String),
    Value,
    Summary,
    Runbook,
    Status,
    /// The number of alerts in the message that fire.
    Firing,
    Resolved,
    Link,
}

/// Where a placeholder stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Prose,
    /// Between backticks.
    Code,
    /// Between triple backticks.
    Block,
    /// It is a URL or a part of one, and is percent-encoded already.
    Url,
}

impl Template {
    pub fn parse(text: &str) -> Result<Template, String> {
        if text.len() > TEMPLATE_BYTES_MAX {
            return Err(format!("is longer than {TEMPLATE_BYTES_MAX} bytes"));
        }
        let (mut pieces, mut rest) = (Vec::new(), text.trim_end());
        while let Some((before, after)) = rest.split_once("{{") {
            let (inside, behind) = after
                .split_once("}}")
                .ok_or("'{{' needs a '}}' behind it")?;
            pieces.push((before.to_owned(), Field::parse(inside.trim())?));
            rest = behind;
        }
        let end = rest.to_owned();
        Ok(Template { pieces, end })
    }

    /// The values share `bytes_max` equally. They are truncated before they are escaped, because a
    /// truncated escape would be markup.
    pub fn render(
        &self,
        value: impl Fn(&Field) -> String,
        escape: impl Fn(&str, Place) -> String,
        bytes_max: usize,
    ) -> String {
        let mut output = Writer::default();
        for (before, field) in &self.pieces {
            let value = match field {
                // The link has its own size limit, and would break if truncated.
                Field::Link => value(field),
                _ => truncated(&value(field), bytes_max / self.pieces.len()),
            };
            output.own(before);
            let was_in_url = output.is_in_url;
            // Text that follows directly continues that URL.
            output.is_in_url |= matches!(field, Field::Link | Field::Runbook);
            output.value(&value, |value, place| match (field, place) {
                (Field::Link | Field::Runbook, _) => escape(value, place),
                _ if was_in_url => escape(&utf8_percent_encode(value, IN_URL).to_string(), place),
                (_, Place::Url) => escape(&as_url(value), place),
                (Field::Annotation(_) | Field::Summary, _) => by_line(value, place, &escape),
                _ => escape(value, place),
            });
        }
        output.text + &self.end
    }
}

/// The output of a template, which knows the [`Place`] of the next value.
#[derive(Default)]
pub struct Writer {
    pub text: String,
    is_in_url: bool,
    is_in_code: bool,
    is_fenced: bool,
    /// Where the first value begins.
    own_until: Option<usize>,
}

impl Writer {
    /// Appends the template's own text.
    pub fn own(&mut self, text: &str) {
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

    pub fn value(&mut self, value: &str, escape: impl Fn(&str, Place) -> String) {
        // The targets of links in Slack and in Markdown.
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

    /// True for an HTTP URL, and if the template's own text has chosen the scheme.
    pub fn is_safe_link(&self) -> bool {
        let has_scheme = |end| self.text.get(..end).is_some_and(|it| it.contains(':'));
        is_http(self.text.trim_start()) || self.own_until.is_none_or(has_scheme)
    }
}

/// Escapes a value and keeps its line breaks, except where they would end its place.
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

impl Field {
    fn parse(text: &str) -> Result<Field, String> {
        let is_name = |name: &str| {
            !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || it == '_')
        };
        let named = text.split_once('.').filter(|(_, name)| is_name(name));
        Ok(match (text, named) {
            (_, Some(("$labels", name))) => Field::Label(name.to_owned()),
            (_, Some(("$annotations", name))) => Field::Annotation(name.to_owned()),
            (_, Some(("$values", name))) => Field::Column(name.to_owned()),
            ("$value", _) => Field::Value,
            ("$summary", _) => Field::Summary,
            ("$runbook", _) => Field::Runbook,
            ("$status", _) => Field::Status,
            ("$firing", _) => Field::Firing,
            ("$resolved", _) => Field::Resolved,
            ("$link", _) => Field::Link,
            _ => {
                return Err(format!(
                    "{text:?} is none of {PLACEHOLDERS}. There are no Go templates outside an \
                     alertmanager.yml: text is repeated for each alert, and $labels in a title are \
                     the common labels"
                ));
            }
        })
    }

    /// Empty if the alert lacks it, or if it is a field of the message.
    pub fn of(&self, change: &Change) -> String {
        let number = |value: Option<&serde_json::Value>| {
            let value = value.filter(|value| !value.is_null());
            value.map_or_else(|| "no data".to_owned(), |it| change.value_text(it))
        };
        match self {
            Self::Label(name) => change.label(name).unwrap_or_default().to_owned(),
            Self::Annotation(name) => change.annotations.get(name).cloned().unwrap_or_default(),
            Self::Column(name) => number(change.values.get(name)),
            Self::Value => number(Some(&change.value)),
            Self::Summary => change.summary(),
            Self::Runbook => runbook(change).unwrap_or_default(),
            Self::Status | Self::Firing | Self::Resolved | Self::Link => String::new(),
        }
    }
}

/// The annotation `runbook_url` or `runbook`, if it is an HTTP URL.
pub fn runbook(change: &Change) -> Option<String> {
    let written = ["runbook_url", "runbook"].into_iter();
    let mut written = written.filter_map(|name| Some(change.annotations.get(name)?.trim()));
    written.find(|url| is_http(url)).map(as_url)
}

/// For formats without markup: a value stays on its line.
pub fn as_text(value: &str, _: Place) -> String {
    value.replace(char::is_control, " ")
}
