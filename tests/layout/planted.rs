//! The planted bugs are patches, which a moved or edited file breaks.

use std::process::Command;

use crate::{files, root};

#[test]
fn every_planted_bug_applies() {
    let patches = files(&root().join("tests/simulation/planted"), "patch");
    assert!(!patches.is_empty());
    let mut errors = String::new();
    for patch in patches {
        let mut git = Command::new("git");
        git.args(["apply", "--check"])
            .arg(&patch)
            .current_dir(root());
        // Inside another repository, git would skip the patch's paths and report success.
        git.env("GIT_CEILING_DIRECTORIES", root().parent().unwrap());
        let Ok(output) = git.output() else {
            streamgauge_tests::fetch::missing::<()>("git", "the test of the planted bugs");
            return;
        };
        if !output.status.success() {
            let reason = String::from_utf8_lossy(&output.stderr);
            errors += &format!("{}:\n{reason}", patch.display());
        }
    }
    assert!(errors.is_empty(), "regenerate these patches:\n{errors}");
}
