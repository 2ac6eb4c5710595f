//! Makes a query read topics in the same way as the job's scans: through a format setting, or
//! through CREATE TABLE if they have declared types or other options.

use serde_json::json;
use streamgauge_common::declared::DeclaredType;
use streamgauge_formats::decode::naming::Schema;
use streamgauge_formats::format::{CSV_TYPES, CsvType, FORMATS, Format};
use streamgauge_formats::source::{BadValues, Source};
use streamgauge_logical_plan::logical::{ChangelogMode, Scan, quoted};

use super::string;
use crate::adhoc::JobSources;

#[derive(Default)]
pub(super) struct Table {
    /// The statements before the SELECT.
    pub script: String,
    /// The value format of the topics, written as in a declaration.
    pub format: Option<String>,
    /// For each scan, the table name of each of its topics.
    pub names: Vec<Vec<String>>,
    pub sources: JobSources,
}

/// Declares the tables of `scans`. `passes_sources` is true if the query runs with
/// [`Table::sources`].
pub(super) fn declare<'s>(
    scans: impl Iterator<Item = &'s Scan>,
    passes_sources: bool,
) -> Result<Table, String> {
    let scans = Vec::from_iter(scans);
    let mut all = Vec::new();
    for scan in &scans {
        if scan.changelog != ChangelogMode::Append && !scan.has_results {
            return Err("the job reads a changelog, whose records replace each other".to_owned());
        }
        all.extend(sources(scan));
    }
    let format = all.first().map(|source| &source.format);
    let needs_script = scans.iter().any(|scan| scan.schema.is_closed)
        || (all.iter()).any(|it| it.bad_values == BadValues::Null || Some(&it.format) != format);
    if !passes_sources && all.iter().any(|source| !source.unnest.is_empty()) {
        return Err("the job reads the elements of a list, by from.unnest".to_owned());
    }
    let has_key_columns = scans.iter().any(|scan| scan.schema.is_closed);
    if (!passes_sources || has_key_columns) && all.iter().any(|it| it.key_format.is_some()) {
        return Err("the job decodes record keys, and a query has no key_format".to_owned());
    }
    let mut table = Table {
        sources: JobSources(all.iter().copied().cloned().collect()),
        format: format.filter(|_| !needs_script).map(format_text),
        ..Table::default()
    };
    for scan in scans {
        let mut names = Vec::new();
        for source in sources(scan) {
            let mut name = source.topic.clone();
            if needs_script {
                let taken = table.names.iter().flatten().chain(&names);
                if taken.clone().any(|known| *known == name) {
                    name = format!("{name} {}", taken.count() + 1);
                }
                table.script += &create_table(&name, &scan.schema, source)?;
            }
            names.push(name);
        }
        table.names.push(names);
    }
    Ok(table)
}

fn sources(scan: &Scan) -> impl Iterator<Item = &Source> {
    let discovered = scan.discovered.iter().map(|(_, source)| source);
    scan.sources.iter().chain(discovered)
}

/// Writes `format` as one line of YAML.
fn format_text(format: &Format) -> String {
    let typed = |(name, kind): &(String, CsvType)| {
        let kind = CSV_TYPES.iter().find(|(_, known)| known == kind);
        format!("{}: {}", json!(name), kind.map_or("text", |it| it.0))
    };
    let csv = match format {
        Format::Csv(csv) => csv,
        Format::Regex(it) => {
            let types = Vec::from_iter(it.groups.iter().map(typed)).join(", ");
            return format!("{{ regex: {}, types: {{ {types} }} }}", json!(it.pattern));
        }
        _ => {
            let named = FORMATS.iter().find(|(_, known)| *known == format);
            return named.map_or("json", |(name, _)| name).to_owned();
        }
    };
    let columns = csv
        .columns
        .iter()
        .map(|it| it.as_ref().map_or("skip: 1".to_owned(), typed));
    let columns = columns.chain(csv.skips_rest.then(|| "skip: rest".to_owned()));
    let (columns, delimiter) = (
        Vec::from_iter(columns).join(", "),
        char::from(csv.delimiter),
    );
    format!("{{ csv: [{columns}], delimiter: {} }}", json!(delimiter))
}

