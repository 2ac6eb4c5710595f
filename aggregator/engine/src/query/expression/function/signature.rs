//! Function calls in a plan's signature.

use super::{Call, Constant};
use crate::types::canonical::{Canonical, record};

impl Canonical for Call {
    fn canonical(&self) -> String {
        let mut constants = self.constants.clone();
        constants.retain(|it| !matches!(it, Constant::Subnets(_)));
        let fields = record(&[
            ("of", &self.arguments),
            ("constants", &constants),
            ("declared", &self.declared),
        ]);
        format!("{}{fields}", self.function.name())
    }
}

impl Canonical for Constant {
    /// Avoids the `Debug` of other crates' types, which may change with their versions.
    fn canonical(&self) -> String {
        match self {
            Constant::Pattern(pattern) => pattern.as_str().canonical(),
            Constant::InputFormat(reading) => reading.canonical(),
            Constant::Zone(zone) => zone.canonical(),
            other => format!("{other:?}"),
        }
    }
}
