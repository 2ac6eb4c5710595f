//! Reads the field `format`, of a source and of the results.

use std::collections::HashSet;
use std::iter::repeat_n;

use streamgauge_formats::format::{CSV_TYPES, Csv, CsvType, FORMATS, Format, ResultFormat};
use streamgauge_formats::regex_format::regex_format;
use streamgauge_logical_plan::declaration::Text;

use super::{Kind, Mapping, Node, Reader};

const CSV_FORM: &str = "needs its columns in order, as in { csv: [shop, amount: number] }";
const REGEX_FORM: &str = r"regex needs its pattern, as in { regex: 'took (?<ms>\d+) ms' }";
/// The maximum column count that `skip` may reach, including the columns before it.
const SKIPPED_MAX: usize = 4096;

impl Reader<'_> {
    /// Parses `field` (`format` or `key_format`) in the YAML mapping that declares a source topic.
    pub(super) fn source_format(&mut self, source: &Mapping<'_>, field: &str) -> Option<Format> {
        let node = self.find(source, field)?;
        self.format_in(node, source.path(field))
    }

    pub(super) fn format_in(&mut self, node: &Node, path: String) -> Option<Format> {
        match &node.kind {
            Kind::Map(entries) if entries.iter().any(|(key, _)| key.text == "regex") => {
                self.regex(node, &path)
            }
            Kind::Scalar if node.place.text.eq_ignore_ascii_case("regex") => {
                self.error(&node.place, &path, REGEX_FORM, None);
                None
            }
            Kind::Map(_) => self.csv(node, &path).map(Format::Csv),
            Kind::Scalar if node.place.text.eq_ignore_ascii_case("csv") => {
                self.error(&node.place, &path, format!("csv {CSV_FORM}"), None);
                None
            }
            Kind::Null => None,
            Kind::List(_) => {
                self.error(&node.place, &path, "must be a single value", None);
                None
            }
            _ => {
                let format = self.choice_in(node.place.clone(), &path, &FORMATS)?;
                Some(format.clone())
            }
        }
    }

    pub(super) fn result_format(&mut self, root: &Mapping<'_>) -> Option<ResultFormat> {
        let formats = [("json", ResultFormat::Json), ("avro", ResultFormat::Avro)];
        self.choice(root, "format", &formats)
    }

    fn regex(&mut self, node: &Node, path: &str) -> Option<Format> {
        let mapping = self.mapping(node, path, &["regex", "types"])?;
        let pattern = self.text(&mapping, "regex", true)?;
        let types = self.find(&mapping, "types");
        let types = types.and_then(|node| self.group_types(node, &mapping.path("types")));
        regex_format(
            &pattern.text,
            &types.unwrap_or_default(),
            &mut self.regex_budget,
        )
        .map_err(|reason| self.error(&pattern, &mapping.path("regex"), reason, None))
        .ok()
    }

    fn group_types(&mut self, node: &Node, path: &str) -> Option<Vec<(String, CsvType)>> {
        let Kind::Map(entries) = &node.kind else {
            let reason = "must be a mapping, as in { status: number }";
            self.error(&node.place, path, reason, None);
            return None;
        };
        let names = Vec::from_iter(entries.iter().map(|(name, _)| name.text.as_str()));
        let mapping = self.mapping(node, path, &names)?;
        let typed = |name: &str| Some((name.to_owned(), self.choice(&mapping, name, &CSV_TYPES)?));
        Some(names.into_iter().filter_map(typed).collect())
    }

    fn csv(&mut self, node: &Node, path: &str) -> Option<Csv> {
        let mapping = self.mapping(node, path, &["csv", "delimiter", "regex"])?;
        let delimiter = self.delimiter(&mapping).unwrap_or(b',');
        let (list, path) = (self.required(&mapping, "csv")?, mapping.path("csv"));
        let nodes = match &list.kind {
            Kind::List(nodes) if !nodes.is_empty() => nodes,
            _ => {
                self.error(&list.place, &path, CSV_FORM, None);
                return None;
            }
        };
        let (mut columns, mut seen, mut skips_rest) = (Vec::new(), HashSet::new(), false);
        for (at, node) in nodes.iter().enumerate() {
            if let Some(count) = skip_count(node) {
                let room = SKIPPED_MAX.saturating_sub(columns.len());
                let is_last = at + 1 == nodes.len();
                match count.text.parse::<usize>() {
                    _ if is_last && count.text.eq_ignore_ascii_case("rest") => skips_rest = true,
                    Ok(count) if count <= room => columns.extend(repeat_n(None, count)),
                    _ => {
                        let reason = format!(
                            "skip takes a number of columns, up to column {SKIPPED_MAX}, or 'rest' \
                             at the end of the list"
                        );
                        self.error(count, &path, reason, None);
                    }
                }
            } else if let Some(column) = self.csv_column(node, &path) {
                if !seen.insert(column.0.clone()) {
                    let reason = format!("the column '{}' is named twice", column.0);
                    self.error(&list.place, &path, reason, None);
                }
                columns.push(Some(column));
            }
        }
        if nodes.iter().all(|node| skip_count(node).is_some()) {
            self.error(&list.place, &path, "names no column", None);
        }
        Some(Csv {
            columns,
            skips_rest,
            delimiter,
        })
    }

    fn csv_column(&mut self, node: &Node, path: &str) -> Option<(String, CsvType)> {
        if let Kind::Scalar = node.kind {
            return Some((node.place.text.clone(), CsvType::Text));
        }
        if let Kind::Map(entries) = &node.kind
            && let [(name, _)] = entries.as_slice()
        {
            let mapping = self.mapping(node, path, &[&name.text])?;
            let kind = self.choice(&mapping, &name.text, &CSV_TYPES);
            return Some((name.text.clone(), kind.unwrap_or(CsvType::Text)));
        }
        self.error(&node.place, path, CSV_FORM, None);
        None
    }

    fn delimiter(&mut self, mapping: &Mapping<'_>) -> Option<u8> {
        let text = self.text(mapping, "delimiter", false)?;
        if let [delimiter] = text.text.as_bytes()
            && !b"\"\r\n".contains(delimiter)
        {
            return Some(*delimiter);
        }
        let reason = "must be one ASCII character other than a quote, such as \";\" or \"\\t\"";
        self.error(&text, &mapping.path("delimiter"), reason, None);
        None
    }
}

/// The value of `skip: 5` or `skip: rest`. `None` if it is a type, as `skip` is then a column name.
fn skip_count(node: &Node) -> Option<&Text> {
    let Kind::Map(entries) = &node.kind else {
        return None;
    };
    let is_type = |text: &str| CSV_TYPES.iter().any(|it| it.0.eq_ignore_ascii_case(text));
    match entries.as_slice() {
        [(name, count)] if name.text == "skip" && matches!(count.kind, Kind::Scalar) => {
            Some(&count.place).filter(|count| !is_type(&count.text))
        }
        _ => None,
    }
}
