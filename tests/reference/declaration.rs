//! The tables of `declaration.md`, from the JSON Schemas that `streamgauge schema` prints.

use serde_json::Value;
use streamgauge_logical_plan::declaration::{dashboard_json_schema, json_schema};

use crate::markdown::{code, table, text};
use crate::page;

#[test]
fn the_page_matches_the_schemas() {
    let sections = [
        ("declaration", Document(json_schema()).tables()),
        ("dashboard", Document(dashboard_json_schema()).tables()),
    ];
    page::check("declaration.md", &sections);
}

/// A root schema, against which references are resolved.
struct Document(Value);

struct Field<'a> {
    /// Such as `rules[].anomaly.of`.
    path: String,
    schema: &'a Value,
    is_required: bool,
    description: String,
}

impl Document {
    /// A table of the top-level fields, and one for each of them that has nested fields.
    fn tables(&self) -> String {
        let fields = self.fields("", &self.0);
        let mut markdown = self.table(&fields);
        for field in &fields {
            let nested = self.descendants(field);
            if !nested.is_empty() {
                markdown += &format!("\n### {}\n\n{}", code(&field.path), self.table(&nested));
            }
        }
        markdown
    }

    fn table(&self, fields: &[Field<'_>]) -> String {
        let rows = fields.iter().map(|field| {
            let required = if field.is_required { "Required. " } else { "" };
            [
                code(&field.path),
                self.types(field.schema).join(", "),
                format!("{required}{}", field.description),
            ]
        });
        table(["Field", "Type", "Description"], rows)
    }

    /// The fields nested in `parent` at any depth, each before its own.
    fn descendants<'a>(&'a self, parent: &Field<'a>) -> Vec<Field<'a>> {
        let mut children = self.fields(&format!("{}.", parent.path), parent.schema);
        for form in self.forms(parent.schema) {
            if let Some(items) = form.get("items") {
                children.extend(self.fields(&format!("{}[].", parent.path), items));
            }
        }
        let mut descendants = Vec::new();
        for child in children {
            let nested = self.descendants(&child);
            descendants.push(child);
            descendants.extend(nested);
        }
        descendants
    }

    /// The properties of all forms of `schema`. A field that several forms have is listed once.
    fn fields<'a>(&'a self, prefix: &str, schema: &'a Value) -> Vec<Field<'a>> {
        let forms = self.forms(schema);
        let mut fields: Vec<Field<'a>> = Vec::new();
        for form in &forms {
            for (name, schema) in form["properties"].as_object().into_iter().flatten() {
                let path = format!("{prefix}{name}");
                let description = schema["description"].as_str().map(text);
                let description =
                    description.unwrap_or_else(|| panic!("{path} has no description"));
                match fields.iter_mut().find(|field| field.path == path) {
                    Some(field) if field.description.contains(&description) => {}
                    Some(field) => field.description += &format!(" {description}"),
                    None => fields.push(Field {
                        path,
                        schema,
                        is_required: forms.iter().all(|form| requires(form, name)),
                        description,
                    }),
                }
            }
        }
        fields
    }

    /// The alternatives that `schema` allows, except null, with references resolved.
    fn forms<'a>(&'a self, schema: &'a Value) -> Vec<&'a Value> {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.forms(self.0.pointer(reference.trim_start_matches('#')).unwrap());
        }
        // Beside a type, `anyOf` and `oneOf` only constrain which fields occur together.
        match (
            schema.get("type"),
            schema.get("anyOf").or(schema.get("oneOf")),
        ) {
            (None, Some(forms)) => each(forms).flat_map(|form| self.forms(form)).collect(),
            (Some(name), _) if name == "null" => Vec::new(),
            _ => vec![schema],
        }
    }

    /// The literals and types that `schema` allows, as Markdown.
    fn types(&self, schema: &Value) -> Vec<String> {
        let mut types = Vec::new();
        for form in self.forms(schema) {
            let literals = form.get("enum").or(form.get("const"));
            let names = each(literals.unwrap_or(&form["type"])).filter_map(Value::as_str);
            for name in names {
                let name = match (literals, name) {
                    (Some(_), literal) => code(literal),
                    (None, "null") => continue,
                    (None, name) => self.type_name(name, form),
                };
                if !types.contains(&name) {
                    types.push(name);
                }
            }
        }
        assert!(!types.is_empty(), "no type in {schema}");
        types
    }

    fn type_name(&self, name: &str, form: &Value) -> String {
        let elements = |schema| match self.types(schema).as_slice() {
            [only] => only.clone(),
            several => format!("({})", several.join(", ")),
        };
        match (name, form.get("minimum"), form.get("maximum")) {
            ("array", ..) => format!("list of {}", elements(&form["items"])),
            ("object", ..) if form.get("properties").is_some() => "mapping".to_owned(),
            ("object", ..) => format!("map of {}", elements(&form["additionalProperties"])),
            (_, Some(min), Some(max)) => format!("{name} ({min} to {max})"),
            (_, Some(min), None) => format!("{name} (at least {min})"),
            _ => name.to_owned(),
        }
    }
}

fn requires(form: &Value, field: &str) -> bool {
    each(&form["required"]).any(|required| required == field)
}

/// The elements of an array, or else the value itself.
fn each(value: &Value) -> impl Iterator<Item = &Value> {
    match value {
        Value::Array(elements) => elements.iter(),
        single => std::slice::from_ref(single).iter(),
    }
}
