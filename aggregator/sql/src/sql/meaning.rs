//! Selects between the current SQL semantics and the older ones that a stored job depends on.

use std::cell::RefCell;

use streamgauge_logical_plan::declaration::{StateFormat, Text};
use streamgauge_logical_plan::syntax::Expr;

/// The maximum number of expressions recorded in `Meaning::misread`.
const MISREAD_MAX: usize = 8;

/// The semantics with which a script is planned, as determined by the job's state format.
#[derive(Debug, Default)]
pub struct Meaning {
    pub state_format: StateFormat,
    /// The job's `time.time_zone`, for the windows of a statement that sets no zone.
    pub window_zone: Option<String>,
    /// The expressions that the current state format would interpret differently.
    misread: RefCell<Vec<Text>>,
}

impl Meaning {
    pub fn new(state_format: StateFormat) -> Meaning {
        Meaning {
            state_format,
            window_zone: None,
            ..Meaning::default()
        }
    }

    /// Call this for an expression that earlier planners misinterpreted. Returns true to use the
    /// correct meaning, or false if the job must keep the old one because its state depends on it.
    pub fn corrects(&self, expr: &Expr) -> bool {
        let mut misread = self.misread.borrow_mut();
        if !self.state_format.binds_names() && misread.len() < MISREAD_MAX {
            let text = expr.text();
            if misread.iter().all(|it| it.text != text.text) {
                misread.push(text);
            }
        }
        self.state_format.binds_names()
    }

    pub fn take_misread(&self) -> Vec<Text> {
        self.misread.take()
    }
}
