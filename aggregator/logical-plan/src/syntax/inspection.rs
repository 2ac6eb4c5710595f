//! The statements that inspect topics and queries without running a query.

use sqlparser::tokenizer::Token as TokenKind;

use super::Refusal;
use super::cursor::Cursor;
use super::token::{self, Token, split_at, text_of_topic, tokenize};
use crate::declaration::Text;

/// A statement that a client answers from metadata or a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inspection {
    /// `SHOW TABLES` or `SHOW TOPICS`.
    ShowTables,
    /// `DESCRIBE`, with the topic.
    Describe(String),
    /// `EXPLAIN`, with the script. The keyword is blanked out, to preserve error positions.
    Explain(String),
}

impl Inspection {
    /// Parses an inspection statement. Returns `None` for any other text, valid or not.
    pub fn parse(sql: &str) -> Option<Inspection> {
        let sql = sql.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let sql = sql.replace('\r', "\n");
        let mut text = Text::at_top().with_text(sql.clone());
        text.find_parts(sql.chars());
        let tokens = tokenize(&text).ok()?;
        let mut statements = split_at(&tokens, |token| token.kind == TokenKind::SemiColon);
        statements.retain(|it| !it.is_empty());
        let last = statements.pop()?;
        let mut cursor = Cursor::new(last);
        if cursor.take("EXPLAIN") && !cursor.is_at("ANALYZE") {
            cursor.take("PLAN FOR");
            return Some(Inspection::Explain(blanked(&sql, &last[..cursor.at])));
        }
        match last {
            _ if !statements.is_empty() => None,
            [show, what] if show.is("SHOW") && what.is_any(&["TABLES", "TOPICS"]) => {
                Some(Inspection::ShowTables)
            }
            [describe, name @ ..] if describe.is_any(&["DESCRIBE", "DESC"]) => {
                let after_table = name.split_first().filter(|(first, _)| first.is("TABLE"));
                let topic = topic_of(name).or_else(|| topic_of(after_table?.1));
                topic.map(Inspection::Describe)
            }
            _ => None,
        }
    }
}

/// Rejects a SHOW, DESCRIBE or EXPLAIN statement that is in a job or has an unsupported form.
pub(super) fn refuse(first: &Token) -> Result<(), Refusal> {
    if !first.is_any(&["SHOW", "DESCRIBE", "DESC", "EXPLAIN"]) {
        return Ok(());
    }
    let word = first.text().to_ascii_uppercase();
    Err(first.refuse(format!("{word} is not supported in this form or place")).suggest(
        "an ad hoc query can be SHOW TABLES or DESCRIBE topic alone, or end with EXPLAIN SELECT …",
    ))
}

/// Reads the topic name after DESCRIBE. Hyphens need no quotes, as they cannot be subtractions.
fn topic_of(name: &[Token]) -> Option<String> {
    let written = name.first().map(|_| token::text_of(name).text)?;
    let topic = match name.iter().any(Token::is_quoted) {
        true => text_of_topic(name).text,
        false => written.trim_matches('\'').to_owned(),
    };
    (!written.contains(' ')).then_some(topic)
}

fn blanked(sql: &str, keywords: &[Token]) -> String {
    let is_in_keyword = |line: usize, column: usize| {
        keywords.iter().any(|keyword| {
            let (own_line, first) = keyword.at();
            own_line == line && (first..first + keyword.text().len()).contains(&column)
        })
    };
    let mut text = String::new();
    for (line, letters) in (1..).zip(sql.split_inclusive('\n')) {
        let letters = (1..).zip(letters.chars());
        text.extend(letters.map(|(at, it)| if is_in_keyword(line, at) { ' ' } else { it }));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::Inspection::{self, Describe, Explain, ShowTables};

    #[test]
    fn the_statements_are_recognized_as_people_write_them() {
        let describe = |topic: &str| Some(Describe(topic.to_owned()));
        let explain = |sql: &str| Some(Explain(sql.to_owned()));
        for (sql, expected) in [
            ("\u{feff}// all\r\nshow tables;\r\n", Some(ShowTables)),
            ("SHOW TOPICS", Some(ShowTables)),
            ("DESCRIBE orders-per-5m.v2;", describe("orders-per-5m.v2")),
            ("desc table `a-b`", describe("a-b")),
            ("DESCRIBE table-1", describe("table-1")),
            ("EXPLAIN SELECT 1", explain("        SELECT 1")),
            (
                "USE é;\n explain plan\nfor VALUES 1",
                explain("USE é;\n             \n    VALUES 1"),
            ),
            ("SELECT explain FROM describe", None),
            ("DESCRIBE", None),
            ("DESCRIBE SELECT 1", None),
            ("SHOW TABLES LIKE 'a%'", None),
            ("CREATE TABLE a (x INT); DESCRIBE a", None),
        ] {
            assert_eq!(Inspection::parse(sql), expected, "{sql}");
        }
    }
}
