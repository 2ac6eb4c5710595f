//! The environment variables that size a benchmark and select its parts.

/// The value of a numeric variable.
pub fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

/// Whether a comma-separated list has this name. An unset variable selects every name.
pub fn selects(variable: &str, name: &str) -> bool {
    let list = std::env::var(variable).ok();
    list.is_none_or(|list| list.split(',').any(|one| one == name))
}
