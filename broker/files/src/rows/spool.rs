//! The cells of a file in a scratch file, so that a query parses the file only once.
//!
//! ```text
//! block   bytes of heads u64 | bytes of text u64 | heads | text
//! head    kind u8 | is a line u8 | number of the place u64 | the rest of its kind
//! ROW     cells u32 | each: is JSON u8, bytes of the name u32, bytes of the value u32
//! BAD     bytes of the reason u32
//! SKIPPED position of the noun u32
//! ```

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use bytes::{Buf, BufMut};

use super::row::{Cell, Item, Visitor};
use crate::error::{Error, Place};
use crate::input::Input;

const BLOCK_BYTES: usize = 128 << 10;
const ROW: u8 = 0;
const BAD: u8 = 1;
const SKIPPED: u8 = 2;

pub(super) struct Spool {
    file: File,
    size: u64,
    nouns: Vec<&'static str>,
    /// The heads of the block that is being written. `text` has its names and values.
    heads: Vec<u8>,
    text: String,
}

/// Attributes an error to the temporary file. The caller prefixes it with the input file's name.
fn in_scratch(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "its temporary copy in $TMPDIR cannot be written: {error}"
    ))
}

impl Spool {
    pub fn new() -> io::Result<Spool> {
        Ok(Spool {
            file: tempfile::tempfile().map_err(in_scratch)?,
            size: 0,
            nouns: Vec::new(),
            heads: Vec::new(),
            text: String::new(),
        })
    }

    /// Appends an item. For a row, `is_kept` selects the cells to store, by position and name.
    pub fn push(
        &mut self,
        place: Place,
        item: &Item<'_>,
        mut is_kept: impl FnMut(usize, &str) -> bool,
    ) -> io::Result<()> {
        let (Place::Line(number) | Place::Row(number)) = place;
        self.heads.put_u8(match item {
            Item::Row(_) => ROW,
            Item::Bad(_) => BAD,
            Item::Skipped(_) => SKIPPED,
        });
        self.heads.put_u8(matches!(place, Place::Line(_)).into());
        self.heads.put_u64_le(number);
        match item {
            Item::Row(cells) => {
                let (count_at, mut count) = (self.heads.len(), 0_u32);
                self.heads.put_u32_le(0);
                for (at, (name, cell)) in cells.iter().enumerate() {
                    if is_kept(at, name) {
                        let (Cell::Text(value) | Cell::Json(value)) = cell;
                        self.heads.put_u8(matches!(cell, Cell::Json(_)).into());
                        self.put_text(name)?;
                        self.put_text(value)?;
                        count += 1;
                    }
                }
                self.heads[count_at..][..4].copy_from_slice(&count.to_le_bytes());
            }
            Item::Bad(reason) => self.put_text(reason)?,
            Item::Skipped(noun) => {
                if !self.nouns.contains(noun) {
                    self.nouns.push(noun);
                }
                let position = self.nouns.iter().take_while(|it| *it != noun).count();
                self.heads.put_u32_le(position as u32);
            }
        }
        match self.heads.len() + self.text.len() < BLOCK_BYTES {
            true => Ok(()),
            false => self.flush(),
        }
    }

    #[inline]
    fn put_text(&mut self, text: &str) -> io::Result<()> {
        let length = u32::try_from(text.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
        self.heads.put_u32_le(length);
        self.text.push_str(text);
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        let sizes = [self.heads.len(), self.text.len()].map(|it| (it as u64).to_le_bytes());
        for part in [sizes.as_flattened(), &self.heads, self.text.as_bytes()] {
            self.file.write_all(part).map_err(in_scratch)?;
            self.size += part.len() as u64;
        }
        self.heads.clear();
        self.text.clear();
        Ok(())
    }

    pub fn read(&self, input: &Input, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let (mut at, mut block) = (0, Vec::new());
        while at < self.size {
            let mut sizes = [[0; 8]; 2];
            self.file.read_exact_at(sizes.as_flattened_mut(), at)?;
            let [of_heads, of_text] = sizes.map(|it| u64::from_le_bytes(it) as usize);
            block.resize(of_heads + of_text, 0);
            at += size_of_val(&sizes) as u64;
            self.file.read_exact_at(&mut block, at)?;
            at += block.len() as u64;
            let (heads, text) = block.split_at(of_heads);
            self.read_block(
                heads,
                str::from_utf8(text).map_err(io::Error::other)?,
                visit,
            )?;
            input.report_share(at, self.size);
        }
        Ok(())
    }

    fn read_block(
        &self,
        mut heads: &[u8],
        mut text: &str,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let mut next_text = |heads: &mut &[u8]| {
            let own;
            (own, text) = text.split_at(heads.get_u32_le() as usize);
            own
        };
        let mut cells = Vec::new();
        while heads.has_remaining() {
            let (kind, is_line, number) = (heads.get_u8(), heads.get_u8(), heads.get_u64_le());
            let place = if is_line == 1 {
                Place::Line(number)
            } else {
                Place::Row(number)
            };
            let item = match kind {
                BAD => Item::Bad(next_text(&mut heads).to_owned()),
                SKIPPED => Item::Skipped(self.nouns[heads.get_u32_le() as usize]),
                _ => {
                    cells.clear();
                    for _ in 0..heads.get_u32_le() {
                        let is_json = heads.get_u8() == 1;
                        let (name, value) = (next_text(&mut heads), next_text(&mut heads));
                        let cell = if is_json {
                            Cell::Json(value)
                        } else {
                            Cell::Text(value)
                        };
                        cells.push((name, cell));
                    }
                    Item::Row(&cells)
                }
            };
            visit(place, item)?;
        }
        Ok(())
    }
}
