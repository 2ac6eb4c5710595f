//! A receiver's `title` and `text`, with placeholders like those of annotations.
//!
//! The template itself is the operator's, and may have markup. What fills it comes from rules and
//! records, so it is escaped for the place where it stands.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::alert::bounds::truncated;
use super::alert::{Change, rounded_text};

const TEMPLATE_BYTES_MAX: usize = 4_096;
/// What is encoded in a part of a URL.
pub(crate) const IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// What is encoded in a whole URL, so that it cannot end a link in any markup.
const URL: &AsciiSet = &IN_URL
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
    pieces: Vec<(String, Field, Place)>,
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
    /// It is a URL or a part of one, and is percent-encoded already.
    Url,
}

impl Template {
    pub fn parse(text: &str) -> Result<Template, String> {
        if text.len() > TEMPLATE_BYTES_MAX {
            return Err(format!("is longer than {TEMPLATE_BYTES_MAX} bytes"));
        }
        let (mut pieces, mut rest, mut own) = (Vec::new(), text.trim_end(), String::new());
        while let Some((before, after)) = rest.split_once("{{") {
            let (inside, behind) = after
                .split_once("}}")
                .ok_or("'{{' needs a '}}' behind it")?;
            let field = Field::parse(inside.trim())?;
            own.push_str(before);
            let place = Place::after(&own);
            if matches!(field, Field::Link | Field::Runbook) {
                // What follows directly continues that URL.
                own.push_str("://");
            }
            pieces.push((before.to_owned(), field, place));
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
        let mut text = String::new();
        for (before, field, place) in &self.pieces {
            let value = match field {
                // The link has its own size limit, and would break if truncated.
                Field::Link => value(field),
                _ => truncated(&value(field), bytes_max / self.pieces.len()),
            };
            text.push_str(before);
            text.push_str(&match (field, place) {
                (Field::Link | Field::Runbook, _) => escape(&value, Place::Url),
                (_, Place::Url) => escape(&utf8_percent_encode(&value, IN_URL).to_string(), *place),
                _ => escape(&value, *place),
            });
        }
        text + &self.end
    }
}

impl Place {
    fn after(text: &str) -> Place {
        let ends_url = |it: char| it.is_whitespace() || "|>)`".contains(it);
        if text
            .rsplit(ends_url)
            .next()
            .is_some_and(|it| it.contains("://"))
        {
            Place::Url
        } else if text.matches('`').count() % 2 == 1 {
            Place::Code
        } else {
            Place::Prose
        }
    }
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
                    "{text:?} is none of {PLACEHOLDERS}. There are no Go templates: text is \
                     repeated for each alert, and $labels in a title are the common labels"
                ));
            }
        })
    }

    /// Empty if the alert lacks it, or if it is a field of the message.
    pub fn of(&self, change: &Change) -> String {
        let number = |value: Option<&serde_json::Value>| {
            let value = value.filter(|value| !value.is_null());
            value.map_or_else(|| "no data".to_owned(), rounded_text)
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
    let url = written.find(|url| url.starts_with("https://") || url.starts_with("http://"))?;
    Some(utf8_percent_encode(url, URL).to_string())
}

/// For formats without markup: a value stays on its line.
pub fn as_text(value: &str, _: Place) -> String {
    value.replace(char::is_control, " ")
}
