//! The switch between the current meaning of a script and that which a stored job has.

use std::cell::RefCell;

use streamgauge_logical_plan::declaration::{StateFormat, Text};
use streamgauge_logical_plan::syntax::Expr;

/// The most corrections that are remembered.
const MISREAD_MAX: usize = 8;

/// The state format for which one script is read.
#[derive(Debug, Default)]
pub struct Meaning {
    pub state_format: StateFormat,
    /// The job's `time.time_zone`, for the windows of a statement that sets no zone.
    pub window_zone: Option<String>,
    /// The expressions that the current format would read in another way.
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

    /// Call this where the earlier planners have misread an expression. Returns false if the job
    /// must go on doing so, because its state depends on it.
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
