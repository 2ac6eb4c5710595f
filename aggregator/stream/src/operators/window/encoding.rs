//! The encoding of a group's window state.
//!
//! There are two forms of the same fields:
//!
//! - *Saved* states are in snapshots, so other versions of the program must be able to read them.
//! - *Packed* ones are in memory only ([`crate::state::groups`]). There, times are relative to the
//!   group's next window, which makes them short, and aggregates are packed too.

use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::counter::LastReadings;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{
    CodecError, Reader, put_bytes, put_signed, put_unsigned, put_written,
};

use crate::operators::operator::Reported;

/// Writes the fields of a group's state.
pub(crate) struct StateWriter<'w> {
    layout: &'w RowLayout,
    out: &'w mut Vec<u8>,
    form: Form,
}

/// Reads the fields of a group's state, in the order in which they were written.
pub(crate) struct StateReader<'r, 'b> {
    layout: &'r RowLayout,
    reader: &'r mut Reader<'b>,
    form: Form,
}

#[derive(Debug, Clone, Copy)]
enum Form {
    Saved,
    Packed {
        /// The group's next window.
        next: Option<Window>,
    },
}

impl Form {
    /// The time relative to which other times are encoded.
    fn origin(self) -> i64 {
        match self {
            Form::Packed { next: Some(next) } => next.start(),
            _ => 0,
        }
    }
}

impl<'w> StateWriter<'w> {
    pub fn save(layout: &'w RowLayout, out: &'w mut Vec<u8>) -> StateWriter<'w> {
        let form = Form::Saved;
        StateWriter { layout, out, form }
    }

    /// Creates a writer of the packed form, and writes its header: the group's next window.
    #[inline]
    pub fn pack(layout: &'w RowLayout, next: Option<Window>, out: &'w mut Vec<u8>) -> Self {
        put_unsigned(out, next.map_or(0, length));
        if let Some(next) = next {
            put_signed(out, next.start());
        }
        let form = Form::Packed { next };
        StateWriter { layout, out, form }
    }

    /// In the packed form, writes a flag for whether the group has the usual shape. Returns true if
    /// the caller may then omit the fields that this shape implies.
    pub fn abridges(&mut self, is_usual: bool) -> bool {
        let is_packed = matches!(self.form, Form::Packed { .. });
        if is_packed {
            self.flags(u8::from(is_usual));
        }
        is_packed && is_usual
    }

    /// The raw output, for fields with their own encoding. Such fields must not be packed.
    pub fn out(&mut self) -> &mut Vec<u8> {
        self.out
    }

    pub fn count(&mut self, count: usize) {
        put_unsigned(self.out, count as u64);
    }

    pub fn flags(&mut self, flags: u8) {
        self.out.push(flags);
    }

    #[inline]
    pub fn time(&mut self, time: i64) {
        put_signed(self.out, time.wrapping_sub(self.form.origin()));
    }

    pub fn window(&mut self, window: Window) {
        self.time(window.start());
        put_unsigned(self.out, length(window));
    }

    pub fn reported(&mut self, window: Window, reported: Reported) {
        self.window(window);
        put_unsigned(self.out, u64::from(reported.results));
        self.flags(u8::from(reported.is_shown));
    }

    pub fn aggregates_if_any(&mut self, aggregates: Option<&Aggregates>) {
        if let Form::Packed { .. } = self.form {
            self.flags(u8::from(aggregates.is_some()));
        }
        match (aggregates, self.form) {
            (Some(aggregates), _) => self.aggregates(aggregates),
            (None, Form::Saved) => put_bytes(self.out, &[]),
            (None, Form::Packed { .. }) => {}
        }
    }

    #[inline(always)]
    pub fn aggregates(&mut self, aggregates: &Aggregates) {
        match self.form {
            Form::Packed { .. } => aggregates.pack(self.out),
            Form::Saved => put_written(self.out, |row| aggregates.encode(self.layout, row)),
        }
    }
}

