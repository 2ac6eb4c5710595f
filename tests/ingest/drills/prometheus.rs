//! Prometheus with node exporter and three services. The references are the hosts' files and the
//! clients' counts.

use serde_json::json;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::fetch::debian;

use super::host::Host;
use super::services::{NAMES, Service, commands};
use super::*;

#[test]
fn figures_are_right_and_sick_hosts_and_services_page() {
    let packages = (debian("prometheus"), debian("prometheus-node-exporter"));
    let ((Some(server), Some(exporter)), Some(commands), false) =
        (packages, commands(), only_streamgauge("remote write"))
    else {
        return;
    };
    let mut drill = Drill::start("prometheus");
    let hosts = [("well", 10), ("sick", 98)].map(|it| Host::start(&drill, it.0, it.1));
    let [well, sick] = hosts.each_ref().map(|host| {
        let address = free_address();
        let mut command = host.command(&exporter.join("usr/bin/prometheus-node-exporter"));
        command.arg(format!("--web.listen-address={address}"));
        command.arg("--path.procfs").arg(&host.proc);
        // Debian's default collectors would call the machine's systemd.
        command.args([
            "--collector.disable-defaults",
            "--no-collector.netdev.netlink",
        ]);
        command.arg("--collector.filesystem.mount-points-exclude=^$");
        let collectors = ["cpu", "diskstats", "filesystem", "meminfo", "netdev"];
        command.args(collectors.map(|name| format!("--collector.{name}")));
        (drill.serve(host.name, command, address), address)
    });
    let (mut jobs, mut services) = (String::new(), Vec::new());
    for (name, mut command) in NAMES.into_iter().zip(commands) {
        let port = free_port();
        command.envs([
            ("OTEL_TRACES_EXPORTER", "none"),
            ("OTEL_LOGS_EXPORTER", "none"),
            ("OTEL_METRICS_EXPORTER", "prometheus"),
            ("OTEL_EXPORTER_PROMETHEUS_HOST", "127.0.0.1"),
            ("OTEL_EXPORTER_PROMETHEUS_PORT", &port.to_string()),
        ]);
        services.push(Service::start(&drill, name, command));
        jobs += &format!("  - job_name: in-{name}\n");
        jobs += &format!("    static_configs: [{{ targets: [\"127.0.0.1:{port}\"] }}]\n");
    }
    // A second job scrapes one host again, under the same name.
    jobs += &format!(
        "  - job_name: again\n    static_configs: [{{ targets: [\"{}\"] }}]\n",
        well.1
    );
    let changes = [
        ("scrape_interval: 15s", "scrape_interval: 5s"),
        (
            "\"localhost:9100\"",
            &format!("\"{}\", \"{}\"", well.1, sick.1),
        ),
        ("  # Add a job for each service:\n", &jobs),
        ("localhost:9644", &drill.broker.http_address().to_string()),
    ];
    fs::write(
        drill.path("prometheus.yml"),
        drill.settings("prometheus.yml", &changes),
    )
    .unwrap();
    let start = |drill: &Drill| {
        let (mut command, address) = (
            Command::new(server.join("usr/bin/prometheus")),
            free_address(),
        );
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]);
        command.arg(format!("--web.listen-address={address}"));
        command.current_dir(drill.path(""));
        drill.serve("prometheus", command, address)
    };

    // What a service has counted before its first scrapes is in no window.
    services.iter().for_each(|it| it.request("/ok", 1, 200));
    let prometheus = start(&drill);
    let await_scrapes = |drill: &Drill| {
        let now = jiff::Timestamp::now().as_second();
        let query = format!(
            "SELECT service FROM samples WHERE name LIKE 'http_server%bucket' \
             AND epoch(time) > {now} GROUP BY service HAVING count(DISTINCT time) > 3"
        );
        drill.await_rows(&query, |found| found.len() == 3);
    };
    await_scrapes(&drill);
    drill.broker.kill();
    services.iter().for_each(|it| it.request("/ok", 20, 200));
    drill.broker.restart();
    prometheus.stop();
    let _prometheus = start(&drill);
    services.iter().for_each(|it| it.request("/fail", 40, 500));
    services.iter().for_each(|it| it.request("/slow", 40, 200));

    let totals = NAMES.map(|it| json!({ "service": format!("in-{it}"), "n": 100, "errors": 40 }));
    drill.expect_rows(
        "SELECT service, cast(sum(requests) AS int) AS n, cast(sum(errors) AS int) AS errors \
         FROM \"service-requests\" GROUP BY service ORDER BY service",
        &json!(totals),
    );
    let topics = [
        "host-usage",
        "host-filesystems",
        "host-disks",
        "host-network",
    ];
    hosts[0].expect_figures(&drill, &well.1.to_string(), topics);
    hosts[1].expect_figures(&drill, &sick.1.to_string(), topics);
    hosts[0].fill_disk(&well.0);
    drop((sick.0, services.pop()));

    let of_host = [
        "HostCpuBusy",
        "HostMemoryLow",
        "DiskAlmostFull",
        "InodesAlmostUsedUp",
        "NetworkErrors",
        "HostSilent",
    ];
    let mut alerts = Vec::from(of_host.map(|it| format!("{it} {}", sick.1)));
    alerts.extend(["HostsShareName", "DiskFullInFourHours"].map(|it| format!("{it} {}", well.1)));
    alerts.extend(NAMES.map(|it| format!("ServiceFails in-{it}")));
    alerts.extend(NAMES.map(|it| format!("ServiceSlow in-{it}")));
    alerts.push("ServiceSilent in-python".into());
    drill.expect_alerts(&alerts);
}
