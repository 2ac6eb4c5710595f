//! The starter folders of `examples/starters`, which `init` writes and the web UI applies.

use streamgauge_common::message::not_found_or;

/// A folder with declarations at its top, their tests, and the settings of a broker and a sender.
#[derive(Debug)]
pub struct Starter {
    pub name: &'static str,
    pub description: &'static str,
    /// The command that starts the data sender, to be run in the folder's parent directory.
    pub sender: &'static str,
    /// The path and the text of each file.
    pub files: &'static [(&'static str, &'static str)],
}

macro_rules! files {
    ($folder:literal: $($path:literal),*) => {
        &[$((
            $path,
            include_str!(concat!("../../../examples/starters/", $folder, "/", $path)),
        )),*]
    };
}

pub static STARTERS: [Starter; 4] = [
    Starter {
        name: "opentelemetry",
        description: "Hosts; rate, errors and latency by service and route; error logs",
        sender: "otelcol-contrib --config opentelemetry/settings/collector.yaml",
        files: files!("opentelemetry": "topics.yaml", "services.yaml", "hosts.yaml", "logs.yaml",
            "dashboard.yaml", "tests/services.yaml", "tests/hosts.yaml", "tests/logs.yaml",
            "tests/steady.jsonl", "settings/receivers.yaml", "settings/collector.yaml"),
    },
    Starter {
        name: "prometheus",
        description: "Hosts with node exporter, and HTTP services",
        sender: "prometheus --config.file prometheus/settings/prometheus.yml",
        files: files!("prometheus": "topics.yaml", "hosts.yaml", "services.yaml", "tests/hosts.yaml",
            "tests/services.yaml", "settings/receivers.yaml", "settings/prometheus.yml"),
    },
    Starter {
        name: "nginx",
        description: "Traffic, errors and top paths of an access log",
        sender: "sudo cp nginx/settings/rsyslog.conf /etc/rsyslog.d/streamgauge.conf && \
                 sudo systemctl restart rsyslog  # needs the package rsyslog-kafka",
        files: files!("nginx": "topics.yaml", "traffic.yaml", "dashboard.yaml", "tests/traffic.yaml",
            "tests/steady.log", "settings/receivers.yaml", "settings/rsyslog.conf"),
    },
    Starter {
        name: "shop",
        description: "Visitors, orders and revenue",
        sender: "sh shop/settings/send.sh",
        files: files!("shop": "topics.yaml", "visitors.yaml", "orders.yaml", "dashboard.yaml",
            "tests/shop.yaml", "tests/steady.jsonl", "settings/receivers.yaml", "settings/send.sh"),
    },
];

impl Starter {
    /// Finds a starter by name. The error suggests a similar name.
    pub fn named(name: &str) -> Result<&'static Starter, String> {
        let (names, help) = (
            STARTERS.each_ref().map(|it| it.name),
            "list them with `streamgauge init`",
        );
        let found = STARTERS.iter().find(|it| it.name == name);
        found.ok_or_else(|| not_found_or("starter", name, &names, help))
    }

    /// The files that `apply` reads in the folder.
    pub fn declarations(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.files
            .iter()
            .copied()
            .filter(|(path, _)| !path.contains('/'))
    }
}
