//! The JSON scanner behind [`Projection::decode`](super::Projection::decode). It checks the
//! structure of the whole value and keeps only the fields asked for. `json_text.rs` lists the
//! faults that it tolerates.

use std::borrow::Cow;
use std::ops::Range;

use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;

use super::json_text::{self, BYTE_ORDER_MARK, Child, Escape, Source};
use super::layouts::Notes;
use super::outline::Entry;
use super::search::{self, Place};
use super::{DecodeError, Field, JSON_DEPTH_MAX, Node, ROOT};

pub(super) struct Scanner<'a, 'p> {
    source: Source<'a>,
    at: usize,
    nodes: &'p [Node],
    fields: &'p mut [Field<'a>],
    /// If set, collects the positions of the values that are not inside an array.
    notes: Option<&'p mut Notes>,
    /// Set when a path may match a dotted key or a list of pairs, which needs a second pass.
    needs_search: bool,
    /// Set when the scanner has tolerated a fault, so the source is not strictly valid JSON.
    pub has_faults: bool,
    pub has_blanks_or_escapes: bool,
}

struct StringToken {
    between_quotes: Range<usize>,
    escaped: bool,
}

impl<'a, 'p> Scanner<'a, 'p> {
    pub(super) fn new(
        source: Source<'a>,
        nodes: &'p [Node],
        fields: &'p mut [Field<'a>],
    ) -> Scanner<'a, 'p> {
        Scanner {
            source,
            at: 0,
            nodes,
            fields,
            notes: None,
            needs_search: false,
            has_faults: source.text.is_none(),
            has_blanks_or_escapes: false,
        }
    }

    /// A scanner that keeps no fields.
    pub(super) fn skipping(source: Source<'a>) -> Scanner<'a, 'p> {
        Scanner::new(source, &[], &mut [])
    }

    /// Makes the scanner record the positions of the record's values in `notes`.
    pub(super) fn with_notes(mut self, notes: Option<&'p mut Notes>) -> Scanner<'a, 'p> {
        self.notes = notes;
        self
    }

    /// Scans the value at byte `start` of a record into the projection node with index `node`.
    /// Returns the position after the value, or `None` unless it is valid JSON.
    pub(super) fn value_at(
        mut self,
        start: usize,
        node: Option<usize>,
        depth: usize,
    ) -> Option<usize> {
        self.at = start;
        self.value(node.and_then(|node| self.nodes.get(node)), depth)
            .ok()?;
        if let Some(node) = node.filter(|_| self.needs_search) {
            json_text::check_listable(self.source.bytes).ok()?;
            let place = Place::start(node, start..self.at, depth);
            search::complete(self.source, self.nodes, self.fields, place, None);
        }
        (!self.has_faults).then_some(self.at)
    }

    /// Returns the position after the value at `start`, or `None` if it is malformed.
    pub(super) fn skip_value_at(mut self, start: usize) -> Option<usize> {
        self.at = start;
        self.value(None, 0).ok().map(|()| self.at)
    }

    /// Scans the value that the search found at `place` into its node's slots.
    pub(super) fn store(mut self, place: &Place) {
        self.at = place.value.start;
        // Ignore the result: the value was scanned before, so it cannot be malformed.
        _ = self.value(self.nodes.get(place.node), place.depth);
    }

    pub(super) fn record(&mut self) -> Result<(), DecodeError> {
        let start = self.skip_prefix();
        let is_object = self.source.bytes.get(start) == Some(&b'{');
        let value = self.whole(self.nodes.first().filter(|_| is_object))?;
        if !is_object {
            return Err(DecodeError::NotAnObject);
        }
        if self.needs_search {
            json_text::check_listable(self.source.bytes)?;
            let (place, notes) = (Place::start(ROOT, value, 0), self.notes.take());
            search::complete(self.source, self.nodes, self.fields, place, notes);
        }
        Ok(())
    }

    /// Scans the source, which must be exactly one value, and returns that value's byte range.
    pub(super) fn whole(&mut self, node: Option<&'p Node>) -> Result<Range<usize>, DecodeError> {
        let start = self.skip_prefix();
        self.value(node, 0)?;
        let end = self.at;
        self.finish().map(|()| start..end)
    }

    /// Fails unless the source ends after the value.
    pub(super) fn finish(&mut self) -> Result<(), DecodeError> {
        self.skip_space();
        while self.peek() == Some(0) {
            self.has_faults = true;
            self.at += 1;
            self.skip_space();
        }
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.malformed("text after the value")),
        }
    }

    /// Skips a byte order mark and whitespace before the value. Returns the value's position.
    pub(super) fn skip_prefix(&mut self) -> usize {
        if self.at == 0 && self.source.bytes.starts_with(BYTE_ORDER_MARK) {
            self.has_faults = true;
            self.at = BYTE_ORDER_MARK.len();
        }
        self.skip_space();
        self.at
    }

    /// The members or elements of the value at `start`; a scalar has none.
    pub(super) fn children_at(mut self, start: usize) -> Option<Vec<Child>> {
        let mut children = Vec::new();
        self.each_child(start, |child| children.push(child))?;
        Some(children)
    }

    #[inline]
    pub(super) fn each_child(&mut self, start: usize, mut take: impl FnMut(Child)) -> Option<()> {
        self.at = start;
        if !matches!(self.peek(), Some(b'{' | b'[')) {
            return Some(());
        }
        self.with_children(|scanner, name| {
            let start = scanner.at;
            scanner.child(None, 0).ok()?;
            let value = start..scanner.at;
            take(Child { name, value });
            Some(())
        })
    }

    /// Scans an object or an array. `scan` gets the name of each child, and scans its value.
    #[inline(always)]
    fn with_children(
        &mut self,
        mut scan: impl FnMut(&mut Self, Range<usize>) -> Option<()>,
    ) -> Option<()> {
        let is_object = self.peek()? == b'{';
        let (closing, mut is_first) = (if is_object { b'}' } else { b']' }, true);
        loop {
            self.at += 1;
            self.skip_space();
            if !std::mem::take(&mut is_first) || self.peek()? != closing {
                let name = match is_object {
                    true => self.member_name().ok()?.between_quotes,
                    false => 0..0,
                };
                scan(self, name)?;
                self.skip_space();
            }
            if self.peek()? != b',' {
                return (self.peek()? == closing).then(|| self.at += 1);
            }
        }
    }

    /// Scans one value, and appends it to `entries` with its descendants, up to `levels` deep.
    #[inline(always)]
    pub(super) fn outline(
        &mut self,
        name: Range<usize>,
        levels: usize,
        depth: usize,
        entries: &mut Vec<Entry>,
    ) -> Option<()> {
        let (index, start) = (entries.len(), self.at);
        match self.peek()? {
            b'{' | b'[' if levels > 0 && depth < JSON_DEPTH_MAX => {
                let (value, end) = (start..start, index);
                entries.push(Entry { name, value, end });
                self.outline_children(levels - 1, depth + 1, entries)?;
                (entries[index].value.end, entries[index].end) = (self.at, entries.len());
                return Some(());
            }
            _ => self.child(None, depth).ok()?,
        }
        let (value, end) = (start..self.at, index + 1);
        entries.push(Entry { name, value, end });
        Some(())
    }

    #[inline(never)]
    fn outline_children(
        &mut self,
        levels: usize,
        depth: usize,
        entries: &mut Vec<Entry>,
    ) -> Option<()> {
        self.with_children(
            #[inline(always)]
            |scanner, name| scanner.outline(name, levels, depth, entries),
        )
    }

    /// Like [`Scanner::value`], but skips unwanted strings and numbers without calling it.
    #[inline(always)]
    fn child(&mut self, node: Option<&'p Node>, depth: usize) -> Result<(), DecodeError> {
        match (node, self.peek()) {
            (None, Some(b'"')) => self.string().map(drop),
            (None, Some(b'0'..=b'9')) => self.number(None),
            _ => self.value(node, depth),
        }
    }

    /// Scans one value, and stores the parts that `node` selects.
    fn value(&mut self, node: Option<&'p Node>, depth: usize) -> Result<(), DecodeError> {
        match self.peek() {
            Some(b'"') => {
                let token = self.string()?;
                if let Some(node) = node {
                    let text = Value::String(self.content(token));
                    node.store_scalar(self.fields, Field::Value(text));
                }
                Ok(())
            }
            Some(b'{' | b'[') => self.container(node, depth),
            Some(b'-' | b'0'..=b'9') => self.number(node),
            Some(b't') => self.literal("true", node, Value::Bool(true)),
            Some(b'f') => self.literal("false", node, Value::Bool(false)),
            Some(b'n') => self.literal("null", node, Value::Null),
            Some(_) => self.not_finite(node, "expected a value"),
            None => Err(self.malformed("the text ends early")),
        }
    }

    fn container(&mut self, node: Option<&'p Node>, depth: usize) -> Result<(), DecodeError> {
        let start = self.at;
        match self.peek() {
            Some(b'{') => self.object(node, depth)?,
            _ => self.array(node, depth)?,
        }
        if let Some(slot) = node.and_then(|node| node.slot.filter(|_| node.keeps_json)) {
            let json = match self.has_faults {
                true => Cow::Owned(json_text::compact(self.source.part(start..self.at))),
                false => self.source.part_as_text(start..self.at),
            };
            self.set(slot, Field::Nested(json));
        }
        Ok(())
    }

    fn object(&mut self, node: Option<&'p Node>, depth: usize) -> Result<(), DecodeError> {
        if depth >= JSON_DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        if let Some(node) = node {
            self.open_container(node, Field::Object, node.elements.as_slice(), "an object");
        }
        self.at += 1;
        self.skip_space();
        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(());
        }
        loop {
            let name = self.member_name()?;
            let child = match node {
                Some(node) if !node.fields.is_empty() => self.member(node, name),
                _ => None,
            };
            let start = self.at;
            self.child(child, depth + 1)?;
            if self.notes.is_some() {
                self.note(start, child, depth + 1);
            }
            self.skip_space();
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b'}') => {
                    self.at += 1;
                    return Ok(());
                }
                _ => return Err(self.malformed("expected ',' or '}'")),
            }
            self.skip_space();
        }
    }

    /// Reads a member's name and colon, and stops at its value.
    #[inline(always)]
    fn member_name(&mut self) -> Result<StringToken, DecodeError> {
        if self.peek() != Some(b'"') {
            return Err(self.malformed("expected a member name"));
        }
        let name = self.string()?;
        self.skip_space();
        if self.peek() != Some(b':') {
            return Err(self.malformed("expected ':'"));
        }
        self.at += 1;
        self.skip_space();
        Ok(name)
    }

    #[cold]
    fn note(&mut self, start: usize, node: Option<&'p Node>, depth: usize) {
        let node = node.and_then(|node| {
            let same = |other: &Node| std::ptr::eq(node, other);
            self.nodes.iter().position(same)
        });
        let is_object = self.source.bytes.get(start) == Some(&b'{');
        if let Some(notes) = &mut self.notes {
            notes.add(start..self.at, is_object, node, depth);
        }
    }

    fn member(&mut self, node: &'p Node, name: StringToken) -> Option<&'p Node> {
        let (end, name) = (name.between_quotes.end, self.content(name));
        if node.dotted.iter().any(|(key, _)| **key == *name) {
            self.needs_search = true;
            if let Some(notes) = &mut self.notes {
                notes.first_dotted.get_or_insert(end);
            }
        }
        let (_, child) = node.fields.iter().find(|(field, _)| **field == *name)?;
        self.nodes.get(*child)
    }

    fn array(&mut self, node: Option<&'p Node>, depth: usize) -> Result<(), DecodeError> {
        let notes = self.notes.take();
        self.elements(node, depth)?;
        self.notes = notes;
        Ok(())
    }

    fn elements(&mut self, node: Option<&'p Node>, depth: usize) -> Result<(), DecodeError> {
        if depth >= JSON_DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        if let Some(node) = node {
            self.open_container(node, Field::Array, node.fields.as_slice(), "an array");
            self.needs_search |= !node.fields.is_empty();
        }
        self.at += 1;
        self.skip_space();
        if self.peek() == Some(b']') {
            self.at += 1;
            return Ok(());
        }
        let mut index = 0u32;
        loop {
            index = index.saturating_add(1);
            let child = node.and_then(|node| {
                let (_, child) = node
                    .elements
                    .iter()
                    .find(|(element, _)| *element == index)?;
                self.nodes.get(*child)
            });
            self.child(child, depth + 1)?;
            self.skip_space();
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b']') => {
                    self.at += 1;
                    return Ok(());
                }
                _ => return Err(self.malformed("expected ',' or ']'")),
            }
            self.skip_space();
        }
    }

    /// Stores a container in `node`, clears any values that a duplicate key left below it, and
    /// marks the paths that this kind of container cannot have.
    fn open_container<T>(
        &mut self,
        node: &'p Node,
        field: Field<'a>,
        impossible: &[(T, usize)],
        kind: &'static str,
    ) {
        if let Some(slot) = node.slot {
            self.set(slot, field);
        }
        for slot in &node.below {
            self.set(*slot, Field::Value(Value::Null));
        }
        for (_, child) in impossible {
            if let Some(child) = self.nodes.get(*child) {
                for slot in child.slots() {
                    self.set(slot, Field::NoContainer(kind));
                }
            }
        }
    }

    fn set(&mut self, slot: usize, field: Field<'a>) {
        if let Some(place) = self.fields.get_mut(slot) {
            *place = field;
        }
    }

    fn literal(
        &mut self,
        word: &'static str,
        node: Option<&'p Node>,
        value: Value<'static>,
    ) -> Result<(), DecodeError> {
        if !self.rest().starts_with(word.as_bytes()) {
            return self.not_finite(node, "expected a value");
        }
        self.at += word.len();
        if let Some(node) = node {
            node.store_scalar(self.fields, Field::Value(value));
        }
        Ok(())
    }

    /// Reads NaN or an infinity. Any other text fails as malformed, with `reason`.
    #[cold]
    fn not_finite(
        &mut self,
        node: Option<&'p Node>,
        reason: &'static str,
    ) -> Result<(), DecodeError> {
        let (length, string) =
            json_text::not_finite(self.rest()).ok_or_else(|| self.malformed(reason))?;
        self.has_faults = true;
        self.at += length;
        if let Some(node) = node {
            node.store_scalar(self.fields, Field::NumberOutOfRange(string));
        }
        Ok(())
    }

    #[inline(always)]
    fn number(&mut self, node: Option<&'p Node>) -> Result<(), DecodeError> {
        let start = self.at;
        let negative = self.peek() == Some(b'-');
        self.at += usize::from(negative);
        let mut mantissa = 0i64;
        let whole_from = self.at;
        if self.digits(&mut mantissa).is_err() {
            self.at = start;
            return self.not_finite(node, "expected a digit");
        }
        let mut digits = self.at - whole_from;
        self.has_faults |= digits > 1 && self.source.bytes.get(whole_from) == Some(&b'0');
        let mut scale = 0;
        if self.peek() == Some(b'.') {
            self.at += 1;
            let fraction_from = self.at;
            self.digits(&mut mantissa)?;
            scale = self.at - fraction_from;
            digits += scale;
        }
        let mut exponent = false;
        if let Some(b'e' | b'E') = self.peek() {
            exponent = true;
            self.at += 1;
            if let Some(b'+' | b'-') = self.peek() {
                self.at += 1;
            }
            self.digits(&mut 0)?;
        }
        let Some(node) = node else { return Ok(()) };
        let field = if digits <= 18 && !exponent {
            // With up to 18 digits the mantissa cannot have overflowed.
            let mantissa = if negative { -mantissa } else { mantissa };
            match scale {
                0 => Field::Value(Value::Int(mantissa)),
                _ => Field::Value(
                    Decimal::new(mantissa.into(), scale as u32).map_or(Value::Null, Value::Decimal),
                ),
            }
        } else {
            let text = std::str::from_utf8(self.source.part(start..self.at)).unwrap_or_default();
            Decimal::parse(text).map_or(Field::NumberOutOfRange(text), |decimal| {
                Field::Value(Value::from_decimal(decimal))
            })
        };
        node.store_scalar(self.fields, field);
        Ok(())
    }

    /// Reads one or more digits into `mantissa`. It may overflow: the caller counts the digits.
    fn digits(&mut self, mantissa: &mut i64) -> Result<(), DecodeError> {
        let from = self.at;
        while let Some(digit @ b'0'..=b'9') = self.peek() {
            *mantissa = mantissa
                .wrapping_mul(10)
                .wrapping_add(i64::from(digit - b'0'));
            self.at += 1;
        }
        if self.at == from {
            Err(self.malformed("expected a digit"))
        } else {
            Ok(())
        }
    }

    /// Reads a string token, from its opening quote through its closing one.
    #[inline(always)]
    fn string(&mut self) -> Result<StringToken, DecodeError> {
        const ONES: u64 = u64::from_ne_bytes([1; 8]);
        const HIGHS: u64 = u64::from_ne_bytes([0x80; 8]);
        fn has_zero(word: u64) -> u64 {
            word.wrapping_sub(ONES) & !word & HIGHS
        }
        let (bytes, start) = (self.source.bytes, self.at + 1);
        let mut at = start;
        let mut escaped = false;
        loop {
            // Look at eight bytes at a time while none of them is a quote, a backslash or a control
            // character. In each test the lowest marked byte is exact, so counting zeros finds the
            // first special byte.
            while let Some(chunk) = bytes.get(at..).and_then(|rest| rest.first_chunk::<8>()) {
                let word = u64::from_le_bytes(*chunk);
                let control = word.wrapping_sub(ONES * 0x20) & !word & HIGHS;
                let special = has_zero(word ^ (ONES * u64::from(b'"')))
                    | has_zero(word ^ (ONES * u64::from(b'\\')))
                    | control;
                if special != 0 {
                    at += (special.trailing_zeros() / 8) as usize;
                    break;
                }
                at += 8;
            }
            match bytes.get(at) {
                Some(b'"') => {
                    self.at = at + 1;
                    return Ok(StringToken {
                        between_quotes: start..at,
                        escaped,
                    });
                }
                Some(b'\\') => {
                    (escaped, self.has_blanks_or_escapes) = (true, true);
                    at += 1;
                    match json_text::escape(bytes.get(at..).unwrap_or_default()) {
                        Escape::Valid(_, length) => at += length,
                        Escape::LoneSurrogate | Escape::Unknown => self.has_faults = true,
                    }
                }
                Some(byte) => {
                    self.has_faults |= *byte < 0x20;
                    at += 1;
                }
                None => {
                    self.at = bytes.len();
                    return Err(self.malformed("a string without an end"));
                }
            }
        }
    }

    #[inline]
    fn content(&self, token: StringToken) -> Cow<'a, str> {
        let raw = self.source.part_as_text(token.between_quotes);
        match token.escaped {
            true => Cow::Owned(json_text::unescape(&raw)),
            false => raw,
        }
    }

    fn rest(&self) -> &'a [u8] {
        self.source.bytes.get(self.at..).unwrap_or_default()
    }

    fn skip_space(&mut self) {
        while let Some(b' ' | b'\n' | b'\r' | b'\t') = self.peek() {
            self.has_blanks_or_escapes = true;
            self.at += 1;
        }
    }

    fn peek(&self) -> Option<u8> {
        self.source.bytes.get(self.at).copied()
    }

    fn malformed(&self, reason: &'static str) -> DecodeError {
        DecodeError::Malformed {
            position: self.at,
            reason,
        }
    }
}
