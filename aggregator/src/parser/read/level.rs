//! Notes what brokers below metadata.version 31 cannot read in a declaration.

use sqlparser::tokenizer::Token;

use super::{Kind, Mapping, Node, Reader};
use crate::query::declaration::Text;
use crate::query::declaration::path::tokens;
use crate::query::expression::{SharedRegexBudget, needs_level_31};

/// The functions and aggregates that came with that level.
const FUNCTIONS: [&str; 6] = [
    "cardinality",
    "count_if",
    "if",
    "json_query",
    "json_value",
    "regexp_like",
];
/// The keywords of that level, each of which a text follows.
const BEFORE_TEXTS: [&str; 3] = ["date", "ilike", "timestamp"];
/// The fields whose texts are no expressions, though they may look like one.
const PROSE: [&str; 2] = ["description", "configs"];
const EXPRESSIONS_OF_RULES: [&str; 3] = ["expr", "recover", "anomaly"];

impl Reader<'_> {
    /// Older brokers refuse these fields even if they are null.
    pub(super) fn note_fields_of_level_31(&mut self, mapping: &Mapping<'_>, fields: &[&str]) {
        let mut entries = mapping.entries.iter();
        self.needs_level_31 |= entries.any(|(key, _)| fields.contains(&key.text.as_str()));
    }

    /// True for `word` in any letter case. Older brokers take lower case only.
    pub(super) fn is_word(&mut self, text: &Text, word: &str) -> bool {
        let is_word = text.text.eq_ignore_ascii_case(word);
        self.needs_level_31 |= is_word && text.text != word;
        is_word
    }

    pub(super) fn note_functions_of_level_31(&mut self, declaration: &Mapping<'_>) {
        let _budget = SharedRegexBudget::begin();
        let mut entries = declaration.entries.iter();
        self.needs_level_31 |= entries.any(|(key, node)| match (key.text.as_str(), &node.kind) {
            ("rules", Kind::List(rules)) => rules.iter().any(rule_has_newer_function),
            (field, _) => !PROSE.contains(&field) && has_newer_function(node),
        });
    }
}

fn rule_has_newer_function(rule: &Node) -> bool {
    let Kind::Map(entries) = &rule.kind else {
        return false;
    };
    entries.iter().any(|(key, node)| {
        EXPRESSIONS_OF_RULES.contains(&key.text.as_str())
            && (has_newer_function(node) || needs_level_31(&node.place.text))
    })
}

/// The YAML reader bounds the depth.
fn has_newer_function(node: &Node) -> bool {
    let is = |token: &Token, name: &str| match token {
        Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(name),
        _ => false,
    };
    let is_newer = |pair: &[Token]| match pair {
        [name, Token::LParen] => FUNCTIONS.iter().any(|function| is(name, function)),
        [operator, Token::SingleQuotedString(_)] => {
            BEFORE_TEXTS.iter().any(|word| is(operator, word))
        }
        _ => false,
    };
    match &node.kind {
        Kind::Scalar => tokens(&node.place.text).windows(2).any(is_newer),
        Kind::Null => false,
        Kind::List(items) => items.iter().any(has_newer_function),
        Kind::Map(entries) => entries.iter().any(|(_, node)| has_newer_function(node)),
    }
}
