//! When the results of a window are emitted.

/// When a window's results are emitted. Each result replaces the previous one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Emission {
    /// Once, when the window closes.
    #[default]
    OnClose,
    /// On close, and on changes, at most once per this many milliseconds.
    Every(i64),
    /// On close, and on every change.
    OnChange,
}
