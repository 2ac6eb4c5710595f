//! Reads SET and RESET. Settings apply to the whole script.

use streamgauge_formats::encode::Target;
use streamgauge_formats::format::ResultFormat;

use super::token::{Token, cut, text_of};
use super::{Refusal, table};
use crate::declaration::{PARALLELISM_MAX, Text};

const TIME_TO_LIVE: &str = "table.exec.state.ttl";
const IDLE_TIMEOUT: &str = "table.exec.source.idle-timeout";
const PARALLELISM: &str = "parallelism.default";

/// The job settings that a script gives outside of its query.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub topic: Option<Text>,
    pub format: Option<ResultFormat>,
    /// The window bound columns that the declared target table lacks.
    pub omitted_bounds: Vec<&'static str>,
    pub target: Option<Target>,
    /// This and `idle_timeout` are durations, as written in the script.
    pub time_to_live: Option<Text>,
    pub idle_timeout: Option<Text>,
    pub parallelism: Option<i32>,
    /// The script's time zone. `None` is UTC.
    pub time_zone: Option<String>,
    /// True if the query fills gaps. A job then emits empty windows, as with `empty: zero`.
    pub reports_empty: bool,
    /// True if the target is a Flink table that does not accept upserts.
    pub is_append_only: bool,
    pub warnings: Vec<Refusal>,
}

impl Settings {
    /// Applies a SET statement, given the tokens after the keyword.
    pub fn set(&mut self, tokens: &[Token]) -> Result<(), Refusal> {
        assignments(tokens)?
            .into_iter()
            .try_for_each(|it| self.assign(it))
    }

    /// Applies a RESET statement to the setting `key`, or to all settings if `key` is empty.
    pub fn reset(&mut self, key: &[Token]) {
        let is_meant = |name: &str| key.is_empty() || unquoted(key).text == name;
        self.time_to_live.take_if(|_| is_meant(TIME_TO_LIVE));
        self.idle_timeout.take_if(|_| is_meant(IDLE_TIMEOUT));
        self.parallelism.take_if(|_| is_meant(PARALLELISM));
    }

    fn assign(&mut self, (name, value): (Text, Text)) -> Result<(), Refusal> {
        match name.text.as_str() {
            TIME_TO_LIVE => self.time_to_live = Some(value),
            IDLE_TIMEOUT => self.idle_timeout = Some(value),
            PARALLELISM => self.set_parallelism(&value),
            "table.local-time-zone" | "sql.local-time-zone" if value.text == "UTC" => {}
            "table.local-time-zone" | "sql.local-time-zone" => {
                // Only the legacy planner gets here: the current one removes this SET beforehand.
                let refusal = Refusal::at(&value, "the legacy planner has no time zones");
                return Err(refusal.suggest("write CONVERT_TZ(t, 'Europe/Berlin', 'UTC')"));
            }
            other => {
                let warning = Refusal::at(&name, format!("'{other}' has no effect"));
                let is_near = |it: &&str| strsim::levenshtein(it, other) <= 2;
                let near = [TIME_TO_LIVE, "table.local-time-zone"]
                    .into_iter()
                    .find(is_near);
                self.warnings.push(match near {
                    Some(near) => warning
                        .suggest(format!("did you mean '{near}'?"))
                        .ambiguous(),
                    None => warning,
                });
            }
        }
        Ok(())
    }

    /// Sets the parallelism. An invalid value is only a warning, since earlier releases accepted
    /// it.
    fn set_parallelism(&mut self, value: &Text) {
        let count: Option<i32> = value.text.trim().parse().ok().filter(|count| *count >= 1);
        self.parallelism = count.map(|count| count.min(PARALLELISM_MAX));
        let reason = match count {
            Some(..=PARALLELISM_MAX) => return,
            Some(_) => format!("'{PARALLELISM}' counts as {PARALLELISM_MAX}, its maximum"),
            None => format!("'{PARALLELISM}' has no effect unless it is a positive whole number"),
        };
        self.warnings.push(Refusal::at(value, reason));
    }
}

/// Parses the assignments after SET. Unquoted `key=value` is accepted, as in Flink's SQL client.
fn assignments(tokens: &[Token]) -> Result<Vec<(Text, Text)>, Refusal> {
    match cut(tokens, &["="]) {
        Some((key @ [first, ..], _, value @ [_, ..])) if first.string().is_none() => {
            Ok(vec![(unquoted(key), unquoted(value))])
        }
        _ => table::options(tokens),
    }
}

pub(super) fn unquoted(tokens: &[Token]) -> Text {
    let text = text_of(tokens);
    match tokens {
        [only] => text.with_text(only.string().unwrap_or(only.text()).to_owned()),
        _ => text,
    }
}
