//! Parses the files in `templates` and each integration's templates, and warns of invalid ones.

use std::collections::BTreeMap;

use lettre::message::header::HeaderName;
use streamgauge_common::yaml::{Kind, Node};
use streamgauge_physical_plan::template::{Library, Template};

use super::keys::Keys;
use super::{Reader, Scope};
use crate::integration::Content;
use crate::notification::Notification;
use crate::receivers::file::Flag;
use crate::receivers::files::Files;
use crate::receivers::settings::{ConfigError, Notes, read};
use crate::template::{Markup, as_text};

const LIBRARY_BYTES_MAX: usize = 1 << 20;
const LISTS: [&str; 5] = ["fields", "actions", "mrkdwn_in", "links", "images"];
const MAPS: [&str; 3] = ["confirm", "details", "headers"];

pub(super) fn library(patterns: &[Node], files: &mut dyn Files, notes: &mut Notes) -> Library {
    let (mut library, mut bytes) = (Library::new(), 0);
    for pattern in patterns {
        let mut warn = |reason| notes.warn(ConfigError::at(pattern, reason).within("templates"));
        let names = files.matching(&pattern.place.text);
        if names.is_empty() {
            warn(format!("no file matches {}", pattern.place.text));
        }
        for name in names {
            let text = files.read(&name).map_err(&mut warn).unwrap_or_default();
            bytes += text.len();
            if bytes > LIBRARY_BYTES_MAX {
                warn(format!(
                    "{name} and later files exceed {LIBRARY_BYTES_MAX} bytes in all"
                ));
                return library;
            }
            match Template::parse(&text, &mut library) {
                // As in Go, text outside any `define` becomes a template named after the file.
                Ok(own) => {
                    let name = name.rsplit('/').next().unwrap_or_default();
                    library.entry(name.to_owned()).or_insert(own);
                }
                Err(reason) => warn(format!("{name} is read only in part: {reason}")),
            }
        }
    }
    library
}

impl<'f> Reader<'f> {
    pub(super) fn content(&mut self, kind: &str, scope: Scope<'f>, keys: &Keys) {
        let subject = (kind == "email").then_some("subject");
        for name in keys.content.split_whitespace().chain(subject) {
            let content = match scope.own.get(name) {
                Some(node) => self.setting(name, node),
                None => self.redefined_default(kind, name, scope.node),
            };
            (self.integration.content).extend(content.map(|it| (name.to_owned(), it)));
        }
    }

    /// Parses the template of an addressing setting. There is no default, so an error is a fault.
    pub(super) fn address(&mut self, name: &str, text: &str, scope: Scope<'f>) {
        let node = scope.get(name).unwrap_or(scope.node);
        match self.template(name, text, node) {
            Ok(content) => _ = self.integration.content.insert(name.to_owned(), content),
            Err(reason) => self.fault(node, &format!("{name}: {reason}")),
        }
    }

    /// Returns the content for an unset setting if a file in `templates` redefines its Alertmanager
    /// default, such as `slack.default.text`.
    fn redefined_default(&mut self, kind: &str, name: &str, node: &Node) -> Option<Content> {
        let own = format!("{kind}.default.{}", name.replace('_', ""));
        let own = own.replace("clienturl", "clientURL");
        let shared = matches!(name, "title" | "subject" | "description").then_some("__subject");
        let mut names = [own.as_str()].into_iter().chain(shared);
        let defined = names.find(|it| self.library.contains_key(*it))?;
        self.text(name, &format!("{{{{ template {defined:?} . }}}}"), node)
    }

    /// Parses a content setting. Invalid entries of a list or mapping are dropped.
    fn setting(&mut self, name: &str, node: &Node) -> Option<Content> {
        match &node.kind {
            Kind::Null => None,
            Kind::Scalar if matches!(name, "short" | "short_fields" | "link_names") => {
                let Flag(flag) = read(name, node).map_err(|it| self.notes.warn(it)).ok()?;
                Some(Content::Flag(flag))
            }
            Kind::Scalar => self.text(name, &node.place.text, node),
            Kind::List(items) if LISTS.contains(&name) => {
                let items = items.iter().filter_map(|item| self.setting(name, item));
                Some(Content::List(items.collect()))
            }
            Kind::Map(entries) if LISTS.contains(&name) || MAPS.contains(&name) => {
                let mut map = BTreeMap::new();
                for (key, value) in entries {
                    if name == "headers" && !is_header(&key.text) {
                        self.notes.ignore(key);
                    } else if let Some(content) = self.setting(&key.text, value) {
                        map.insert(key.text.clone(), content);
                    } else if LISTS.contains(&name) && !matches!(value.kind, Kind::Null) {
                        // Drop the incomplete item, or the service could reject the whole message.
                        return None;
                    }
                }
                Some(Content::Map(map))
            }
            Kind::List(_) | Kind::Map(_) => {
                let reason = format!("{name} must be a text, and is left out; put it in quotes");
                self.notes.warn(ConfigError::at(node, reason));
                None
            }
        }
    }

    fn text(&mut self, name: &str, text: &str, node: &Node) -> Option<Content> {
        let content = self.template(name, text, node).map_err(|reason| {
            let reason =
                format!("{name}: the template cannot run, so the default is used: {reason}");
            self.notes.warn(ConfigError::at(node, reason));
        });
        content.ok()
    }

    fn template(&mut self, name: &str, text: &str, node: &Node) -> Result<Content, String> {
        let template = Template::parse(text, &mut Library::new())?;
        template.check(&self.library)?;
        // If a trial rendering fails, only warn, since the template may work for real alerts.
        if let Err(reason) = try_out(&template, &self.library) {
            let reason = format!(
                "{name}: the template fails for a sample alert, and then the default is used: \
                 {reason}"
            );
            self.notes.warn(ConfigError::at(node, reason));
        }
        Ok(Content::Text(template))
    }
}

/// Whether users may set this mail header. `Content-*` headers follow from the MIME structure.
fn is_header(name: &str) -> bool {
    HeaderName::new_from_ascii(name.to_owned()).is_ok()
        && !name.to_ascii_lowercase().starts_with("content-")
}

fn try_out(template: &Template, library: &Library) -> Result<String, String> {
    let markup = Markup {
        escape: as_text,
        bytes_max: LIBRARY_BYTES_MAX,
        is_link: false,
    };
    Notification::sample().renderer(library)(template, markup)
}
