//! Replaces the tips in clap's usage errors. Clap's own tips suggest passing an unknown option as a
//! value, or `job pause` for `job status`.

use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};
use streamgauge_common::diagnostic::did_you_mean;

/// Replaces the tip for an unknown subcommand or argument. `words` are the process's arguments.
pub(super) fn with_fitting_tip(
    mut error: Error,
    root: &Command,
    words: impl Iterator<Item = OsString>,
) -> Error {
    let words = Vec::from_iter(words.skip(1));
    let named = words.iter().scan(root, |command, word| {
        *command = command.find_subcommand(word)?;
        Some(*command)
    });
    let command = named.last().unwrap_or(root);
    let tip = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            error.remove(ContextKind::SuggestedSubcommand);
            let names = Vec::from_iter(command.get_subcommands().map(Command::get_name));
            let typed = error
                .get(ContextKind::InvalidSubcommand)
                .map(ToString::to_string);
            let similar =
                swapped(root, &words).or_else(|| did_you_mean(&typed?, names.iter().copied()));
            similar.unwrap_or_else(|| format!("the subcommands are {}", names.join(", ")))
        }
        ErrorKind::UnknownArgument => {
            let typed = error
                .get(ContextKind::InvalidArg)
                .map(ToString::to_string)
                .unwrap_or_default();
            let similar = error
                .remove(ContextKind::SuggestedArg)
                .map(|it| it.to_string());
            let is_near = |it: &String| {
                it.starts_with(&typed)
                    || typed.starts_with(it)
                    || did_you_mean(&typed, [it.as_str()]).is_some()
            };
            // Remove the usage line, since it would include the option that clap suggested.
            error.remove(ContextKind::Usage);
            similar.filter(is_near).map_or_else(
                || usage_of(command, &typed, &words),
                |it| format!("did you mean '{it}'?"),
            )
        }
        _ => return error,
    };
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.into()]),
    );
    error
}

/// Suggests the right command if verb and noun are swapped, as in `list topics` or `create topic`.
fn swapped(root: &Command, words: &[OsString]) -> Option<String> {
    let [verb, noun, ..] = words else { return None };
    let noun = root.find_subcommand(noun.to_str()?.trim_end_matches('s'))?;
    let verb = noun.find_subcommand(verb)?;
    Some(format!(
        "did you mean '{} {}'?",
        noun.get_name(),
        verb.get_name()
    ))
}

/// The tip for an unknown word that resembles no option.
fn usage_of(command: &Command, typed: &str, words: &[OsString]) -> String {
    let about = command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default();
    let options = || command.get_arguments().filter_map(Arg::get_long);
    let all = format!(
        "the options are --{}",
        Vec::from_iter(options()).join(", --")
    );
    let Some(word) = typed.strip_prefix("--") else {
        let before = words.windows(3).find_map(|it| match it {
            [option, name, value] if value == typed => Some((option.to_str()?, name.to_str()?)),
            _ => None,
        });
        return match before {
            Some((option @ ("--set" | "--config" | "-c"), name))
                if !name.contains('=') && !Path::new(name).exists() =>
            {
                format!("write {option} {name}={typed}")
            }
            _ if typed.contains(['.', '/']) && options().any(|it| it == "file") => {
                format!("write -f {typed}")
            }
            _ if typed == "-f"
                && command
                    .get_positionals()
                    .any(|it| ["file", "files"].contains(&it.get_id().as_str())) =>
            {
                "give the path without -f".to_owned()
            }
            _ if typed.starts_with('-') => all,
            _ => "the command takes no more arguments; if one has spaces, put it in quotes"
                .to_owned(),
        };
    };
    let mentions = |text: &str| {
        text.split(|it: char| !it.is_alphanumeric())
            .any(|it| it == word.strip_suffix("-port").unwrap_or(word))
    };
    let described = command.get_arguments().find_map(|argument| {
        let help = argument
            .get_help()
            .map(ToString::to_string)
            .filter(|it| mentions(it))?;
        Some(match argument.get_long() {
            Some(long) => format!("see --{long}: {help}"),
            None => format!(
                "give {} without a flag",
                argument.get_id().as_str().to_uppercase()
            ),
        })
    });
    let described = described.or(Some(about).filter(|it| mentions(it)));
    described.unwrap_or(all)
}

pub(super) fn duration(text: &str) -> Result<std::time::Duration, String> {
    humantime::parse_duration(text)
        .map_err(|_| "write a number and its unit as one word, such as 30s, 15m or 2h".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_error_has_one_tip() {
        let root = crate::cli::command();
        for (line, tip) in [
            ("job status x", "the subcommands are list, describe"),
            ("topic create x --retention 7d", "see --config"),
            ("consume --topic x", "TOPIC without a flag"),
            ("list topics", "did you mean 'topic list'?"),
            ("jobs list", "did you mean 'job'?"),
            ("apply x.yaml", "write -f x.yaml"),
            ("serve --set a.b c", "write --set a.b=c"),
            ("consume x --newest 5", "--max-messages"),
            ("user set bob --password x", "stdin"),
            ("consume x --from-begining", "--from-beginning"),
        ] {
            let words = || {
                ["streamgauge"]
                    .into_iter()
                    .chain(line.split(' '))
                    .map(OsString::from)
            };
            let error = root.clone().try_get_matches_from(words()).unwrap_err();
            let said = with_fitting_tip(error, &root, words()).to_string();
            assert!(
                said.contains(tip) && said.matches("tip:").count() == 1,
                "{said}"
            );
        }
    }
}
