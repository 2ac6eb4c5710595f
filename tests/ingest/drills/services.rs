//! An HTTP service in each of Java, Node and Python, with OpenTelemetry's default instrumentation.

use std::path::Path;

use streamgauge_tests::fetch::{java_agent, node_packages, python_with};

use super::*;

pub const NAMES: [&str; 3] = ["java", "node", "python"];

/// The commands of the services, in the order of [`NAMES`].
pub fn commands() -> Option<[Command; 3]> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("ingest/drills/services");
    let agent = java_agent()?.join("opentelemetry-javaagent.jar");
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m"]);
    java.arg(format!("-javaagent:{}", agent.display()));
    // The agent takes the launcher of source files for a tool of the JDK, and would not start.
    java.env("OTEL_JAVAAGENT_ENABLED", "true");
    java.arg(source.join("Service.java"));

    let modules = node_packages("drills-node", "ingest/drills/services/package.json")?;
    let mut node = Command::new("node");
    node.arg(source.join("service.js"))
        .env("NODE_PATH", modules);

    let requirements = source.join("requirements.txt");
    let program = python_with("drills-python", &requirements, "the drills")?;
    let mut python = Command::new(program.with_file_name("opentelemetry-instrument"));
    python.arg(program).arg(source.join("service.py"));
    Some([java, node, python])
}

pub struct Service {
    address: SocketAddr,
    _process: Process,
}

impl Service {
    pub fn start(drill: &Drill, name: &str, mut command: Command) -> Service {
        let address = free_address();
        command.arg(address.port().to_string());
        command.env("OTEL_SERVICE_NAME", name);
        Service {
            address,
            _process: drill.serve(name, command, address),
        }
    }

    /// Sends the requests at once.
    pub fn request(&self, path: &str, count: usize, status: u16) {
        let request = || assert_eq!(send(self.address, "GET", path, &[], b"").0, status);
        thread::scope(|scope| (0..count).for_each(|_| drop(scope.spawn(request))));
    }
}
