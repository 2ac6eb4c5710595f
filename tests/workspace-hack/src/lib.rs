//! Lets `cargo test -p CRATE` reuse the build of `cargo test --workspace`.
//!
//! Cargo gives a library only the features that the selected crates ask for. This crate asks for
//! all those of the workspace. Only tests depend on it, so no program gets them. The test `layout`
//! names what is missing.
