//! The registry's knowledge of Avro, Protobuf and JSON Schema: whether a text is valid, whether two
//! texts are the same schema, and whether one schema can read the data of another.

mod avro_rules;
mod avro_text;
mod json_rules;
mod json_schema;
mod protobuf_file;
mod protobuf_rules;
mod protobuf_text;
mod walk;

use ring::digest::{SHA256, digest};
use streamgauge_formats::schema::{SchemaText, SchemaType, avro};

use super::Error;
use super::schema::Fingerprint;
use json_schema::Documents;
use protobuf_file::ProtobufFile;
use walk::Obstacle;

/// A comment that distinguishes submitted text from text that the registry generated from a
/// descriptor: see [`for_decoding`].
const CAME_AS_TEXT: &str = "// Message indexes count only the messages that this text declares.\n";

/// Converts a stored schema to the form that shows decoders how its nested messages are indexed.
///
/// Clients that register a Protobuf descriptor count the hidden message of each `map` field, and
/// those that register a text do not. Both are stored as text, but only a descriptor is stored
/// exactly as the registry writes it.
pub fn for_decoding(mut stored: SchemaText) -> SchemaText {
    if stored.schema_type == SchemaType::Protobuf
        && let Ok(file) = ProtobufFile::parse(&stored.text, &stored.references)
        && file.positions_are_ambiguous()
        && protobuf_text::write(&file.descriptor, false) == stored.text
    {
        stored.text = file.serialized();
    }
    stored
}

/// A valid schema.
pub struct Parsed {
    source: SchemaText,
    tree: Tree,
}

enum Tree {
    Avro(avro::Schema),
    Protobuf(ProtobufFile),
    Json(Documents),
}

impl Parsed {
    pub fn new(source: SchemaText) -> Result<Parsed, Error> {
        let (text, references) = (&source.text, &source.references);
        let tree = match source.schema_type {
            SchemaType::Avro => avro::Schema::parse(text, references).map(Tree::Avro),
            SchemaType::Protobuf => ProtobufFile::parse(text, references).map(Tree::Protobuf),
            SchemaType::Json => Documents::parse(text, references).map(Tree::Json),
        };
        Ok(Parsed {
            tree: tree.map_err(Error::invalid_schema)?,
            source,
        })
    }

    /// Runs the checks that apply only to new schemas.
    pub fn check_as_new(&self) -> Result<(), Error> {
        match &self.tree {
            Tree::Avro(schema) => schema.check_defaults().map_err(Error::invalid_schema),
            Tree::Protobuf(_) | Tree::Json(_) => Ok(()),
        }
    }

    pub fn text(&self) -> &str {
        &self.source.text
    }

    pub fn came_serialized(&self) -> bool {
        matches!(&self.tree, Tree::Protobuf(file) if file.came_serialized)
    }

    /// Rewrites the schema in its stored form. `normalizes` also sorts where order has no meaning.
    pub fn for_storing(self, normalizes: bool) -> Result<Parsed, Error> {
        let text = match &self.tree {
            Tree::Protobuf(file) if file.positions_are_ambiguous() && !file.came_serialized => {
                let written = file.write(self.text(), normalizes);
                if !normalizes && written != self.text() {
                    return Ok(self);
                }
                written.replace(CAME_AS_TEXT, "") + CAME_AS_TEXT
            }
            Tree::Avro(_) => avro_text::write(self.text(), &[], normalizes)?,
            Tree::Json(documents) => documents.write(normalizes),
            Tree::Protobuf(file) if normalizes || file.came_serialized => {
                file.write(self.text(), normalizes)
            }
            // Store the text unchanged, to keep its comments.
            Tree::Protobuf(_) => return Ok(self),
        };
        Parsed::new(SchemaText {
            is_of_other_records: false,
            versions: Vec::new(),
            text,
            ..self.source
        })
    }

    pub fn fingerprint(&self) -> Result<Fingerprint, Error> {
        let text = match &self.tree {
            Tree::Avro(_) => self.other_format()?,
            Tree::Json(documents) => documents.write(false),
            Tree::Protobuf(file) => file.write(self.text(), false),
        };
        Ok(digest(&SHA256, text.as_bytes()).as_ref().to_vec())
    }

    /// The alternative format: Avro with its references inlined, or a Protobuf descriptor in
    /// base64.
    pub fn other_format(&self) -> Result<String, Error> {
        match &self.tree {
            Tree::Avro(_) => avro_text::write(self.text(), &self.source.references, false),
            Tree::Protobuf(file) => Ok(file.serialized()),
            Tree::Json(_) => Ok(self.text().to_owned()),
        }
    }

    /// Returns the reasons why this schema cannot read data written with `writer`; empty if it can.
    pub fn obstacles_to_reading(&self, writer: &Parsed) -> Vec<Obstacle> {
        match (&self.tree, &writer.tree) {
            (Tree::Avro(reader), Tree::Avro(writer)) => avro_rules::compare(reader, writer),
            (Tree::Json(reader), Tree::Json(writer)) => json_rules::compare(reader, writer),
            (Tree::Protobuf(reader), Tree::Protobuf(writer)) => {
                protobuf_rules::compare(&reader.descriptor, &writer.descriptor)
            }
            _ => vec![Obstacle::at_root(
                "SCHEMA_TYPE_CHANGED",
                "is of a different schema type",
            )],
        }
    }
}

#[cfg(test)]
mod tests;
