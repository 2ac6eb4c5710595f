//! `/config` and `/mode`. The scope is a subject, a context, or `None` for the whole registry.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use streamgauge_security::Operation;

use super::{Call, check_name};
use crate::records::Record;
use crate::settings::{Config, Mode};
use crate::store::context_of;
use crate::{Code, Error, Reply};

#[derive(Deserialize)]
struct ConfigUpdate {
    compatibility: Option<String>,
    #[serde(flatten)]
    config: Config,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl Call<'_> {
    pub(super) fn show_config(&self, scope: Option<&str>) -> Reply {
        scope.map_or(Ok(()), |subject| self.access.read(subject))?;
        let effective = self.store.config(scope);
        let Some(subject) = scope.filter(|_| !self.request.flag("defaultToGlobal")) else {
            return Ok(json!(effective).to_string());
        };
        let mut own = self.store.own_config(scope).cloned().ok_or_else(|| {
            let message = format!("Subject '{subject}' has no subject-level compatibility");
            Error::new(Code::NoSubjectConfig, message)
        })?;
        own.compatibility_level = effective.compatibility_level;
        Ok(json!(own).to_string())
    }

    pub(super) fn set_config(&mut self, scope: Option<&str>) -> Reply {
        self.check_may_configure(scope)?;
        let ConfigUpdate {
            compatibility,
            mut config,
            unknown,
        } = self.request.json()?;
        // Tolerate unknown settings that are switched off, since clients send those too.
        let is_set = |value: &Value| !value.is_null() && *value != false && *value != "STRICT";
        if let Some((name, _)) = unknown.iter().find(|(_, value)| is_set(value)) {
            return Err(Error::new(
                Code::Unprocessable,
                format!("The registry has no setting {name}"),
            ));
        }
        if let Some(name) = compatibility {
            let message = "Invalid compatibility level. Choose NONE, BACKWARD, FORWARD, FULL, \
                           BACKWARD_TRANSITIVE, FORWARD_TRANSITIVE or FULL_TRANSITIVE";
            let level = named(&name).ok_or(Error::new(Code::InvalidCompatibility, message))?;
            config.compatibility_level = Some(level);
        }
        if config.alias.is_some() {
            // An alias needs registry-wide permission, since it redirects the requests of other
            // users, who may have more permissions.
            self.access.change_all()?;
        }
        let mut answer = json!(Config {
            compatibility_level: None,
            ..config.clone()
        });
        if let Some(level) = config.compatibility_level {
            answer["compatibility"] = json!(level);
        }
        let merged = config.or(self.store.own_config(scope).cloned().unwrap_or_default());
        self.records.push(Record::Config(
            scope.map(str::to_owned),
            Some(Box::new(merged)),
        ));
        Ok(answer.to_string())
    }

    pub(super) fn delete_config(&mut self, scope: Option<&str>) -> Reply {
        self.check_may_configure(scope)?;
        match (self.store.own_config(scope), scope) {
            (Some(_), _) => self
                .records
                .push(Record::Config(scope.map(str::to_owned), None)),
            (None, Some(subject)) => return Err(Error::no_subject(subject)),
            (None, None) => {}
        }
        self.show_config(scope)
    }

    fn check_may_configure(&self, scope: Option<&str>) -> Result<(), Error> {
        match scope.filter(|name| *name != context_of(name)) {
            Some(subject) => self.access.change(Operation::AlterConfigs, subject)?,
            None => self.access.change_all()?,
        }
        scope.map_or(Ok(()), check_name)?;
        self.check_writable(scope)
    }

    pub(super) fn show_mode(&self, scope: Option<&str>) -> Reply {
        scope.map_or(Ok(()), |subject| self.access.read(subject))?;
        let mode = match scope.filter(|_| !self.request.flag("defaultToGlobal")) {
            None => self.store.mode(scope),
            Some(subject) => self.store.own_mode(scope).ok_or_else(|| {
                Error::new(
                    Code::NoSubjectMode,
                    format!("Subject '{subject}' has no subject-level mode"),
                )
            })?,
        };
        Ok(json!({ "mode": mode }).to_string())
    }

    pub(super) fn set_mode(&mut self, scope: Option<&str>) -> Reply {
        self.access.change_all()?;
        scope.map_or(Ok(()), check_name)?;
        let body: Value = self.request.json()?;
        let message = "Invalid mode. Choose READWRITE, READONLY, READONLY_OVERRIDE or IMPORT";
        let mode: Mode = body["mode"]
            .as_str()
            .and_then(named)
            .ok_or(Error::new(Code::InvalidMode, message))?;
        if mode == Mode::Import && self.store.mode(scope) != mode && !self.request.flag("force") {
            let versions: Vec<_> = self.store.within(scope).collect();
            if versions.iter().any(|each| !each.deleted) {
                let message = "Cannot import beside existing subjects, unless with force=true";
                return Err(Error::new(Code::NotPermitted, message));
            }
            self.remove(&versions);
        }
        self.records
            .push(Record::Mode(scope.map(str::to_owned), Some(mode)));
        Ok(json!({ "mode": mode }).to_string())
    }

    pub(super) fn delete_mode(&mut self, scope: Option<&str>) -> Reply {
        self.access.change_all()?;
        match (self.store.own_mode(scope), scope) {
            (Some(_), _) => self
                .records
                .push(Record::Mode(scope.map(str::to_owned), None)),
            (None, Some(subject)) => return Err(Error::no_subject(subject)),
            (None, None) => {}
        }
        self.show_mode(scope)
    }
}

fn named<T: DeserializeOwned>(name: &str) -> Option<T> {
    serde_json::from_value(name.to_ascii_uppercase().into()).ok()
}
