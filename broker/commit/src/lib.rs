//! The commit that the program is built from.
//!
//! This is a macro, so a new commit recompiles only `main.rs`. A build script would also recompile
//! the library of its package, and every test that links it.

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

/// `git archive` replaces this with the commit; see `.gitattributes`.
const ARCHIVED: &str = "$Format:%H$";
const DIGITS: usize = 8;

/// Expands to the abbreviated commit, or to "unknown commit" in a copy without its history.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let (hash, files) = match ARCHIVED.starts_with('$') {
        true => checked_out().unwrap_or_default(),
        false => (ARCHIVED.to_owned(), Vec::new()),
    };
    let commit = hash.get(..DIGITS).unwrap_or("unknown commit");
    // Include the git files, so that Cargo recompiles the calling crate when they change.
    let include = |file| format!("const _: &[u8] = include_bytes!({file:?});");
    let includes = String::from_iter(files.iter().map(include));
    let block = format!("{{ {includes} {commit:?} }}");
    block.parse().expect("the block is valid Rust")
}

/// The hash of HEAD, and the files that change with it.
fn checked_out() -> Option<(String, Vec<String>)> {
    // Fail unless git tracks this package: a copy may lie inside another project's repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    let path = |name| git(&["rev-parse", "--path-format=absolute", "--git-path", name]);
    let files = ["HEAD", "logs/HEAD", &branch].into_iter().filter_map(path);
    let files = files.filter(|file| Path::new(file).is_file()).collect();
    Some((git(&["rev-parse", "HEAD"])?, files))
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    git.current_dir(std::env::var_os("CARGO_MANIFEST_DIR")?);
    let output = git.args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
