//! Changes log levels at run time, by logger name (KIP-412). A logger is a log target written with
//! dots, or `root`. As in Kafka, a change lasts until the broker restarts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

const ROOT: &str = "root";
const LEVELS: [&str; 6] = ["OFF", "ERROR", "WARN", "INFO", "DEBUG", "TRACE"];

/// The loggers below `streamgauge`.
const PARTS: &str = "api cleaner cluster controller coordinator group http jobs login notifier \
                     peers registry replication results security server shard transaction";

static PROCESS: Mutex<LogLevels> = Mutex::new(LogLevels {
    configured: String::new(),
    changed: BTreeMap::new(),
    reload: None,
});

type Reload = Box<dyn Fn(&str) + Send>;

/// The filter of the process's log.
pub struct LogLevels {
    configured: String,
    /// The levels that were changed at run time, keyed by logger name.
    changed: BTreeMap<String, &'static str>,
    reload: Option<Reload>,
}

/// Makes the levels changeable. `reload` gets the whole filter after each change.
pub fn install(filter: &str, reload: impl Fn(&str) + Send + 'static) {
    let mut levels = of_process();
    filter.clone_into(&mut levels.configured);
    levels.reload = Some(Box::new(reload));
}

pub fn of_process() -> MutexGuard<'static, LogLevels> {
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LogLevels {
    /// All loggers, each with the level that is in force.
    pub fn all(&self) -> BTreeMap<String, &'static str> {
        let mut levels = BTreeMap::new();
        for directive in self.configured.split(',').map(str::trim) {
            let (target, level) = directive.rsplit_once('=').unwrap_or((ROOT, directive));
            levels.extend(level_named(level).map(|level| (target.replace("::", "."), level)));
        }
        levels.extend(self.changed.clone());
        let inherited = |logger: &str| {
            let parents = logger.rmatch_indices('.').map(|(at, _)| &logger[..at]);
            let mut names = [logger].into_iter().chain(parents).chain([ROOT]);
            names.find_map(|name| levels.get(name).copied())
        };
        let parts = PARTS.split(' ').map(|part| format!("streamgauge.{part}"));
        let others = [ROOT, "raft", "streamgauge"].map(str::to_owned);
        let loggers = parts.chain(others).chain(levels.keys().cloned());
        let with_level = |logger: String| {
            let level = inherited(&logger).unwrap_or("OFF");
            (logger, level)
        };
        loggers.map(with_level).collect()
    }

    /// Sets the levels of loggers; a level of `None` reverts a change. Applies all changes or none.
    pub fn change<'a>(
        &mut self,
        changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
        validate_only: bool,
    ) -> Result<(), String> {
        let (known, mut changed) = (self.all(), self.changed.clone());
        for (logger, level) in changes {
            if !known.contains_key(logger) {
                return Err(format!("Logger {logger} does not exist!"));
            }
            match level.map(level_named) {
                None => changed.remove(logger),
                Some(Some(level)) => changed.insert(logger.to_owned(), level),
                Some(None) => {
                    let levels = LEVELS.join(", ");
                    return Err(format!("The level of {logger} must be one of {levels}"));
                }
            };
        }
        let reload = self.reload.as_ref();
        let reload = reload.ok_or("The log of this process cannot be changed at run time")?;
        if !validate_only {
            // Append the changes, since the last directive for a target wins.
            let directives = changed.iter().map(|(logger, level)| match logger.as_str() {
                ROOT => format!(",{level}"),
                _ => format!(",{}={level}", logger.replace('.', "::")),
            });
            reload(&(self.configured.clone() + &String::from_iter(directives)));
            self.changed = changed;
        }
        Ok(())
    }
}

/// Parses a level name, ignoring case. Kafka's `FATAL` maps to `ERROR`.
fn level_named(name: &str) -> Option<&'static str> {
    let name = name.trim().to_uppercase().replace("FATAL", "ERROR");
    LEVELS.into_iter().find(|level| *level == name)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_logger_has_the_level_of_its_nearest_parent_until_it_is_changed() {
        let (sender, filters) = mpsc::channel();
        let mut levels = LogLevels {
            configured: "warn,streamgauge=info".to_owned(),
            changed: BTreeMap::new(),
            reload: Some(Box::new(move |it| sender.send(it.to_owned()).unwrap())),
        };
        let shown = |levels: &LogLevels| ["raft", "streamgauge.jobs"].map(|it| levels.all()[it]);
        assert_eq!(shown(&levels), ["WARN", "INFO"]);
        let changes = [("streamgauge.jobs", Some("debug")), (ROOT, Some("FATAL"))];
        levels.change(changes, true).unwrap();
        for wrong in [("kafka.server", Some("INFO")), (ROOT, Some("LOUD"))] {
            assert!(levels.change([changes[0], wrong], false).is_err());
        }
        assert_eq!(shown(&levels), ["WARN", "INFO"]);
        levels.change(changes, false).unwrap();
        assert_eq!(shown(&levels), ["ERROR", "DEBUG"]);
        levels.change([("streamgauge.jobs", None)], false).unwrap();
        assert_eq!(shown(&levels), ["ERROR", "INFO"]);
        let expected = [",ERROR,streamgauge::jobs=DEBUG", ",ERROR"];
        let expected = expected.map(|more| format!("warn,streamgauge=info{more}"));
        assert_eq!(Vec::from_iter(filters.try_iter()), expected);
    }
}
