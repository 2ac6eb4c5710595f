//! Translates UNNEST. Flink reads each element of a JSON array as a string, and an object as JSON.

use streamgauge_formats::decode::naming::Origin;
use streamgauge_formats::decode::{PathStep, path_text};
use streamgauge_logical_plan::logical::{Elements, ListedRow, Scalar, Unnest};

use super::Want;
use super::columns::no_members;
use crate::expression::{Scope, Translator, Type, Typed};
use crate::literal;

const ELEMENT: &str = "`$element`";
const ORDINAL: &str = "`$ordinal`";
const NUMBERS: &str = "`$rows`";
const ENTRY: [&str; 2] = ["`$entry`", ELEMENT];

impl Translator<'_> {
    /// The FROM clause. `input` is the view of the input.
    pub(super) fn unnest_join(
        &mut self,
        at: usize,
        unnest: &Unnest,
        mut input: String,
    ) -> Result<String, String> {
        let (list, is_map) = match &unnest.elements {
            Elements::List(list) => self.collection(at, unnest, list)?,
            Elements::Watermark => return Ok(input),
            Elements::Rows(rows) => {
                // Make the array a column. Otherwise Flink plans a regular join, which has no event
                // time.
                let numbers = self.row_numbers(at, rows)?;
                input = format!("(SELECT *, {numbers} AS {NUMBERS} FROM {input})");
                (NUMBERS.to_owned(), false)
            }
        };
        let mut columns = if is_map {
            ENTRY.to_vec()
        } else {
            vec![ELEMENT]
        };
        let mut call = format!("UNNEST({list})");
        if unnest.ordinality.is_some() && matches!(unnest.elements, Elements::List(_)) {
            call += " WITH ORDINALITY";
            columns.push(ORDINAL);
        }
        let table = format!("{call} AS `$unnest` ({})", columns.join(", "));
        Ok(match unnest.is_outer {
            true => format!("{input}\nLEFT JOIN {table} ON TRUE"),
            false => format!("{input}\nCROSS JOIN {table}"),
        })
    }

    /// An array with the numbers of the rows whose conditions hold.
    fn row_numbers(&mut self, at: usize, rows: &[ListedRow]) -> Result<String, String> {
        let mut numbers = Vec::new();
        for (number, row) in (1_usize..).zip(rows) {
            let all = row.conditions.iter();
            let all = all.map(|it| Ok(self.over_input(at, it, Type::Boolean)?.0));
            let all = all.collect::<Result<Vec<_>, String>>()?;
            numbers.push(match all.is_empty() {
                true => number.to_string(),
                false => format!("CASE WHEN {} THEN {number} ELSE 0 END", all.join(" AND ")),
            });
        }
        let array = format!("ARRAY[{}]", numbers.join(", "));
        Ok(match rows.iter().all(|row| row.conditions.is_empty()) {
            true => array,
            false => format!("ARRAY_REMOVE({array}, 0)"),
        })
    }

    /// A CASE that yields the value at `column` of the listed row whose number is in `$element`.
    fn of_rows(
        &mut self,
        at: usize,
        rows: &[ListedRow],
        column: usize,
        wanted: Type,
    ) -> Result<Typed, String> {
        let values = rows.iter().filter_map(|row| row.values.get(column));
        let values = values.map(|value| value.tree().map_err(|error| error.reason));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let (values, found) = self.within(at, |this| {
            let outer = std::mem::replace(&mut this.scope, Scope::Record);
            let translated = this.alike(&values, wanted);
            this.scope = outer;
            translated
        })?;
        let branches = (1_usize..).zip(values).filter(|(_, sql)| sql != "NULL");
        let branches = branches.map(|(number, sql)| format!(" WHEN {number} THEN {sql}"));
        Ok(match String::from_iter(branches) {
            none if none.is_empty() => ("NULL".to_owned(), Type::Unknown),
            branches => (format!("CASE {ELEMENT}{branches} END"), found),
        })
    }

    /// Translates the collection to unnest, and returns whether it is a map.
    fn collection(
        &mut self,
        at: usize,
        unnest: &Unnest,
        list: &Scalar,
    ) -> Result<(String, bool), String> {
        Ok(match self.over_input(at, list, Type::List)? {
            (_, Type::Map) if unnest.columns.len() != 2 => {
                return Err("UNNEST of a map needs names for the key and the value".to_owned());
            }
            (sql, found @ (Type::List | Type::Map)) => (sql, found == Type::Map),
            (text, _) => (
                format!("JSON_QUERY({text}, '$' RETURNING ARRAY<STRING>)"),
                false,
            ),
        })
    }

    pub(super) fn of_element(
        &mut self,
        at: usize,
        unnest: &Unnest,
        origin: &Origin,
        wanted: Type,
    ) -> Result<Typed, String> {
        let Origin::Path(path) = origin else {
            return Err("the metadata of an element is not exported".to_owned());
        };
        let is = |name: &String| path.first() == Some(&PathStep::Field(name.clone()));
        let list = match (&unnest.elements, unnest.columns.iter().position(is)) {
            (Elements::Watermark, _) => {
                let time = self.of_input(at, 0, &Want::Time)?;
                return Ok(self.time_text(&format!("CURRENT_WATERMARK({time})")));
            }
            (Elements::Rows(_), _) if path.len() > 1 => return Err(no_members(path)),
            (Elements::Rows(rows), Some(column)) => return self.of_rows(at, rows, column, wanted),
            (Elements::Rows(_), None) => return Ok((ELEMENT.to_owned(), Type::Whole)),
            (Elements::List(list), _) => list,
        };
        if unnest.ordinality.as_ref().is_some_and(is) {
            return Ok((ORDINAL.to_owned(), Type::Whole));
        }
        let name = [self.nodes[at].relation.name.clone(), path_text(path)];
        let name = Vec::from_iter(name.into_iter().filter(|part| !part.is_empty()));
        let given = self.options.types.get(&name.join(".")).map(String::as_str);
        // Key the element's type by an index that no real input has.
        let found = self.learn((usize::MAX - at, name), given, wanted);
        let inner = path.get(1..).unwrap_or_default();
        let text = match (
            unnest.columns.iter().position(is),
            self.collection(at, unnest, list)?.1,
        ) {
            (Some(column), true) => member(ENTRY[column], inner, found),
            // A single column name means the element itself, unless it has a member of that name.
            (Some(_), false) if unnest.columns.len() == 1 => format!(
                "CASE WHEN JSON_EXISTS({ELEMENT}, {}) THEN {} ELSE {} END",
                json_path(&path[..1]),
                member(ELEMENT, path, found),
                member(ELEMENT, inner, found)
            ),
            _ => member(ELEMENT, path, found),
        };
        Ok(match found {
            Type::Map | Type::Bytes => {
                return Err("maps and bytes in the elements of UNNEST are not exported".to_owned());
            }
            Type::Unknown | Type::Ordered | Type::Text | Type::List => (text, found),
            _ => {
                let target = given.unwrap_or(found.of_fields());
                (format!("TRY_CAST({text} AS {target})"), found)
            }
        })
    }
}

fn member(json: &str, path: &[PathStep], found: Type) -> String {
    match (found, path) {
        (Type::List, _) => format!(
            "JSON_QUERY({json}, {} RETURNING ARRAY<STRING>)",
            json_path(path)
        ),
        (_, []) => json.to_owned(),
        _ => format!("JSON_VALUE({json}, {})", json_path(path)),
    }
}

fn json_path(path: &[PathStep]) -> String {
    let steps = path.iter().map(|step| match step {
        PathStep::Field(name) => format!("['{}']", name.replace('\\', "\\\\").replace('\'', "\\'")),
        PathStep::Element(index) => format!("[{}]", index.saturating_sub(1)),
    });
    literal(&format!("${}", String::from_iter(steps)))
}