fn create_table(name: &str, schema: &Schema, source: &Source) -> Result<String, String> {
    let mut columns = Vec::new();
    let mut options = vec![("topic".to_owned(), source.topic.clone())];
    let mut option = |name: &str, value: &str| options.push((name.to_owned(), value.to_owned()));
    let format = match &source.format {
        Format::Avro => "avro-confluent".to_owned(),
        Format::Protobuf => "protobuf-confluent".to_owned(),
        Format::JsonSchema => "json-registry".to_owned(),
        Format::Json | Format::Lines(_) => format_text(&source.format),
        Format::Plain(_) | Format::ConnectJson => {
            let format = format_text(&source.format);
            return Err(format!(
                "a query cannot declare the job's table in the format {format}"
            ));
        }
        Format::Regex(it) => {
            columns.extend(it.groups.iter().map(|group| csv_column(schema, group)));
            option("regex.pattern", &it.pattern);
            "regex".to_owned()
        }
        Format::Csv(csv) => {
            columns.extend((1..).zip(&csv.columns).map(|(at, cell)| match cell {
                Some(cell) => csv_column(schema, cell),
                None => format!("skipped_{at} STRING"),
            }));
            match csv.delimiter {
                b'\t' => option("csv.field-delimiter", "\\t"),
                other => option("csv.field-delimiter", &char::from(other).to_string()),
            }
            if csv.skips_rest {
                option("csv.skip-rest", "true");
            }
            "csv".to_owned()
        }
    };
    option("format", &format);
    if source.bad_values == BadValues::Null {
        option(&format!("{format}.ignore-parse-errors"), "true");
    }
    let has_cells = !columns.is_empty();
    for name in &schema.columns {
        let column = quoted(name);
        match schema.computed.iter().find(|(known, _)| known == name) {
            Some((_, it)) => columns.extend(it.tree.iter().map(|it| format!("{column} AS {it}"))),
            None if has_cells => {}
            None => columns.push(format!("{column} {}", type_text(&schema.type_of(name)))),
        }
    }
    let columns = match columns.is_empty() {
        true => String::new(),
        false => format!(" (\n  {}\n)", columns.join(",\n  ")),
    };
    let options = options
        .iter()
        .map(|(name, value)| format!("'{name}' = {}", string(value)));
    let options = Vec::from_iter(options).join(", ");
    Ok(format!(
        "CREATE TABLE {}{columns} WITH ({options});\n",
        quoted(name)
    ))
}

fn csv_column(schema: &Schema, (name, kind): &(String, CsvType)) -> String {
    let declared = match (schema.type_of(name), kind) {
        (DeclaredType::Unknown, CsvType::Text) => DeclaredType::String,
        (DeclaredType::Unknown, CsvType::Number) => DeclaredType::Double,
        (DeclaredType::Unknown, CsvType::Boolean) => DeclaredType::Boolean,
        (declared, _) => declared,
    };
    format!("{} {}", quoted(name), type_text(&declared))
}

fn type_text(declared: &DeclaredType) -> String {
    match declared {
        DeclaredType::Timestamp { digits, .. } => format!("{declared}({digits})"),
        DeclaredType::Array(element) => format!("ARRAY<{}>", type_text(element)),
        DeclaredType::Map(value) => format!("MAP<STRING, {}>", type_text(value)),
        DeclaredType::Row(fields) => {
            let fields = fields
                .iter()
                .map(|it| format!("{} {}", quoted(&it.0), type_text(&it.1)));
            format!("ROW({})", Vec::from_iter(fields).join(", "))
        }
        other => other.to_string(),
    }
}
