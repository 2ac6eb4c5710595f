//! Reads the field `format`, of a source and of the results.

use std::collections::HashSet;

use super::{Kind, Mapping, Node, Reader};
use crate::formats::format::{CSV_TYPES, FORMATS};
use crate::formats::format::{Csv, CsvType, Format, ResultFormat};

const CSV_FORM: &str = "needs its columns in order, as in { csv: [shop, amount: number] }";

impl Reader<'_> {
    /// `source` is the mapping that names the topic.
    pub(super) fn source_format(&mut self, source: &Mapping<'_>, field: &str) -> Option<Format> {
        let node = self.find(source, field)?;
        let path = source.path(field);
        match node.kind {
            Kind::Map(_) => self.csv(node, &path).map(Format::Csv),
            Kind::Scalar if node.place.text.eq_ignore_ascii_case("csv") => {
                self.mistake(&node.place, &path, format!("csv {CSV_FORM}"), None);
                None
            }
            _ => {
                let format = self.choice(source, field, &FORMATS)?;
                self.note_newer(matches!(format, Format::ConnectJson | Format::Lines(_)));
                Some(format.clone())
            }
        }
    }

    pub(super) fn result_format(&mut self, root: &Mapping<'_>) -> Option<ResultFormat> {
        let formats = [("json", ResultFormat::Json), ("avro", ResultFormat::Avro)];
        self.choice(root, "format", &formats)
    }

    fn csv(&mut self, node: &Node, path: &str) -> Option<Csv> {
        let mapping = self.mapping(node, path, &["csv", "delimiter"])?;
        let delimiter = self.delimiter(&mapping).unwrap_or(b',');
        let (list, path) = (self.required(&mapping, "csv")?, mapping.path("csv"));
        let nodes = match &list.kind {
            Kind::List(nodes) if !nodes.is_empty() => nodes,
            _ => {
                self.mistake(&list.place, &path, CSV_FORM, None);
                return None;
            }
        };
        let columns = nodes.iter().filter_map(|node| self.csv_column(node, &path));
        let columns: Vec<_> = columns.collect();
        let mut seen = HashSet::new();
        for (name, _) in columns.iter().filter(|(name, _)| !seen.insert(name)) {
            self.mistake(
                &list.place,
                &path,
                format!("the column '{name}' is named twice"),
                None,
            );
        }
        Some(Csv { columns, delimiter })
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
        self.mistake(&node.place, path, CSV_FORM, None);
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
        self.mistake(&text, &mapping.path("delimiter"), reason, None);
        None
    }
}
