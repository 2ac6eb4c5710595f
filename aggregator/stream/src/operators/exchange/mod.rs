//! Sends rows to the tasks of a later stage. `merge/exchange` receives them.

pub(crate) mod format;
pub(crate) mod labels;
pub(crate) mod outbox;
pub(crate) mod sender;
