//! Log filters name modules by their paths in the `streamgauge` library, whatever crate has them.

use streamgauge_process::logging::Target;

use crate::{files, read, root};

#[test]
fn every_crate_of_the_broker_logs_under_the_name_of_the_library() {
    let broker = root().join("broker");
    let mut wrong = Vec::new();
    for file in files(&broker, "rs") {
        let path = file.strip_prefix(&broker).unwrap().to_string_lossy();
        // The macro of `commit` runs in the compiler.
        let Some((name, _)) = path.split_once("/src/").filter(|it| it.0 != "commit") else {
            continue;
        };
        let target = Target::of(&format!("streamgauge_{name}::module"));
        assert!(
            target.as_str().starts_with("streamgauge::"),
            "logging.rs has no prefix for broker/{name}"
        );
        let is_untargeted = |line: &&str| line.contains("tracing::") && !line.contains("target:");
        let source = read(&file);
        wrong.extend(
            source
                .lines()
                .filter(is_untargeted)
                .map(|line| format!("{path}: {line}")),
        );
    }
    assert!(
        wrong.is_empty(),
        "use the macros of `logging`:\n{}",
        wrong.join("\n")
    );
}