impl<'r, 'b> StateReader<'r, 'b> {
    pub fn saved(layout: &'r RowLayout, reader: &'r mut Reader<'b>) -> StateReader<'r, 'b> {
        let form = Form::Saved;
        StateReader {
            layout,
            reader,
            form,
        }
    }

    #[inline(always)]
    pub fn packed(
        layout: &'r RowLayout,
        reader: &'r mut Reader<'b>,
    ) -> Result<StateReader<'r, 'b>, CodecError> {
        let next = read_next(reader)?;
        let form = Form::Packed { next };
        Ok(StateReader {
            layout,
            reader,
            form,
        })
    }

    pub fn layout(&self) -> &'r RowLayout {
        self.layout
    }

    /// Reads the counters' last readings, which end a state. A group with counters is never packed.
    pub fn last_readings(&mut self) -> Result<LastReadings, CodecError> {
        match self.form {
            Form::Packed { .. } => Ok(LastReadings::default()),
            Form::Saved => LastReadings::decode(self.reader),
        }
    }

    /// The group's next window: read from a packed state, or computed by `find` for a saved one.
    pub fn next(&self, find: impl FnOnce() -> Option<Window>) -> Option<Window> {
        match self.form {
            Form::Packed { next } => next,
            Form::Saved => find(),
        }
    }

    /// Reads the flag of [`StateWriter::abridges`]. If it is set, returns the group's next window.
    #[inline]
    pub fn abridged(&mut self) -> Result<Option<Window>, CodecError> {
        Ok(match self.form {
            Form::Packed { next } if self.reader.bool()? => next,
            _ => None,
        })
    }

    /// The raw input, for fields with their own encoding.
    pub fn reader(&mut self) -> &mut Reader<'b> {
        self.reader
    }

    pub fn count(&mut self) -> Result<usize, CodecError> {
        self.reader.count()
    }

    pub fn flags(&mut self) -> Result<u8, CodecError> {
        self.reader.byte()
    }

    #[inline]
    pub fn time(&mut self) -> Result<i64, CodecError> {
        Ok(self.reader.signed()?.wrapping_add(self.form.origin()))
    }

    pub fn window(&mut self) -> Result<Window, CodecError> {
        let start = self.time()?;
        let length = self.reader.unsigned()?;
        window(start, length).ok_or_else(|| self.reader.invalid("not a window"))
    }

    pub fn reported(&mut self) -> Result<(Window, Reported), CodecError> {
        let window = self.window()?;
        let reported = Reported {
            results: self.reader.unsigned32()?,
            is_shown: self.reader.bool()?,
        };
        Ok((window, reported))
    }

    pub fn aggregates_if_any(&mut self) -> Result<Option<Aggregates>, CodecError> {
        let aggregates = match self.form {
            Form::Packed { .. } if !self.reader.bool()? => return Ok(None),
            Form::Packed { .. } => Aggregates::unpack(self.layout, self.reader),
            Form::Saved => match self.reader.bytes()? {
                [] => return Ok(None),
                row => Aggregates::decode(self.layout, row),
            },
        };
        aggregates.map(Some)
    }

    #[inline(always)]
    pub fn aggregates(&mut self) -> Result<Aggregates, CodecError> {
        match self.form {
            Form::Packed { .. } => Aggregates::unpack(self.layout, self.reader),
            Form::Saved => Aggregates::decode(self.layout, self.reader.bytes()?),
        }
    }
}

/// Reads the next window of a group off the front of its packed state.
#[inline(always)]
pub(super) fn read_next(reader: &mut Reader<'_>) -> Result<Option<Window>, CodecError> {
    match reader.unsigned()? {
        0 => Ok(None),
        length => Ok(window(reader.signed()?, length)),
    }
}

fn length(window: Window) -> u64 {
    window.end().abs_diff(window.start())
}

fn window(start: i64, length: u64) -> Option<Window> {
    Window::new(start, start.checked_add_unsigned(length)?)
}
