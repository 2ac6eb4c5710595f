//! Helpers that read the YAML of routes, inhibit rules and intervals, with line numbers in errors.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_common::yaml::{Kind, Node, items};
use streamgauge_logical_plan::declaration::Text;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConfigError {
    pub line: usize,
    pub reason: String,
}

impl ConfigError {
    pub fn at(node: &Node, reason: impl Into<String>) -> ConfigError {
        ConfigError {
            line: node.place.line,
            reason: reason.into(),
        }
    }

    pub fn within(self, section: &str) -> ConfigError {
        let reason = format!("{section}: {}", self.reason);
        ConfigError { reason, ..self }
    }
}

/// A file's errors and warnings, sorted by line. Duplicates from shared settings are dropped.
#[derive(Default)]
pub(super) struct Notes {
    pub errors: BTreeSet<ConfigError>,
    pub warnings: BTreeSet<ConfigError>,
}

impl Notes {
    pub fn refuse(&mut self, config_error: ConfigError) {
        self.errors.insert(config_error);
    }

    pub fn warn(&mut self, config_error: ConfigError) {
        self.warnings.insert(config_error.within("warning"));
    }

    pub fn ignore(&mut self, key: &Text) {
        let reason = format!("{} is not supported, and has no effect", key.text);
        self.warn(ConfigError {
            line: key.line,
            reason,
        });
    }
}

/// The entries of a YAML mapping. [`Settings::of`] checks that its keys are known and distinct.
#[derive(Clone, Copy)]
pub(super) struct Settings<'n>(pub &'n [(Text, Node)]);

impl<'n> Settings<'n> {
    pub fn of(node: &'n Node, known: &[&str]) -> Result<Settings<'n>, ConfigError> {
        let all = known.join(", ");
        let Kind::Map(entries) = &node.kind else {
            return Err(ConfigError::at(
                node,
                format!("expected settings among {all}"),
            ));
        };
        for (at, (key, _)) in entries.iter().enumerate() {
            let name = key.text.as_str();
            let reason = if !known.contains(&name) {
                let hint = did_you_mean(name, known.iter().copied());
                let hint = hint.unwrap_or_else(|| format!("there are {all}"));
                format!("unknown setting {name}; {hint}")
            } else if entries[..at].iter().any(|(other, _)| other.text == name) {
                format!("{name} is set twice; remove one")
            } else {
                continue;
            };
            let line = key.line;
            return Err(ConfigError { line, reason });
        }
        Ok(Settings(entries))
    }

    /// Returns the setting's value, or `None` if it is missing or null.
    pub fn get(&self, name: &str) -> Option<&'n Node> {
        self.written(name)
            .filter(|node| !matches!(node.kind, Kind::Null))
    }

    pub fn written(&self, name: &str) -> Option<&'n Node> {
        let (_, node) = self.0.iter().find(|(key, _)| key.text == name)?;
        Some(node)
    }

    pub fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, ConfigError> {
        self.get(name).map(|node| read(name, node)).transpose()
    }

    pub fn items(&self, name: &str) -> &'n [Node] {
        self.get(name).map_or(&[], items)
    }
}

pub(super) fn read<T: DeserializeOwned>(name: &str, node: &Node) -> Result<T, ConfigError> {
    let value = serde_json::from_value(node.to_json());
    value.map_err(|error| ConfigError::at(node, format!("{name}: {error}")))
}

pub(super) fn scalar(node: &Node) -> Option<&str> {
    matches!(node.kind, Kind::Scalar).then_some(node.place.text.as_str())
}
