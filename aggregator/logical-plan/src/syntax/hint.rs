//! Classifies the hints between `/*+` and `*/`.

/// The hints that only choose how Flink executes a join.
const OF_EXECUTION: [&str; 6] = [
    "BROADCAST",
    "SHUFFLE_HASH",
    "SHUFFLE_MERGE",
    "NEST_LOOP",
    "LOOKUP",
    "MULTI_JOIN",
];

pub(super) enum Hint {
    /// Overrides the options of a table.
    Options,
    Ignored,
    Unsupported {
        name: String,
        remedy: &'static str,
    },
}

impl Hint {
    pub(super) fn of(text: &str) -> Hint {
        let names = names(text);
        let mut names = names.split([',', ' ']).filter(|name| !name.is_empty());
        if names.clone().next() == Some("OPTIONS") {
            return Hint::Options;
        }
        let Some(name) = names.find(|name| !OF_EXECUTION.contains(name)) else {
            return Hint::Ignored;
        };
        Hint::Unsupported {
            name: name.to_owned(),
            remedy: match name {
                "STATE_TTL" => "set one TTL for the job: SET 'table.exec.state.ttl' = '1 d'",
                _ => "OPTIONS can follow the name of a table, and join hints are ignored",
            },
        }
    }
}

/// Converts the hints to upper case and blanks out their arguments, leaving only their names.
fn names(text: &str) -> String {
    let (mut depth, mut is_quoted) = (0_usize, false);
    let letters = text.chars().map(|letter| {
        match letter {
            '\'' => is_quoted = !is_quoted,
            '(' if !is_quoted => depth += 1,
            ')' if !is_quoted => depth = depth.saturating_sub(1),
            _ if depth == 0 && !letter.is_whitespace() => return letter.to_ascii_uppercase(),
            _ => {}
        }
        ' '
    });
    letters.collect()
}
