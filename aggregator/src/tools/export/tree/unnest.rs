//! UNNEST. Flink reads each element of a JSON array as a text, which is JSON if it is an object.

use crate::formats::decode::naming::Origin;
use crate::formats::decode::{PathStep, path_text};
use crate::query::logical::Unnest;
use crate::tools::export::expression::{Translator, Type, Typed};
use crate::tools::export::literal;

const ELEMENT: &str = "`$element`";
const ORDINAL: &str = "`$ordinal`";
const ENTRY: [&str; 2] = ["`$entry`", ELEMENT];

impl Translator<'_> {
    /// The join that follows the input's view.
    pub(super) fn unnest_join(&mut self, at: usize, unnest: &Unnest) -> Result<String, String> {
        let (list, is_map) = self.collection(at, unnest)?;
        let mut columns = if is_map {
            ENTRY.to_vec()
        } else {
            vec![ELEMENT]
        };
        let mut call = format!("UNNEST({list})");
        if unnest.ordinality.is_some() {
            call += " WITH ORDINALITY";
            columns.push(ORDINAL);
        }
        let table = format!("{call} AS `$unnest` ({})", columns.join(", "));
        Ok(match unnest.is_outer {
            true => format!("LEFT JOIN {table} ON TRUE"),
            false => format!("CROSS JOIN {table}"),
        })
    }

    /// Also returns whether it is a map.
    fn collection(&mut self, at: usize, unnest: &Unnest) -> Result<(String, bool), String> {
        Ok(match self.over_input(at, &unnest.list, Type::List)? {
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
        if unnest.ordinality.as_ref().is_some_and(is) {
            return Ok((ORDINAL.to_owned(), Type::Whole));
        }
        let name = [self.nodes[at].relation.name.clone(), path_text(path)];
        let name = Vec::from_iter(name.into_iter().filter(|part| !part.is_empty()));
        let given = self.options.types.get(&name.join(".")).map(String::as_str);
        // No input has such a number.
        let found = self.learn((usize::MAX - at, name), given, wanted);
        let inner = path.get(1..).unwrap_or_default();
        let text = match (
            unnest.columns.iter().position(is),
            self.collection(at, unnest)?.1,
        ) {
            (Some(column), true) => member(ENTRY[column], inner, found),
            // A single name stands for the element itself, unless that has such a member.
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
