//! An index of the nested members and elements of a JSON value, built in one scan.

use std::borrow::Cow;
use std::ops::Range;

use super::json::Scanner;
use super::json_text::{Source, compact, unescape};

pub struct Outline<'t> {
    text: &'t str,
    /// The values in text order. The first entry is the whole value.
    entries: Vec<Entry>,
    /// False if the text has any of the faults that the scanner tolerates.
    pub is_valid: bool,
    is_compact: bool,
}

pub struct Entry {
    /// The byte range of the member's name, without its quotes. Empty for an array element.
    pub name: Range<usize>,
    pub value: Range<usize>,
    /// The index of the first entry after this value and its descendants.
    pub end: usize,
}

/// A value in an [`Outline`].
#[derive(Clone, Copy)]
pub struct Part<'o, 't> {
    outline: &'o Outline<'t>,
    index: usize,
}

impl<'t> Outline<'t> {
    /// Indexes `text` down to a depth of `levels`. `None` if the text is malformed.
    pub fn of(text: &'t str, levels: usize) -> Option<Outline<'t>> {
        let mut scanner = Scanner::skipping(Source::of_text(text));
        let mut entries = Vec::with_capacity(24);
        scanner.skip_prefix();
        scanner.outline(0..0, levels, 0, &mut entries)?;
        scanner.finish().ok()?;
        Some(Outline {
            text,
            entries,
            is_valid: !scanner.has_faults,
            is_compact: !scanner.has_faults && !scanner.has_blanks_or_escapes,
        })
    }

    /// Like `of`, but first compacts a text that has white space, escapes or faults into `copy`.
    pub fn of_compact(text: &'t str, levels: usize, copy: &'t mut String) -> Option<Outline<'t>> {
        if let Some(outline) = Outline::of(text, levels).filter(|it| it.is_compact) {
            return Some(outline);
        }
        *copy = compact(text.as_bytes());
        Outline::of(copy, levels)
    }

    pub fn root(&self) -> Part<'_, 't> {
        Part {
            outline: self,
            index: 0,
        }
    }
}

impl<'o, 't> Part<'o, 't> {
    /// The member's name without its quotes, still escaped.
    #[inline]
    pub fn name(self) -> &'t str {
        (self.outline.text.get(self.entry().name.clone())).unwrap_or_default()
    }

    #[inline]
    pub fn unescaped_name(self) -> Cow<'t, str> {
        match self.name() {
            raw if self.outline.is_compact || !raw.contains('\\') => Cow::Borrowed(raw),
            raw => Cow::Owned(unescape(raw)),
        }
    }

    #[inline]
    pub fn text(self) -> &'t str {
        (self.outline.text.get(self.entry().value.clone())).unwrap_or_default()
    }

    /// The members or elements of this value. Empty on the deepest level of the outline.
    #[inline]
    pub fn children(self) -> impl Iterator<Item = Part<'o, 't>> + Clone {
        let (outline, end) = (self.outline, self.entry().end);
        let part = move |index| (index < end).then_some(Part { outline, index });
        std::iter::successors(part(self.index + 1), move |it| part(it.entry().end))
    }

    #[inline]
    fn entry(self) -> &'o Entry {
        &self.outline.entries[self.index]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::decode::children;

    fn json() -> impl Strategy<Value = String> {
        let scalars = [
            "1",
            "007",
            "NaN",
            "null",
            r#""a b""#,
            r#""\u0041""#,
            "\"\t\"",
        ];
        let scalars = prop::sample::select(scalars.to_vec()).prop_map(str::to_owned);
        scalars.prop_recursive(3, 16, 4, |inner| {
            let parts = prop::collection::vec(inner, 0..4);
            (parts, any::<bool>(), "(,|,|, )").prop_map(|(parts, is_list, comma)| {
                let members = Vec::from_iter(parts.iter().map(|it| format!("\"k\":{it}")));
                match is_list {
                    true => format!("[{}]", parts.join(&comma)),
                    false => format!("{{{}}}", members.join(&comma)),
                }
            })
        })
    }

    fn listed<'t>(part: Part<'_, 't>) -> Vec<(&'t str, &'t str)> {
        Vec::from_iter(part.children().map(|it| (it.name(), it.text())))
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn an_outline_has_the_children_of_each_level(text in json()) {
            let (outline, mut copy) = (Outline::of(&text, 2).unwrap(), String::new());
            prop_assert_eq!(Some(listed(outline.root())), children(&text));
            for child in outline.root().children() {
                prop_assert_eq!(Some(listed(child)), children(child.text()));
            }
            let is_json = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            prop_assert_eq!(outline.is_valid, is_json);
            let of_compact = Outline::of_compact(&text, 2, &mut copy).unwrap();
            prop_assert_eq!(of_compact.root().text(), compact(text.as_bytes()));
        }
    }
}
