//! Avro's schema resolution rules. As in Java, namespaces and logical types are ignored.

use std::collections::{HashMap, HashSet};

use streamgauge_formats::schema::avro::{Field, Schema, Type, TypeId};

use super::walk::{Obstacle, Walk, Walker};

pub fn compare(reader: &Schema, writer: &Schema) -> Vec<Obstacle> {
    let mut rules = Rules {
        reader,
        writer,
        walk: Walk::new(),
    };
    rules.types(reader.root(), writer.root());
    rules.walk.finish()
}

struct Rules<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    walk: Walk<(TypeId, TypeId)>,
}

impl Walker for Rules<'_> {
    type Pair = (TypeId, TypeId);

    fn walk(&mut self) -> &mut Walk<Self::Pair> {
        &mut self.walk
    }
}

impl Rules<'_> {
    fn types(&mut self, reader: TypeId, writer: TypeId) {
        self.visit((reader, writer), |rules| {
            match (rules.reader.get(reader), rules.writer.get(writer)) {
                (_, Type::Union(branches)) => branches
                    .iter()
                    .for_each(|branch| rules.types(reader, *branch)),
                (Type::Union(branches), written) => {
                    let fits = |branch: &TypeId| rules.fits(|rules| rules.types(*branch, writer));
                    if !branches.iter().any(fits) {
                        let name = written.name().map_or(written.keyword(), |name| &name.full);
                        rules.object(
                            "MISSING_UNION_BRANCH",
                            format_args!("has no branch that reads {name}"),
                        );
                    }
                }
                (read, written) => rules.single_types(read, written),
            }
        });
    }

    fn single_types(&mut self, reader: &Type, writer: &Type) {
        use Type::*;
        let (read, written) = (reader.keyword(), writer.keyword());
        if let (Some(own), Some(other)) = (reader.name(), writer.name())
            && read == written
            && own.simple() != other.simple()
            && !own.aliases.contains(&other.full)
        {
            let detail = format_args!("has the name {}, and no alias {}", own.full, other.full);
            return self.object("NAME_MISMATCH", detail);
        }
        match (reader, writer) {
            (Array(reader), Array(writer)) => {
                self.at("items", |rules| rules.types(*reader, *writer))
            }
            (Map(reader), Map(writer)) => self.at("values", |rules| rules.types(*reader, *writer)),
            (Record { fields: reader, .. }, Record { fields: writer, .. }) => {
                self.fields(reader, writer)
            }
            (Fixed { size, .. }, Fixed { size: other, .. }) if size != other => {
                self.object(
                    "FIXED_SIZE_MISMATCH",
                    format_args!("has {size} bytes instead of {other}"),
                );
            }
            (
                Enum {
                    symbols,
                    default: None,
                    ..
                },
                Enum {
                    symbols: others, ..
                },
            ) => {
                self.spend(symbols.len() + others.len());
                let known: HashSet<_> = symbols.iter().collect();
                for symbol in others.iter().filter(|symbol| !known.contains(symbol)) {
                    self.object(
                        "MISSING_ENUM_SYMBOLS",
                        format_args!("has neither the symbol {symbol} nor a default"),
                    );
                }
            }
            (Long, Int) | (Float, Int | Long) | (Double, Int | Long | Float) => {}
            (Bytes, String) | (String, Bytes) => {}
            _ if read == written => {}
            _ => self.object(
                "TYPE_MISMATCH",
                format_args!("has {read} instead of {written}"),
            ),
        }
    }

    fn fields(&mut self, reader: &[Field], writer: &[Field]) {
        self.spend(reader.len() + writer.len());
        let written: HashMap<_, _> = writer
            .iter()
            .map(|each| (&each.name, each.type_id))
            .collect();
        for field in reader {
            let mut names = [&field.name].into_iter().chain(&field.aliases);
            self.at(&field.name, |rules| {
                match names.find_map(|name| written.get(name)) {
                    Some(writer) => rules.types(field.type_id, *writer),
                    None if field.default.is_some() => {}
                    None => rules.object(
                        "READER_FIELD_MISSING_DEFAULT_VALUE",
                        "has a field without a default value, which the data lacks",
                    ),
                }
            });
        }
    }
}
