//! Builds the format `regex`, for YAML and for the options of a table.

use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::did_you_mean;

use crate::format::{CsvType, Format, LinePattern};

/// Validates `pattern` and builds its format. Groups that `types` does not list are text. `Err` has
/// the reason why the pattern is rejected.
pub fn regex_format(
    pattern: &str,
    types: &[(String, CsvType)],
    budget: &mut Compilation,
) -> Result<Format, String> {
    const EXAMPLE: &str = r"write each field as a group such as (?<status>\d+)";
    // Strip the line break that ends a YAML block scalar, since no input line contains one.
    let pattern = pattern.trim_end_matches('\n');
    let regex = budget
        .regex(pattern)
        .map_err(|reason| match pattern.contains("%{") {
            true => format!("Grok patterns are not supported; help: {EXAMPLE}"),
            false => reason,
        })?;
    let names = Vec::from_iter(regex.capture_names().flatten());
    if names.is_empty() {
        return Err(format!("the pattern has no named group; help: {EXAMPLE}"));
    }
    if let Some((name, _)) = types.iter().find(|(name, _)| !names.contains(&&**name)) {
        let advice = did_you_mean(name, names.iter().copied());
        let advice = advice.unwrap_or_else(|| format!("it has {}", names.join(", ")));
        return Err(format!("the pattern has no group '{name}'; help: {advice}"));
    }
    let groups = names.into_iter().map(|name| {
        let declared = types.iter().find(|(typed, _)| typed == name);
        (name.to_owned(), declared.map_or(CsvType::Text, |it| it.1))
    });
    Ok(Format::Regex(LinePattern {
        pattern: pattern.to_owned(),
        groups: groups.collect(),
    }))
}
