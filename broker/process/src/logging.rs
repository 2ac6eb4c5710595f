//! The logging macros of `tracing`, with targets that do not depend on the layout of the crates.
//!
//! Operators filter by target (`streamgauge.log.filter`), and JSON logs carry it as a field. It is
//! the module's path in the `streamgauge` library, such as `streamgauge::shard::core`, and is
//! computed at compile time.

pub use tracing;

pub use crate::{
    log_debug as debug, log_error as error, log_info as info, log_trace as trace, log_warn as warn,
};

/// Module path prefixes, and what replaces them in a target. The first match applies.
const PREFIXES: &[(&str, &str)] = &[
    ("streamgauge_alerting", "streamgauge::notifier"),
    ("streamgauge_client", "streamgauge::client"),
    ("streamgauge_cluster", "streamgauge"),
    ("streamgauge_config", "streamgauge::config"),
    ("streamgauge_coordinators", "streamgauge"),
    ("streamgauge_files", "streamgauge::files"),
    ("streamgauge_ingest", "streamgauge::ingest"),
    ("streamgauge_jobs::lifecycle", "streamgauge::jobs"),
    ("streamgauge_jobs::merge", "streamgauge::jobs"),
    ("streamgauge_jobs::partitions", "streamgauge::jobs"),
    ("streamgauge_jobs::remote", "streamgauge::jobs"),
    ("streamgauge_jobs::source", "streamgauge::jobs"),
    ("streamgauge_jobs::state", "streamgauge::jobs"),
    (
        "streamgauge_jobs::status::pauses",
        "streamgauge::jobs::pauses",
    ),
    ("streamgauge_jobs", "streamgauge::jobs"),
    ("streamgauge_links", "streamgauge::links"),
    ("streamgauge_node", "streamgauge"),
    ("streamgauge_operations", "streamgauge::operations"),
    ("streamgauge_process", "streamgauge"),
    ("streamgauge_registry", "streamgauge::registry"),
    ("streamgauge_replica", "streamgauge"),
    ("streamgauge_results", "streamgauge::results"),
    ("streamgauge_security", "streamgauge::security"),
    ("streamgauge_server", "streamgauge"),
    ("streamgauge_share", "streamgauge::share"),
    ("streamgauge_tiering", "streamgauge::tiering"),
    ("streamgauge_transport", "streamgauge"),
    ("streamgauge_web", "streamgauge"),
];

const TARGET_BYTES_MAX: usize = 96;

/// The log target of a module.
pub struct Target {
    bytes: [u8; TARGET_BYTES_MAX],
    length: usize,
}

impl Target {
    pub const fn of(module_path: &str) -> Self {
        let mut index = 0;
        while index < PREFIXES.len() {
            let (prefix, replacement) = PREFIXES[index];
            if let Some(rest) = strip_module(module_path.as_bytes(), prefix.as_bytes()) {
                return Self::joined(replacement.as_bytes(), rest);
            }
            index += 1;
        }
        Self::joined(module_path.as_bytes(), &[])
    }

    const fn joined(head: &[u8], tail: &[u8]) -> Self {
        let length = head.len() + tail.len();
        let mut bytes = [0; TARGET_BYTES_MAX];
        let (first, second) = bytes.split_at_mut(length).0.split_at_mut(head.len());
        first.copy_from_slice(head);
        second.copy_from_slice(tail);
        Self { bytes, length }
    }

    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(text) => text,
            Err(_) => panic!("a module path is UTF-8"),
        }
    }
}

/// The rest of `path`, if it is `module` or a path below it.
const fn strip_module<'a>(path: &'a [u8], module: &[u8]) -> Option<&'a [u8]> {
    let Some((head, rest @ ([] | [b':', ..]))) = path.split_at_checked(module.len()) else {
        return None;
    };
    let mut index = 0;
    while index < head.len() {
        if head[index] != module[index] {
            return None;
        }
        index += 1;
    }
    Some(rest)
}

#[macro_export]
macro_rules! log_at {
    ($level:ident, $($arguments:tt)+) => {{
        const LOG_TARGET: &$crate::logging::Target = &$crate::logging::Target::of(module_path!());
        $crate::logging::tracing::$level!(target: LOG_TARGET.as_str(), $($arguments)+)
    }};
}

#[macro_export]
macro_rules! log_error {
    ($($arguments:tt)+) => { $crate::log_at!(error, $($arguments)+) };
}

#[macro_export]
macro_rules! log_warn {
    ($($arguments:tt)+) => { $crate::log_at!(warn, $($arguments)+) };
}

#[macro_export]
macro_rules! log_info {
    ($($arguments:tt)+) => { $crate::log_at!(info, $($arguments)+) };
}

#[macro_export]
macro_rules! log_debug {
    ($($arguments:tt)+) => { $crate::log_at!(debug, $($arguments)+) };
}

#[macro_export]
macro_rules! log_trace {
    ($($arguments:tt)+) => { $crate::log_at!(trace, $($arguments)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_names_neither_the_crate_nor_the_folders_of_jobs() {
        for (module_path, target) in [
            (
                "streamgauge_replica::shard::core",
                "streamgauge::shard::core",
            ),
            ("streamgauge_alerting", "streamgauge::notifier"),
            (
                "streamgauge_jobs::lifecycle::supervisor",
                "streamgauge::jobs::supervisor",
            ),
            (
                "streamgauge_jobs::status::recall",
                "streamgauge::jobs::status::recall",
            ),
            (
                "streamgauge_jobs::state_size",
                "streamgauge::jobs::state_size",
            ),
            ("streamgauge::cli::serve", "streamgauge::cli::serve"),
        ] {
            assert_eq!(Target::of(module_path).as_str(), target);
        }
    }
}
