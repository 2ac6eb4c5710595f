//! The recipes in `examples/` give the right figures and alerts.
