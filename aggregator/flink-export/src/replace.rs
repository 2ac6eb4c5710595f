//! Translates `regexp_replace` with flags or groups, and `regexp_split_to_array`. Flink's
//! REGEXP_REPLACE replaces all matches, and expands no groups.

use regex::Regex;
use streamgauge_common::expr::Expr;

use crate::expression::{Translator, Type, text_of};
use crate::literal;
use crate::regex::{for_java, is_anchored};

/// A part of a replacement.
enum Piece {
    Text(String),
    Group(u32),
}

impl Translator<'_> {
    /// Translates `regexp_replace`. A single match is replaced by concatenating extracted parts.
    pub fn replace_with_groups(
        &mut self,
        text: &Expr,
        pattern: &str,
        new: &Expr,
        flags: &str,
    ) -> Result<String, String> {
        let (text, java) = (self.sql(text, Type::Text)?, for_java(pattern)?);
        let (whole, pieces) = (literal(&java), pieces_of(text_of(new)?));
        if flags.eq_ignore_ascii_case("g") && !is_anchored(pattern) {
            let [Piece::Text(new)] = &pieces[..] else {
                return Err(
                    "Flink SQL cannot expand the groups of several matches; leave out \
                            the flag g, or begin the pattern with ^"
                        .to_owned(),
                );
            };
            return Ok(format!("REGEXP_REPLACE({text}, {whole}, {})", literal(new)));
        }
        let up_to_end = literal(&format!(r"\A([\s\S]*?)(?:{java})"));
        let pieces = String::from_iter(pieces.iter().map(|piece| match piece {
            Piece::Text(text) => format!("{}, ", literal(text)),
            Piece::Group(at) => format!("COALESCE(REGEXP_EXTRACT({text}, {whole}, {at}), ''), "),
        }));
        Ok(format!(
            "COALESCE(CONCAT(REGEXP_EXTRACT({text}, {up_to_end}, 1), {pieces}\
             REGEXP_REPLACE({text}, {up_to_end}, '')), {text})"
        ))
    }

    /// Translates `regexp_split_to_array`: replaces each match with U+0001, and splits there.
    pub fn split_at_matches(&mut self, text: &Expr, pattern: &str) -> Result<String, String> {
        let matches_nothing = Regex::new(pattern).map_or(true, |it| it.is_match(""));
        if matches_nothing || pattern.contains(r"\b") {
            return Err(
                "regexp_split_to_array is not exported with a pattern that can match an empty text"
                    .to_owned(),
            );
        }
        let (text, pattern) = (self.sql(text, Type::Text)?, literal(&for_java(pattern)?));
        Ok(format!(
            "CASE WHEN {text} = '' THEN ARRAY[CAST('' AS STRING)] \
             ELSE SPLIT(REGEXP_REPLACE({text}, {pattern}, CHR(1)), CHR(1)) END"
        ))
    }
}

/// Splits a replacement into alternating literal text and group references, with text at both ends.
fn pieces_of(replacement: &str) -> Vec<Piece> {
    let (mut pieces, mut text) = (Vec::new(), String::new());
    let mut letters = replacement.chars().peekable();
    while let Some(letter) = letters.next() {
        let escaped = letters.next_if(|it| letter == '\\' && (it.is_ascii_digit() || *it == '\\'));
        match escaped.and_then(|it| it.to_digit(10)) {
            Some(at) => pieces.extend([Piece::Text(std::mem::take(&mut text)), Piece::Group(at)]),
            None => text.push(letter),
        }
    }
    pieces.push(Piece::Text(text));
    pieces
}
