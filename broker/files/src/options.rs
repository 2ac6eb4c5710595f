//! Overrides of detection: the user's flags, and the conventions of a topic's earlier files.

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;
use indexmap::IndexMap;
use regex::Regex;
use serde::{Deserialize, Serialize};
use streamgauge_batch::adhoc::Needs;
use streamgauge_ingest::text::encoding_named;

#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Reading files")]
pub struct Options {
    /// Each command has its own flags for the format and the zone.
    #[arg(skip)]
    pub format: Option<FileFormat>,
    #[arg(skip)]
    pub time_zone: Option<String>,
    /// A statement that reads only the columns that it names. Others need no decision.
    #[arg(skip)]
    pub read_by: Option<String>,
    #[arg(skip)]
    pub needs: Needs,
    /// True in a query, which shows the texts of JSON, Parquet and Avro as they are.
    #[arg(skip)]
    pub keeps_texts: bool,
    /// The text encoding, such as windows-1252 or shift_jis. Default: UTF-8, or that of a byte
    /// order mark.
    #[arg(long, value_name = "NAME", value_parser = encoding_named)]
    pub encoding: Option<&'static Encoding>,
    /// The character between the cells of CSV, or tab, or space for any run of blanks.
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    pub delimiter: Option<char>,
    /// The line with the names of the columns. With 0 there is none, and they are c1, c2 and so on.
    #[arg(long, value_name = "LINE")]
    pub header: Option<u64>,
    /// The names of the columns. Without --header, the first line is then a row.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub columns: Vec<String>,
    /// Read each line with this regular expression. Its named groups are the columns.
    #[arg(long, value_name = "REGEX")]
    pub pattern: Option<Regex>,
    /// Make a row of each element of this JSON list, such as data.items.
    #[arg(long, value_name = "FIELD")]
    pub unnest: Option<String>,
    /// The type of a column: text, number, boolean or time. Can be repeated.
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = typed_column, allow_hyphen_values = true)]
    pub types: Vec<(String, Type)>,
    /// A text that stands for a missing value, such as -999. Can be repeated.
    #[arg(long = "null", value_name = "TEXT", allow_hyphen_values = true)]
    pub nulls: Vec<String>,
    /// The decimal separator.
    #[arg(long, value_enum)]
    pub decimal: Option<Decimal>,
    /// The order of day, month and year in dates such as 01/02/26.
    #[arg(long, value_enum)]
    pub date_order: Option<DateOrder>,
    /// The column with the event time, or none. Repeat it to join a date and a time of day.
    #[arg(long, value_name = "COLUMN")]
    pub time: Vec<String>,
    /// The pattern of --time, as in a declaration. A space separates joined columns.
    #[arg(long, value_name = "PATTERN", requires = "time")]
    pub time_format: Option<String>,
    /// The year of times that have none. Default: the year up to the file's last change.
    #[arg(long, value_parser = clap::value_parser!(i16).range(1970..2200))]
    pub year: Option<i16>,
    /// What to do with rows that begin with a label such as Total.
    #[arg(long, value_enum)]
    pub totals: Option<Totals>,
    /// Fill rows that have too few cells with NULL.
    #[arg(long)]
    pub pad_rows: bool,
    /// Leave out the rows that cannot be read, with a warning. Default: they are an error.
    #[arg(long)]
    pub skip_bad_rows: bool,
}

impl Options {
    pub(crate) fn type_of(&self, column: &str) -> Option<Type> {
        let found = self.types.iter().rfind(|(name, _)| name == column);
        found.map(|(_, it)| *it)
    }

    /// Whether the query may read `column`. False only if the statement in `read_by` does not name
    /// it.
    pub(crate) fn is_read(&self, column: &str) -> bool {
        let Some(statement) = &self.read_by else {
            return true;
        };
        let words = |text: &str| {
            let text = text.to_lowercase();
            let words = text.split(|it: char| !it.is_alphanumeric() && it != '_');
            Vec::from_iter(words.filter(|it| !it.is_empty()).map(str::to_owned))
        };
        let named = words(statement);
        words(column).iter().all(|it| named.contains(it))
    }

    /// True if the cell is NULL in a column of any type.
    pub(crate) fn is_null(&self, cell: &str) -> bool {
        cell.is_empty() || self.nulls.iter().any(|it| it == cell)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum FileFormat {
    Csv,
    Json,
    Parquet,
    Avro,
    AccessLog,
    Syslog,
    Cri,
    Logfmt,
    Influx,
    Text,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Type {
    #[value(alias = "string")]
    Text,
    Number,
    Boolean,
    #[value(aliases = ["date", "timestamp"])]
    Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Decimal {
    #[value(alias = ".")]
    Point,
    #[value(alias = ",")]
    Comma,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DateOrder {
    Dmy,
    Mdy,
    Ymd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Totals {
    Keep,
    Skip,
}

/// The inferred settings that a topic's next file inherits. `import` stores them in a record
/// header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conventions {
    pub types: IndexMap<String, Type>,
    /// The currency or percent sign of a column's numbers.
    pub units: IndexMap<String, String>,
    pub nulls: Vec<String>,
    /// The decimal separator and the date order apply only where a file is ambiguous.
    pub decimal: Option<Decimal>,
    pub date_order: Option<DateOrder>,
    pub time: Vec<String>,
    pub time_format: Option<String>,
    pub time_zone: Option<String>,
    /// The columns whose type also overrides the types in JSON, Parquet and Avro files. `None` if
    /// stored by an earlier release, which overrode the types of all columns.
    pub imposed: Option<Vec<String>>,
}

impl Conventions {
    pub(crate) fn imposes(&self, column: &str) -> bool {
        self.imposed.iter().flatten().any(|it| it == column)
    }
}

/// The name of an enum value as it is written on the command line.
pub(crate) fn name_of(value: impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or(String::new(), |it| it.get_name().to_owned())
}

fn delimiter(text: &str) -> Result<char, &'static str> {
    match (text, text.parse()) {
        ("tab" | "\\t", _) => Ok('\t'),
        ("space", _) => Ok(' '),
        (_, Ok('"' | '\n' | '\r') | Err(_)) => Err("must be one character, tab or space"),
        (_, Ok(letter)) => Ok(letter),
    }
}

fn typed_column(text: &str) -> Result<(String, Type), &'static str> {
    let typed = text.rsplit_once('=');
    typed
        .and_then(|(column, name)| Some((column.to_owned(), Type::from_str(name, true).ok()?)))
        .ok_or("must be a column and text, number, boolean or time, as in zip=text")
}
