//! The lister and its rule, on small sources.

use std::path::Path;

use super::modules::Modules;
use super::{ON_ADDED, ON_BROKEN, check, list};

/// The list of a released crate `a`, which may re-export from the unreleased crate `inner`.
fn listed(source: &str) -> String {
    let mut modules = Modules::default();
    let inner = "pub mod shown { pub fn f() {} } pub mod hidden { pub fn g() {} }";
    modules.add_crate("inner", inner, Path::new("inner"));
    modules.add_crate("a", source, Path::new("a"));
    list::write(&modules, &["a"])
}

/// Checks cases of the form `before => after`, one per line, against the advice that they get.
#[track_caller]
fn assert_advice(advice: Option<&str>, cases: &str) {
    for case in cases.trim().lines() {
        let (before, after) = case.split_once("=>").unwrap();
        let complaint = check(&listed(before), Some(""), &listed(after)).err();
        let found = complaint.as_deref().and_then(|it| it.split("\n\n").next());
        assert_eq!(found, advice, "{case}\n{complaint:?}");
    }
}

#[test]
fn an_item_is_listed_once_with_all_its_public_paths() {
    let source = "
        pub use inner::shown;
        pub use start::{start, Running as Broker};
        pub mod start {
            use std::io;
            #[derive(Clone)]
            pub struct Running { pub port: u16, stop: bool }
            pub struct Token(pub u8);
            pub async fn start(mut port: u16) -> io::Result<Running> {}
            pub(crate) fn helper() {}
        }
        mod private {
            pub struct Receipt;
            pub struct Unused;
            impl crate::Broker { pub fn stop(mut self) -> Receipt {} fn hidden() {} }
        }";
    let expected = "\
_::Receipt
    struct
a::Broker
a::start::Running
    struct { .. }
    field port: u16
    fn stop(self) -> Receipt
    impl Clone
a::shown
    mod
a::shown::f
    fn()
a::start
    mod
a::start
a::start::start
    async fn(u16) -> std::io::Result<Running>
a::start::Token
    struct { 0 }
    field 0: u8
";
    assert_eq!(listed(source), expected);
}

#[test]
fn a_change_that_can_break_a_program_is_reported() {
    let cases = "
        pub enum E { A } => pub enum E { A, B }
        pub enum E { A } => #[non_exhaustive] pub enum E { A }
        pub enum E { A { x: u8 } } => pub enum E { A { x: u8, y: u8 } }
        pub enum E { A = 1 } => pub enum E { A = 2 }
        #[non_exhaustive] pub enum E { A, B } => #[non_exhaustive] pub enum E { A }
        pub struct S { pub x: u8 } => pub struct S { pub x: u8, pub y: u8 }
        pub struct S { pub x: u8 } => pub struct S { pub x: u8, y: u8 }
        pub struct S { pub x: u8 } => pub struct S { pub x: u16 }
        #[derive(Clone)] pub struct S; => pub struct S;
        pub struct S<T>(T); => pub struct S<T: Copy>(T);
        pub fn f(x: u8) {} => pub fn f(x: u8, y: u8) {}
        pub fn f() {} => pub async fn f() {}
        pub fn f() {} => pub(crate) fn f() {}
        use std::io::Error; pub fn f(e: Error) {} => use std::fmt::Error; pub fn f(e: Error) {}
        pub struct S; impl S { pub fn f(&self) {} } => pub struct S; impl S { pub fn f(self) {} }
        pub trait T { fn f(); } => pub trait T { fn f(); fn g(); }
        pub trait T { fn f() {} } => pub trait T { fn f(); }
        pub trait T {} => pub trait T: Send {}
        pub trait T {} impl T for u8 {} => pub trait T {}
        pub const C: u8 = 1; => pub const C: u16 = 1;
        pub mod m { pub fn f() {} } => pub mod n { pub fn f() {} }
        mod m { pub struct S; } pub type T = m::S; => mod m { pub struct S(u8); } pub type T = m::S;
        coded!(E { A = 1 }); => coded!(E { A = 1, B = 2 });";
    assert_advice(Some(ON_BROKEN), cases);
}

