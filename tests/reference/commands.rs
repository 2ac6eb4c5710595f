//! The sections of `commands.md`, from clap's definition of the command line.
//!
//! `--help` itself is not used, because it shows the current values of environment variables.

use clap::{Arg, Command};

use crate::markdown::{code, codes, table, text};
use crate::page;

const HEADER: [&str; 2] = ["Argument", "Description"];

type Row = [String; 2];

#[test]
fn the_page_matches_the_command_line() {
    let mut program = streamgauge::cli::command();
    program.build();
    // `api` has the connection options and no others.
    let api = program.find_subcommand("api").unwrap();
    let options = arguments(api).filter(|argument| !argument.is_positional());
    let connection: Vec<Row> = options.map(|option| row("api", option)).collect();
    let commands = subcommands(&program)
        .map(|command| section(command.get_name(), command, &connection))
        .collect();
    let sections = [
        ("overview", overview("", &program)),
        ("connection-options", table(HEADER, connection)),
        ("commands", commands),
    ];
    page::check("commands.md", &sections);
}

/// Links to the subcommands of `parent`, whose names follow `prefix`.
fn overview(prefix: &str, parent: &Command) -> String {
    let rows = subcommands(parent).map(|command| {
        let path = format!("{prefix}{}", command.get_name());
        let link = format!("[{}](#{})", code(&path), path.replace(' ', "-"));
        [link, about(&path, command)]
    });
    table(["Command", "Description"], rows)
}

/// The section of the command `path`, followed by those of its subcommands.
fn section(path: &str, command: &Command, connection: &[Row]) -> String {
    let level = if path.contains(' ') { "###" } else { "##" };
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ");
    let about = about(path, command);
    let mut markdown = format!("{level} {}\n\n{about}\n\n    {usage}\n\n", code(path));
    let aliases = codes(command.get_visible_aliases());
    if !aliases.is_empty() {
        markdown += &format!("Alias: {aliases}.\n\n");
    }

    let mut rows: Vec<Row> = arguments(command).map(|it| row(path, it)).collect();
    let connects = connection.iter().all(|option| rows.contains(option));
    if connects {
        rows.retain(|row| !connection.contains(row));
    }
    if !rows.is_empty() {
        markdown += &format!("{}\n", table(HEADER, rows));
    }
    if connects {
        markdown += "Accepts the [connection options](#connection-options).\n\n";
    }

    if command.has_subcommands() {
        markdown += &format!("{}\n", overview(&format!("{path} "), command));
    }
    for subcommand in subcommands(command) {
        let path = format!("{path} {}", subcommand.get_name());
        markdown += &section(&path, subcommand, connection);
    }
    markdown
}

fn row(path: &str, argument: &Arg) -> Row {
    let name = match argument.get_short() {
        Some(short) => codes([format!("-{short}"), argument.to_string()]),
        None => code(&argument.to_string()),
    };
    let help = argument.get_long_help().or(argument.get_help());
    let mut description = sentence(help, &format!("{argument} of {path}"));
    let mut note = |label: &str, values: String| {
        if !values.is_empty() {
            description += &format!(" {label}: {values}.");
        }
    };
    if argument.get_action().takes_values() {
        note("Values", possible_values(argument));
        let defaults = argument.get_default_values().iter();
        let defaults = defaults.filter(|value| !value.is_empty());
        note("Default", codes(defaults.map(|it| it.to_string_lossy())));
    }
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    note("Alias", codes(aliases.iter().map(|it| format!("--{it}"))));
    let variable = argument.get_env().map(|name| name.to_string_lossy());
    note("Environment variable", codes(variable));
    [name, description]
}

fn possible_values(argument: &Arg) -> String {
    let values = argument.get_possible_values().into_iter().map(|value| {
        let name = code(value.get_name());
        match value.get_help() {
            Some(help) => format!("{name} ({})", text(&help.to_string())),
            None => name,
        }
    });
    values.collect::<Vec<_>>().join(", ")
}

fn about(path: &str, command: &Command) -> String {
    sentence(command.get_long_about().or(command.get_about()), path)
}

/// Restores the final period that clap removes from a doc comment.
fn sentence(help: Option<impl ToString>, subject: &str) -> String {
    let help = help.unwrap_or_else(|| panic!("{subject} has no help text"));
    format!("{}.", text(help.to_string().trim_end_matches('.')))
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    let subcommands = command.get_subcommands();
    subcommands.filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// The positional arguments and then the options, without those that clap adds to every command.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let options = command.get_arguments().filter(|it| !it.is_positional());
    let arguments = command.get_positionals().chain(options);
    arguments.filter(|it| !it.is_hide_set() && !matches!(it.get_long(), Some("help" | "version")))
}
