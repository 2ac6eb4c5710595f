//! The metrics of a host with 16 cores, named and labelled like those of the node exporter.

use Course::{Constant, Counter, Duration, Gauge, Zero};

/// How a series' value changes from one scrape to the next.
#[derive(Clone, Copy)]
pub enum Course {
    Zero,
    /// A whole number below this one.
    Constant(u64),
    /// Grows by less than so many steps, of which the second number make a unit.
    Counter(u64, f64),
    /// A random walk of about so many steps, each of this size.
    Gauge(u64, f64),
    /// Seconds, to the nanosecond.
    Duration,
}

/// A series for each combination of a name and a value of each label.
pub struct Family {
    /// `{}` stands for each of `words`.
    pub name: &'static str,
    pub words: &'static str,
    /// Each with its values.
    pub labels: &'static [(&'static str, &'static str)],
    pub course: Course,
}

const fn family(
    name: &'static str,
    words: &'static str,
    labels: &'static [(&'static str, &'static str)],
    course: Course,
) -> Family {
    Family {
        name,
        words,
        labels,
        course,
    }
}

const CPU: (&str, &str) = ("cpu", "0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15");
const DISK: (&str, &str) = ("device", "dm-0 dm-1 nvme0n1 nvme1n1");
const NETWORK: (&str, &str) = (
    "device",
    "docker0 eth0 eth1 lo veth1f0c9a2 veth5be7d41 veth90a3c6e vethd42b8f7",
);
const FILESYSTEM: [(&str, &str); 3] = [
    ("device", "/dev/nvme0n1p1"),
    ("fstype", "ext4"),
    ("mountpoint", "/ /boot /home /run /var/lib/docker /var/log"),
];
const SENSOR: [(&str, &str); 2] = [
    ("chip", "platform_coretemp_0"),
    (
        "sensor",
        "temp1 temp10 temp11 temp12 temp13 temp14 temp15 temp16 temp17 temp2 temp3 temp4 temp5 \
         temp6 temp7 temp8 temp9",
    ),
];
const COLLECTOR: (&str, &str) = (
    "collector",
    "arp bcache bonding btrfs conntrack cpu cpufreq diskstats dmi edac entropy fibrechannel filefd \
     filesystem hwmon infiniband ipvs loadavg mdadm meminfo netclass netdev netstat nfs nfsd nvme \
     os pressure rapl schedstat selinux sockstat softnet stat tapestats textfile thermal_zone time \
     timex udp_queues uname vmstat xfs zfs",
);

