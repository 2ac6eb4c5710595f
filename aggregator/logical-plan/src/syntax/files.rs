//! Finds the files that an ad hoc statement reads, as in `FROM 'orders.csv'`.

use std::collections::BTreeSet;

use super::cursor::CLAUSES;
use super::token::{Token, tokenize};
use crate::declaration::Text;

const TABLE_NAME_CHARS_MAX: usize = 200;

/// The files of a statement. A caller that may read them supplies each as a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileTables {
    /// The statement with each path replaced by a table name, padded to preserve error positions.
    pub sql: String,
    /// The table name and the path of each file. `data/orders.csv` is the table `orders`.
    pub files: Vec<(String, String)>,
}

impl FileTables {
    /// Finds the file paths in `sql`. Returns `None` if no string literal is used as a table.
    pub fn find(sql: &str) -> Option<FileTables> {
        let sql = sql.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let sql = sql.replace('\r', "\n");
        let mut text = Text::at_top().with_text(sql.clone());
        text.find_parts(sql.chars());
        let tokens = tokenize(&text).ok()?;
        let tables = tables(&tokens);
        let names = tables.iter().filter_map(|it| it.name());
        let mut taken = BTreeSet::from_iter(names.map(str::to_lowercase));
        let (mut found, mut copied) = (FileTables::default(), 0);
        for token in tables {
            let Some(path) = token.string() else {
                continue;
            };
            if found.files.iter().all(|(_, known)| known != path) {
                found.files.push((name_for(path, &mut taken), path.into()));
            }
            let (table, _) = found.files.iter().find(|(_, known)| known == path)?;
            let (start, width) = (byte_at(&sql, token.at())?, token.text().chars().count());
            found.sql += sql.get(copied..start)?;
            found.sql += &format!("{:width$}", format!("`{table}`"));
            copied = start + token.text().len();
        }
        found.sql += sql.get(copied..)?;
        (copied > 0).then_some(found)
    }
}

/// The current clause at one level of parentheses.
#[derive(Clone, Copy, PartialEq)]
enum Clause {
    Select,
    From,
    Other,
}

/// Finds the first token of each table reference in a statement.
fn tables(tokens: &[Token]) -> Vec<&Token> {
    let (mut clause, mut outer, mut tables) = (Clause::Other, Vec::new(), Vec::new());
    let (mut is_table, mut before) = (false, None::<&Token>);
    for token in tokens {
        tables.extend(is_table.then_some(token));
        let is_keyword = !before.is_some_and(|it| it.spells(".") || it.is("DISTINCT"));
        if token.opens() {
            outer.push(clause);
            clause = if is_table { clause } else { Clause::Other };
        } else if token.closes() {
            clause = outer.pop().unwrap_or(Clause::Other);
        } else if is_keyword && token.is("SELECT") {
            clause = Clause::Select;
        } else if is_keyword && clause == Clause::Select && token.is("FROM") {
            clause = Clause::From;
        } else if is_keyword
            && clause == Clause::From
            && (token.is_any(&CLAUSES) || token.is("VALUES") || token.spells(";"))
        {
            clause = Clause::Other;
        }
        let precedes_table = ["FROM", "JOIN", ",", "("].iter().any(|it| token.spells(it));
        is_table = is_keyword && (clause == Clause::From && precedes_table || token.is("TABLE"))
            || before.is_none() && token.is_any(&["DESCRIBE", "DESC"]);
        before = Some(token);
    }
    tables
}

/// The file's stem as a topic name, with a number if another table has that name.
fn name_for(path: &str, taken: &mut BTreeSet<String>) -> String {
    let file = path.rsplit('/').next().unwrap_or(path);
    let stem = file.split('.').find(|it| !it.is_empty()).unwrap_or("file");
    let legal = |letter: char| match letter.is_ascii_alphanumeric() || letter == '-' {
        true => letter,
        false => '_',
    };
    let stem = String::from_iter(stem.chars().take(TABLE_NAME_CHARS_MAX).map(legal));
    let numbered = (2..).map(|number| format!("{stem}_{number}"));
    let mut names = [stem.clone()].into_iter().chain(numbered);
    names
        .find(|it| taken.insert(it.to_lowercase()))
        .unwrap_or_default()
}

fn byte_at(sql: &str, (line, column): (usize, usize)) -> Option<usize> {
    let lines_before = sql.split_inclusive('\n').take(line.checked_sub(1)?);
    let start: usize = lines_before.map(str::len).sum();
    let (within, _) = sql
        .get(start..)?
        .char_indices()
        .nth(column.checked_sub(1)?)?;
    Some(start + within)
}

#[cfg(test)]
mod tests {
    use super::FileTables;

    #[test]
    fn a_string_is_a_file_only_in_the_place_of_a_table() {
        for (sql, expected) in [
            (
                "SELECT 'é', 'b'\nFROM 'd/o.csv' x, 'c''s.csv' WHERE a IN ('a', 'b')",
                "SELECT 'é', 'b'\nFROM `o`       x, `c_s`      WHERE a IN ('a', 'b')",
            ),
            (
                "SELECT * FROM (o JOIN 'o.csv' a ON f(x, 'y')) JOIN 'o.csv' b USING (x)",
                "SELECT * FROM (o JOIN `o_2`   a ON f(x, 'y')) JOIN `o_2`   b USING (x)",
            ),
            (
                "SELECT * FROM TUMBLE(TABLE 'o.csv', DESCRIPTOR(t), INTERVAL '1' DAY)",
                "SELECT * FROM TUMBLE(TABLE `o`    , DESCRIPTOR(t), INTERVAL '1' DAY)",
            ),
            ("DESCRIBE 'o.csv'", "DESCRIBE `o`    "),
            (
                "SELECT trim('a' FROM 'b'), a IS DISTINCT FROM 'c' FROM t",
                "",
            ),
            ("SELECT * FROM a JOIN b ON x IS DISTINCT FROM 'c'", ""),
            ("SELECT * FROM (VALUES ('a'), ('b')) ORDER BY 1, 'c'", ""),
            (
                "SELECT * FROM (SELECT 'a', 'b'), UNNEST(ARRAY['a', 'b'])",
                "",
            ),
        ] {
            assert_eq!(FileTables::find(sql).unwrap_or_default().sql, expected);
        }
    }
}
