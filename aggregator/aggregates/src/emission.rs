//! When the results of a window are emitted.

/// When a window is reported. Each result replaces the one before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Emission {
    /// Once the window is over.
    #[default]
    OnClose,
    /// Also whenever it has changed, at most once in so many milliseconds.
    Every(i64),
    /// Also whenever it has changed.
    OnChange,
}