#[rustfmt::skip]
pub const FAMILIES: &[Family] = &[
    family("go_gc_duration_seconds", "", &[("quantile", "0 0.25 0.5 0.75 1")], Duration),
    family("go_memstats_{}_bytes",
        "alloc buck_hash_sys gc_sys heap_alloc heap_idle heap_inuse heap_released heap_sys \
         mcache_inuse mcache_sys mspan_inuse mspan_sys next_gc other_sys stack_inuse stack_sys sys",
        &[], Gauge(500_000, 8.0)),
    family("go_memstats_{}_total", "alloc_bytes frees mallocs", &[], Counter(90_000, 1.0)),
    family("node_{}_total", "context_switches forks intr", &[], Counter(400_000, 1.0)),
    family("node_cooling_device_{}_state", "cur max",
        &[("name", CPU.1), ("type", "Processor")], Zero),
    family("node_cpu_frequency_{}_hertz", "max min", &[CPU], Constant(4_000_000_000)),
    family("node_cpu_guest_seconds_total", "", &[CPU, ("mode", "nice user")], Zero),
    family("node_cpu_scaling_frequency_hertz", "", &[CPU], Gauge(2_500_000, 1000.0)),
    family("node_cpu_scaling_frequency_{}_hertz", "max min", &[CPU], Constant(4_000_000_000)),
    family("node_cpu_seconds_total", "",
        &[CPU, ("mode", "idle iowait irq nice softirq steal system user")], Counter(300, 100.0)),
    family("node_disk_{}_total", "discarded_sectors discards_completed discards_merged",
        &[DISK], Zero),
    family("node_disk_{}_time_seconds_total", "discard flush_requests io read write",
        &[DISK], Counter(2_000, 1000.0)),
    family("node_disk_{}_bytes_total", "read written", &[DISK], Counter(40_000_000, 1.0)),
    family("node_disk_{}_total",
        "flush_requests reads_completed reads_merged writes_completed writes_merged",
        &[DISK], Counter(3_000, 1.0)),
    family("node_filesystem_{}_bytes", "avail free", &FILESYSTEM, Gauge(20_000_000, 4096.0)),
    family("node_filesystem_{}", "device_error readonly", &FILESYSTEM, Zero),
    family("node_filesystem_{}", "files files_free size_bytes", &FILESYSTEM, Constant(1 << 36)),
    family("node_hwmon_temp_celsius", "", &SENSOR, Gauge(50, 1.0)),
    family("node_hwmon_temp_{}_celsius", "crit max", &SENSOR, Constant(100)),
    family("node_load{}", "1 15 5", &[], Gauge(400, 0.01)),
    family("node_memory_{}_bytes",
        "Active Active_anon Active_file AnonPages Buffers Cached Committed_AS Dirty Inactive \
         Inactive_anon Inactive_file KReclaimable KernelStack Mapped MemAvailable MemFree \
         PageTables SReclaimable SUnreclaim Shmem Slab VmallocUsed",
        &[], Gauge(2_000_000, 4096.0)),
    family("node_memory_{}_bytes",
        "Bounce FileHugePages FilePmdMapped HardwareCorrupted Hugetlb Mlocked NFS_Unstable \
         ShmemHugePages ShmemPmdMapped SwapCached SwapFree SwapTotal Unevictable VmallocChunk \
         Writeback WritebackTmp",
        &[], Zero),
    family("node_memory_{}_bytes",
        "CommitLimit DirectMap1G DirectMap2M DirectMap4k Hugepagesize MemTotal Percpu VmallocTotal",
        &[], Constant(1 << 36)),
    family("node_netstat_{}",
        "IpExt_InOctets IpExt_OutOctets Tcp_ActiveOpens Tcp_InSegs Tcp_OutRsts Tcp_OutSegs \
         Tcp_PassiveOpens Tcp_RetransSegs Udp_InDatagrams Udp_OutDatagrams",
        &[], Counter(50_000, 1.0)),
    family("node_netstat_{}",
        "Icmp6_InErrors Icmp6_InMsgs Icmp6_OutMsgs Icmp_InErrors Icmp_InMsgs Icmp_OutMsgs \
         TcpExt_ListenDrops TcpExt_ListenOverflows TcpExt_SyncookiesFailed TcpExt_SyncookiesRecv \
         TcpExt_SyncookiesSent Tcp_InErrs Udp6_InErrors Udp6_NoPorts Udp_InErrors Udp_NoPorts \
         Udp_RcvbufErrors Udp_SndbufErrors",
        &[], Zero),
    family("node_network_{}",
        "address_assign_type carrier carrier_changes_total device_id dormant flags iface_id \
         iface_link iface_link_mode mtu_bytes net_dev_group protocol_type speed_bytes \
         transmit_queue_length up",
        &[NETWORK], Constant(2_000)),
    family("node_network_{}_bytes_total", "receive transmit", &[NETWORK], Counter(90_000_000, 1.0)),
    family("node_network_{}_packets_total", "receive transmit", &[NETWORK], Counter(90_000, 1.0)),
    family("node_network_{}_total",
        "receive_compressed receive_drop receive_errs receive_fifo receive_frame receive_multicast \
         receive_nohandler transmit_carrier transmit_colls transmit_compressed transmit_drop \
         transmit_errs transmit_fifo",
        &[NETWORK], Zero),
    family("node_pressure_{}_seconds_total",
        "cpu_waiting io_stalled io_waiting memory_stalled memory_waiting",
        &[], Counter(200_000, 1e6)),
    family("node_schedstat_{}_seconds_total", "running waiting",
        &[CPU], Counter(4_000_000_000, 1e9)),
    family("node_schedstat_timeslices_total", "", &[CPU], Counter(20_000, 1.0)),
    family("node_scrape_collector_duration_seconds", "", &[COLLECTOR], Duration),
    family("node_scrape_collector_success", "", &[COLLECTOR], Constant(2)),
    family("node_sockstat_{}",
        "TCP6_inuse TCP_alloc TCP_inuse TCP_mem TCP_orphan TCP_tw UDP6_inuse UDP_inuse UDP_mem \
         sockets_used",
        &[], Gauge(300, 1.0)),
    family("node_softnet_{}_total",
        "cpu_collision dropped flow_limit_count received_rps times_squeezed", &[CPU], Zero),
    family("node_softnet_processed_total", "", &[CPU], Counter(9_000, 1.0)),
    family("node_timex_{}_seconds", "estimated_error maxerror offset", &[], Duration),
    family("node_vmstat_{}", "pgfault pgmajfault pgpgin pgpgout", &[], Counter(200_000, 1.0)),
    family("scrape_duration_seconds", "", &[], Duration),
    family("up", "", &[], Constant(2)),
];