#[test]
fn a_compatible_addition_is_reported_as_new() {
    let cases = r#"
        => pub fn f() {}
        => mod m { #[macro_export] macro_rules! shout {} }
        pub use inner::shown; => pub use inner::*;
        pub struct S; => pub struct S; mod m { impl super::S { pub fn f() {} } }
        pub struct S { x: u8 } => pub struct S { x: u8, pub y: u8 }
        #[non_exhaustive] pub enum E { A } => #[non_exhaustive] pub enum E { A, B }
        pub trait T { fn f(); } => pub trait T { fn f(); fn g() {} }
        mod m { pub struct S; } pub fn f(s: m::S) {} => pub struct S; pub fn f(s: S) {}
        families! { g { A: Gauge "a"; } } => families! { g { A: Gauge "a"; B: Gauge "b"; } }"#;
    assert_advice(Some(ON_ADDED), cases);
}

#[test]
fn moves_and_private_changes_are_not_reported() {
    let cases = "
        pub fn f() {} => mod m { pub fn f() {} } pub use m::f;
        pub mod m { pub fn f() {} } => pub use inner::shown as m;
        pub mod m { pub fn f() {} } => pub mod m { pub use inner::shown::*; }
        pub fn f(x: u8) {} => pub fn f(mut renamed: u8,) { body() }
        pub fn f(x: std::fs::File) {} => use std::fs::{self}; pub fn f(x: fs::File) {}
        pub struct S; impl S { pub fn f(s: S) {} } => pub struct S; impl S { pub fn f(s: Self) {} }
        #[derive(Debug)] pub struct S; => pub struct S; impl std::fmt::Debug for S {}
        pub struct S { x: u8 } => pub struct S { x: u16, y: u8 }
        pub struct S; => pub struct S; trait Private {} impl Private for S {}
        pub const C: u8 = 1; => pub const C: u8 = 2;
        => pub(crate) fn f() {} mod m { pub fn g() {} } #[cfg(test)] pub mod tests;";
    assert_advice(None, cases);
}

#[test]
fn an_internal_crate_grows_without_a_release() {
    let list_with = |addition: &str| {
        let mut modules = Modules::default();
        let engine = format!("pub mod plan {{ pub struct Plan; {addition} }}");
        modules.add_crate("engine", &engine, Path::new("engine"));
        modules.add_crate("a", "pub use engine::plan::Plan;", Path::new("a"));
        list::write(&modules, &["a"])
    };
    for addition in [
        "pub fn helper(plan: &Plan) {}",
        "pub enum Cause { Late }",
        "pub trait Causes { fn causes(&self); } impl Causes for Plan { fn causes(&self) {} }",
    ] {
        assert_eq!(list_with(addition), list_with(""), "{addition}");
    }
    assert_ne!(list_with("impl Plan { pub fn f() {} }"), list_with(""));
}

#[test]
fn an_update_accepts_additions_and_no_change_of_a_released_item() {
    let released = listed("pub enum E { A }");
    let complaint = check(&released, None, &listed("pub enum E { A, B }")).unwrap_err();
    assert!(complaint.contains("a::E\n  - enum { A }\na::E\n  + enum { A, B }"));
    let current = listed("pub enum E { A } impl E { pub fn f() {} }");
    let additions = check(&released, None, &current).unwrap();
    assert_eq!(additions, "a::E\n    fn f()\n");
    assert!(check(&released, Some(&additions), &current).is_ok());
    assert!(check(&released, Some(&additions), &released).is_err());
    assert_eq!(check(&(released + &additions), None, &current).unwrap(), "");
}

#[test]
#[should_panic(expected = "the macro `make` may define public items")]
fn an_unknown_macro_with_public_items_is_refused() {
    listed("macro_rules! make { () => { pub struct S; } }");
}
