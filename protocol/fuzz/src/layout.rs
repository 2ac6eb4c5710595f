//! Generates message bodies that fill every field of the length guard's layouts. A test of the
//! guard checks that the `kafka_protocol` crate decodes them.

use streamgauge_protocol::versions::Api;

// The guard's layouts are private, so include their files by path. In the guard's own tests, this
// duplicates the modules.
#[allow(clippy::duplicate_mod)]
#[path = "../../src/guard/responses.rs"]
mod responses;
#[allow(clippy::duplicate_mod)]
#[path = "../../src/guard/schema.rs"]
mod schema;

use schema::{Field, Kind};

/// The element counts and field sizes of a generated message body.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// The number of elements in every array.
    pub elements: usize,
    /// The length of every string and bytes field.
    pub text_bytes: usize,
    /// Unknown tagged fields per structure in flexible versions, each `tag_bytes` long.
    pub unknown_tags: usize,
    pub tag_bytes: usize,
}

/// A small body, with two elements in every array.
pub const SMALL: Shape = Shape {
    elements: 2,
    text_bytes: 3,
    unknown_tags: 1,
    tag_bytes: 2,
};

/// The body of a request of this API and version.
pub fn body(api: &Api, version: i16, shape: Shape) -> Vec<u8> {
    let fields = schema::fields(api.key).expect("every served API has a layout");
    write(fields, api, version, shape)
}

/// The body of a response of this API and version.
pub fn response_body(api: &Api, version: i16, shape: Shape) -> Vec<u8> {
    let fields = responses::fields(api.name).expect("every served API has a response layout");
    write(fields, api, version, shape)
}

fn write(fields: &'static [Field], api: &Api, version: i16, shape: Shape) -> Vec<u8> {
    let mut writer = Writer {
        version,
        flexible: api.is_flexible(version),
        shape,
        out: Vec::new(),
    };
    writer.structure(fields);
    writer.out
}

struct Writer {
    version: i16,
    flexible: bool,
    shape: Shape,
    out: Vec<u8>,
}

impl Writer {
    fn structure(&mut self, fields: &'static [Field]) {
        let (version, flexible) = (self.version, self.flexible);
        let present = |field: &&Field| field.is_in(version);
        for field in fields.iter().filter(present) {
            if field.tag.is_none() {
                self.value(&field.kind);
            }
        }
        if !flexible {
            return;
        }
        let tagged = fields
            .iter()
            .filter(present)
            .filter_map(|field| Some((field.tag?, &field.kind)));
        let tagged: Vec<_> = tagged.collect();
        self.unsigned(tagged.len() + self.shape.unknown_tags);
        for (tag, kind) in tagged {
            self.unsigned(tag as usize);
            let before = std::mem::take(&mut self.out);
            self.value(kind);
            let value = std::mem::replace(&mut self.out, before);
            self.unsigned(value.len());
            self.out.extend(value);
        }
        // Kafka numbers tags from 0. Use the next free numbers as unknown tags, to detect a tag
        // that `kafka_protocol` defines but the layout lacks.
        let first_unknown = fields.iter().filter(|field| field.tag.is_some()).count();
        for tag in 0..self.shape.unknown_tags {
            self.unsigned(first_unknown + tag);
            self.unsigned(self.shape.tag_bytes);
            self.fill(9, self.shape.tag_bytes);
        }
    }

    fn value(&mut self, kind: &Kind) {
        let Shape {
            elements,
            text_bytes,
            ..
        } = self.shape;
        match *kind {
            Kind::Fixed(bytes) => {
                self.fill(0, bytes - 1);
                self.out.push(1);
            }
            Kind::Text => {
                if self.flexible {
                    self.unsigned(text_bytes + 1);
                } else {
                    self.out.extend((text_bytes as i16).to_be_bytes());
                }
                self.fill(b'a', text_bytes);
            }
            Kind::Blob => {
                self.length(text_bytes);
                self.fill(b'x', text_bytes);
            }
            Kind::Array(fields) => {
                self.length(elements);
                for _ in 0..elements {
                    self.structure(fields);
                }
            }
            Kind::Texts => {
                self.length(elements);
                for _ in 0..elements {
                    self.value(&Kind::Text);
                }
            }
            Kind::Numbers(bytes) => {
                self.length(elements);
                self.fill(1, bytes * elements);
            }
            Kind::Structure(fields) => self.structure(fields),
            Kind::NullableStructure(fields) => {
                self.out.push(1);
                self.structure(fields);
            }
        }
    }

    /// Writes the length prefix of a bytes field or an array.
    fn length(&mut self, length: usize) {
        if self.flexible {
            self.unsigned(length + 1);
        } else {
            self.out.extend((length as i32).to_be_bytes());
        }
    }

    fn unsigned(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }

    fn fill(&mut self, byte: u8, count: usize) {
        self.out.extend(std::iter::repeat_n(byte, count));
    }
}
