//! The tables of `settings.md`, from the definitions of all settings.

use streamgauge_config::client_metrics::CLIENT_METRICS_DEFINITIONS;
use streamgauge_config::group::GROUP_DEFINITIONS;
use streamgauge_config::{
    ALIASES, BROKER_DEFINITIONS, ConfigType, Definition, TOPIC_DEFINITIONS, Validator, has_effect,
    is_dynamic, is_of_listeners,
};

use crate::markdown::{code, codes, table, text};
use crate::page;

#[test]
fn the_page_matches_the_definitions() {
    let sections = [
        ("broker-settings", broker_settings()),
        ("topic-settings", topic_settings()),
        ("group-settings", group_settings()),
        ("client-metrics-settings", client_metrics_settings()),
    ];
    page::check("settings.md", &sections);
}

fn broker_settings() -> String {
    let rows = BROKER_DEFINITIONS.iter().map(|setting| {
        let [name, kind, default, valid] = common_cells(setting);
        let dynamic = match is_dynamic(setting.name) {
            true => "yes",
            false => "no",
        };
        let mut description = description(setting, has_effect(setting));
        if is_of_listeners(setting.name) && has_effect(setting) {
            description += " Can be set per listener.";
        }
        let aliases = ALIASES.iter().filter(|(_, name)| *name == setting.name);
        let aliases = codes(aliases.map(|(alias, _)| alias));
        if !aliases.is_empty() {
            description += &format!(" Also accepted as {aliases}.");
        }
        [name, kind, default, valid, dynamic.to_owned(), description]
    });
    table(header_with("Dynamic"), rows)
}

fn topic_settings() -> String {
    let rows = TOPIC_DEFINITIONS.iter().map(|topic| {
        let setting = &topic.definition;
        let [name, kind, default, valid] = common_cells(setting);
        let synonyms = codes(topic.synonyms.iter().map(|synonym| synonym.name));
        let description = description(setting, setting.has_effect);
        [name, kind, default, valid, synonyms, description]
    });
    table(header_with("Broker default"), rows)
}

fn group_settings() -> String {
    let rows = GROUP_DEFINITIONS.iter().map(|setting| {
        let [name, kind, mut default, _] = common_cells(setting);
        if setting.default.is_none() {
            default = format!("`group.{}`", setting.name);
        }
        [name, kind, default, description(setting, true)]
    });
    table(["Setting", "Type", "Default", "Description"], rows)
}

fn client_metrics_settings() -> String {
    let rows = CLIENT_METRICS_DEFINITIONS.iter().map(|setting| {
        let [name, kind, default, _] = common_cells(setting);
        let description = description(setting, setting.has_effect);
        [name, kind, default, description]
    });
    table(["Setting", "Type", "Default", "Description"], rows)
}

fn header_with(column: &str) -> [&str; 6] {
    [
        "Setting",
        "Type",
        "Default",
        "Valid values",
        column,
        "Description",
    ]
}

fn common_cells(setting: &Definition) -> [String; 4] {
    let default = match setting.default {
        None => "unset".to_owned(),
        Some("") => "empty".to_owned(),
        // Separate spans let a long list wrap.
        Some(list) if setting.config_type == ConfigType::List => codes(list.split(',')),
        Some(value) => code(value),
    };
    [
        code(setting.name),
        setting.config_type.to_string().to_lowercase(),
        default,
        valid_values(setting.validator),
    ]
}

fn valid_values(validator: Validator) -> String {
    match validator {
        Validator::Any => String::new(),
        Validator::AtLeast(min) => format!("at least {min}"),
        Validator::Between(min, max) => format!("{min} to {max}"),
        Validator::BetweenOr(min, max, other) => format!("{min} to {max}, or {other}"),
        Validator::OneOf(["", values @ ..]) => format!("empty, {}", codes(values)),
        Validator::OneOf(values) => codes(values),
        Validator::EachOneOf(values) => format!("any of {}", codes(values)),
        Validator::NotEmpty => "not empty".to_owned(),
        Validator::ThrottledReplicas => "`*`, or `partition:broker` pairs".to_owned(),
        Validator::Only(value, _) => format!("only {}", code(value)),
    }
}

fn description(setting: &Definition, has_effect: bool) -> String {
    let mark = if has_effect { "" } else { "**No effect.** " };
    format!("{mark}{}", text(setting.documentation))
}
