//! The shape of an item, as lines of text. A compatible change only adds lines.
//!
//! So the first line of a type names all its variants or fields if a program can match or build it
//! exhaustively, and that of a trait names what an implementation must define.

use quote::{ToTokens, quote};
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Fields, FnArg, Generics, ImplItem, Item, ItemImpl, TraitItem, Type};

use super::modules::{Modules, Target, definition, has, is_for_tests, is_public};

/// Prints the items of one module, with types spelled the same way however they are imported.
pub struct Printer<'a> {
    pub modules: &'a Modules,
    pub module: usize,
    /// The type that is printed as `Self`.
    pub own_type: Option<&'a Type>,
    /// The workspace's types and traits that the printed lines mention.
    pub mentioned: Vec<usize>,
}

impl Printer<'_> {
    pub fn item(&mut self, item: &Item) -> Vec<String> {
        match item {
            Item::Const(it) => vec![format!("const: {}", self.of_type(&it.ty))],
            Item::Static(it) => vec![format!("static: {}", self.of_type(&it.ty))],
            Item::Fn(it) => vec![self.signature(&it.sig, false)],
            Item::Type(it) => {
                let generics = self.generics(&it.generics);
                vec![format!("type{generics} = {}", self.of_type(&it.ty))]
            }
            Item::Struct(it) => {
                let head = format!("struct{}", self.generics(&it.generics));
                let mut lines = self.fields(&head, "", &it.fields, &it.attrs);
                lines.extend(derived(&it.attrs));
                lines
            }
            Item::Enum(it) => {
                let variants = || it.variants.iter().filter(|it| !is_for_tests(&it.attrs));
                let names = variants().map(|variant| variant.ident.to_string());
                let names = all_of(names, has(&it.attrs, "non_exhaustive"));
                let mut lines = vec![format!("enum{} {names}", self.generics(&it.generics))];
                for variant in variants() {
                    let (name, value) = (&variant.ident, variant.discriminant.iter());
                    let value = value.map(|(_, value)| value);
                    let head = text(quote!(variant #name #(= #value)*));
                    let owner = format!("{name}.");
                    lines.extend(self.fields(&head, &owner, &variant.fields, &variant.attrs));
                }
                lines.extend(derived(&it.attrs));
                lines
            }
            Item::Trait(it) => self.of_trait(it),
            Item::Macro(_) => vec!["macro".to_owned()],
            _ => vec!["union".to_owned()],
        }
    }

    /// The fields of a struct, or those of the variant `owner`, which are all public.
    fn fields(&mut self, head: &str, owner: &str, all: &Fields, tags: &[Attribute]) -> Vec<String> {
        let (mut names, mut lines) = (Vec::new(), Vec::new());
        let mut is_open = has(tags, "non_exhaustive");
        for (name, field) in all.members().zip(all) {
            if is_for_tests(&field.attrs) {
                continue;
            } else if is_public(&field.vis) || !owner.is_empty() {
                let name = text(name);
                lines.push(format!("field {owner}{name}: {}", self.of_type(&field.ty)));
                names.push(name);
            } else {
                is_open = true;
            }
        }
        let head = match all {
            Fields::Unit if !is_open => head.to_owned(),
            _ => format!("{head} {}", all_of(names, is_open)),
        };
        [vec![head], lines].concat()
    }

    fn of_trait(&mut self, item: &syn::ItemTrait) -> Vec<String> {
        let (mut required, mut lines) = (Vec::new(), Vec::new());
        for mut member in item.items.iter().cloned() {
            self.visit_trait_item_mut(&mut member);
            let (name, has_default, line) = match &member {
                TraitItem::Fn(it) => (&it.sig.ident, it.default.is_some(), function(&it.sig, true)),
                TraitItem::Const(syn::TraitItemConst {
                    ident, ty, default, ..
                }) => (ident, default.is_some(), text(quote!(const #ident: #ty))),
                TraitItem::Type(it) => {
                    let (name, generics, bounds) = (&it.ident, &it.generics, &it.bounds);
                    (name, false, text(quote!(type #name #generics: #bounds)))
                }
                _ => continue,
            };
            required.extend((!has_default).then(|| name.to_string()));
            lines.push(line);
        }
        let (mut bounds, colon) = (item.supertraits.clone(), item.colon_token);
        (bounds.iter_mut()).for_each(|bound| self.visit_type_param_bound_mut(bound));
        let head = self.generics(&item.generics) + &text(quote!(#colon #bounds));
        lines.insert(0, format!("trait{head} {}", all_of(required, false)));
        lines
    }

    /// The public members of an inherent `impl`, or the trait and its associated types.
    pub fn members(&mut self, block: &ItemImpl) -> Vec<String> {
        let mut head = self.trait_of(block).unwrap_or_default();
        // Members may exist only for some arguments of a type, or under bounds.
        let own_type = self.own_type.take();
        let subject = self.of_type(&block.self_ty);
        let is_plain = block.generics.type_params().next().is_none()
            && (subject.split(['<', ',']).skip(1)).all(|it| it.trim().starts_with('\''))
            && own_type.is_some();
        if !is_plain {
            let generics = self.generics(&block.generics);
            head = format!("{head} for{generics} {subject}");
        }
        self.own_type = own_type;
        let is_trait = block.trait_.is_some();
        let mut lines = Vec::from_iter(is_trait.then(|| format!("impl {head}")));
        for member in &block.items {
            let line = match member {
                ImplItem::Fn(it) if is_public(&it.vis) && !is_for_tests(&it.attrs) => {
                    self.signature(&it.sig, true)
                }
                ImplItem::Const(it) if is_public(&it.vis) && !is_for_tests(&it.attrs) => {
                    format!("const {}: {}", it.ident, self.of_type(&it.ty))
                }
                ImplItem::Type(it) => format!("type {} = {}", it.ident, self.of_type(&it.ty)),
                _ => continue,
            };
            lines.push(format!(
                "{line}{}{head}",
                if is_trait { " in " } else { "" }
            ));
        }
        lines
    }

    /// The trait of an `impl`, without its module, as a `derive` names it.
    pub fn trait_of(&mut self, block: &ItemImpl) -> Option<String> {
        let mut path = block.trait_.as_ref()?.1.clone();
        self.respell(&mut path);
        self.visit_path_mut(&mut path);
        path.segments.last().map(text)
    }

    fn signature(&mut self, signature: &syn::Signature, is_named: bool) -> String {
        let mut signature = signature.clone();
        self.visit_signature_mut(&mut signature);
        function(&signature, is_named)
    }

    fn generics(&mut self, generics: &Generics) -> String {
        let mut generics = generics.clone();
        self.visit_generics_mut(&mut generics);
        let bounds = &generics.where_clause;
        text(quote!(#generics #bounds))
    }

    pub fn of_type(&mut self, written: &Type) -> String {
        let mut spelled = written.clone();
        self.visit_type_mut(&mut spelled);
        text(spelled)
    }

    /// Spells a type of the workspace by its name alone, and any other by its full path.
    fn respell(&mut self, path: &mut syn::Path) {
        let names = Vec::from_iter(path.segments.iter().map(|it| it.ident.to_string()));
        let targets = self.modules.resolve(self.module, &names, false);
        let spelling = targets.into_iter().find_map(|target| match target {
            Target::Item(item) => {
                self.mentioned.push(item);
                definition(&self.modules.items[item].1).map(|(name, _)| name)
            }
            Target::Foreign(path) => Some(path),
            Target::Module(_) => None,
        });
        if let Some(spelling) = spelling {
            let arguments = path.segments.pop().unwrap().into_value().arguments;
            *path = syn::parse_str(&spelling).unwrap();
            path.segments.last_mut().unwrap().arguments = arguments;
        }
    }
}

impl VisitMut for Printer<'_> {
    fn visit_type_mut(&mut self, written: &mut Type) {
        match written {
            _ if self.own_type == Some(written) => *written = syn::parse_quote!(Self),
            Type::Path(it) if it.qself.is_none() => self.respell(&mut it.path),
            _ => {}
        }
        visit_mut::visit_type_mut(self, written);
    }

    fn visit_trait_bound_mut(&mut self, bound: &mut syn::TraitBound) {
        self.respell(&mut bound.path);
        visit_mut::visit_trait_bound_mut(self, bound);
    }

    /// The body of a provided method is no part of its shape.
    fn visit_block_mut(&mut self, _: &mut syn::Block) {}
}

/// A signature without the names of its parameters.
fn function(signature: &syn::Signature, is_named: bool) -> String {
    let inputs = signature.inputs.iter().map(|input| match input {
        FnArg::Typed(it) => it.ty.to_token_stream(),
        FnArg::Receiver(it) if it.reference.is_some() || it.colon_token.is_some() => quote!(#it),
        FnArg::Receiver(_) => quote!(self),
    });
    let (it, name) = (signature, is_named.then_some(&signature.ident));
    let (is_const, is_async, is_unsafe) = (it.constness, it.asyncness, it.unsafety);
    let (generics, output, bounds) = (&it.generics, &it.output, &it.generics.where_clause);
    text(quote!(#is_const #is_async #is_unsafe fn #name #generics (#(#inputs),*) #output #bounds))
}

fn derived(attributes: &[Attribute]) -> Vec<String> {
    let lists = attributes.iter().filter(|it| it.path().is_ident("derive"));
    let parser = Punctuated::<syn::Path, syn::Token![,]>::parse_terminated;
    let paths = lists.flat_map(|list| list.parse_args_with(parser).unwrap());
    Vec::from_iter(paths.map(|path| format!("impl {}", text(path.segments.last()))))
}

/// A complete list of names, or `{ .. }` if names may be added.
fn all_of(names: impl IntoIterator<Item = String>, is_open: bool) -> String {
    let mut names = Vec::from_iter(names);
    names.sort();
    let names = if is_open { ".." } else { &names.join(", ") };
    format!("{{ {names} }}")
}

/// Tokens with the spacing of Rust code, and without the trailing commas of wrapped lines.
fn text(tokens: impl ToTokens) -> String {
    let spaced = tokens.to_token_stream().to_string();
    let is_word = |c: char| c.is_alphanumeric() || "_'".contains(c);
    let mut text = String::new();
    for token in spaced.split_whitespace() {
        let follows_word = text.ends_with(is_word) && token.starts_with(|c| is_word(c) || c == '[');
        let follows_sign = text.ends_with([',', ';', ':', '=', '+']) && !text.ends_with("::");
        let is_operator = ["->", "=", "+", "where"].contains(&token);
        let follows_keyword = text.ends_with("->") || text.ends_with("&mut");
        if follows_word || follows_sign || follows_keyword || is_operator {
            text.push(' ');
        }
        text.push_str(token);
    }
    let text = text.replace(",)", ")").replace(", >", ">");
    text.trim_end_matches([',', ':']).to_owned()
}
