//! The public items that the workspace's macros define. A parser cannot expand macros.

use syn::Item;

/// The macros with `pub` in their body. `programs/types.rs` calls the methods from `extreme`.
const KNOWN: [&str; 4] = ["coded", "extreme", "families", "faults"];

/// Replaces the call of a known macro with its items, and returns any other item as it is.
pub fn expand(item: Item) -> Vec<Item> {
    let Item::Macro(call) = &item else {
        return vec![item];
    };
    let text = call.mac.tokens.to_string();
    let mut words = text.split_whitespace();
    if let Some(name) = &call.ident {
        assert!(
            !words.any(|word| word == "pub") || KNOWN.iter().any(|known| name == known),
            "the macro `{name}` may define public items: add it to {}",
            file!()
        );
        return vec![item];
    }
    let source = if call.mac.path.is_ident("coded") {
        let name = words.next().unwrap();
        format!(
            "pub enum {text} impl {name} {{
                pub const EACH: &[Self] = &[];
                pub fn from_code(code: i8) -> Option<Self> {{}}
            }}"
        )
    } else if call.mac.path.is_ident("families") {
        let entries = text.split(" : ").map(|it| it.rsplit([' ', '{']).next());
        let is_constant = |it: &&str| it.starts_with(char::is_uppercase);
        let names = entries.flatten().filter(is_constant);
        String::from_iter(names.map(|name| format!("pub static {name}: Family = _;")))
            + "pub static GROUPS: &[(&str, &[&Family])] = _;"
    } else {
        String::new()
    };
    syn::parse_file(&source).unwrap().items
}
