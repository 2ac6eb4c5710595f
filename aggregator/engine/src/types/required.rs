//! The lowest metadata.version at which every broker of a cluster can run a declaration.
//!
//! The reader of the YAML raises it for fields and spellings, and the compiler of expressions for
//! functions, operators and literals. Level 32 needs neither: a text requires it if the legacy
//! planner refuses it.

/// See the top of this file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Required {
    #[default]
    Level29 = 29,
    Level30,
    Level31,
    Level32,
    Level33,
    Level34,
}

impl Required {
    pub fn raise(&mut self, to: Required) {
        *self = to.max(*self);
    }

    /// This level if the condition holds, and otherwise the lowest.
    pub fn when(self, condition: bool) -> Required {
        if condition { self } else { Required::Level29 }
    }
}
