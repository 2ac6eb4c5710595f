#!/bin/bash
# Makes the guest a Kubernetes node: starts containerd, imports the images, and starts kube-proxy,
# the kubelet and, if the payload has it, the controller of NetworkPolicies. cluster.py has the
# addresses. The logs are in /var/log.
set -euo pipefail
# Less garbage collection spares the emulated CPU.
export GOGC=400

prepare_system() {
  hostname guest
  modprobe --all virtio_net overlay br_netfilter nf_conntrack
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  # The node's daemons must not starve the pods, whose cgroup has the weight 39 for one CPU.
  echo +cpu >/sys/fs/cgroup/cgroup.subtree_control
  mkdir /sys/fs/cgroup/daemons
  echo 20 >/sys/fs/cgroup/daemons/cpu.weight
  echo $$ >/sys/fs/cgroup/daemons/cgroup.procs
  # Context switches are expensive to emulate, and syncs of the volumes would cause many.
  mount -t debugfs debugfs /sys/kernel/debug
  echo NO_WAKEUP_PREEMPTION >/sys/kernel/debug/sched/features
  echo 4000000 >/sys/kernel/debug/sched/base_slice_ns
  mount -t tmpfs tmpfs /srv
  mount --make-rshared /
  ip address add 10.99.0.2/24 dev eth0
  ip link set eth0 up
  ip route add default via 10.99.0.1
}

start_containerd() {
  mkdir -p /etc/cni/net.d
  cat >/etc/cni/net.d/pods.conflist <<'EOF'
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}
}]}
EOF
  cat >/etc/containerd/config.toml <<'EOF'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
cni.bin_dir = "/usr/lib/cni"
[timeouts]
"io.containerd.timeout.shim.cleanup" = "60s"
"io.containerd.timeout.shim.shutdown" = "60s"
"io.containerd.timeout.task.state" = "60s"
EOF
  containerd &>/var/log/containerd.log &
  until [ -S /run/containerd/containerd.sock ]; do
    kill -0 $!
    sleep 1
  done
}

# The sandbox image, which holds the namespaces of a pod: `sleep` and its libraries.
import_pause_image() {
  cd "$(mktemp -d)"
  { echo /usr/bin/sleep && ldd /usr/bin/sleep | grep -o '/[^ ]*'; } | tar -chf layer.tar -T -
  cat >config.json <<EOF
{"architecture": "amd64", "os": "linux", "config": {"Entrypoint": ["/usr/bin/sleep", "infinity"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c -64)"]}}
EOF
  cat >manifest.json <<'EOF'
[{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]
EOF
  tar -c -- * | ctr --namespace k8s.io images import -
}

# The kernel queues the first packet of each connection of a selected pod for the controller's
# verdict, and drops it if the controller has died. Without NRI, the controller learns the address
# of a new pod as late as most others do: from the API server.
start_policy_controller() {
  modprobe --all nft_ct nft_queue nfnetlink_queue nf_conntrack_netlink
  /payload/kube-network-policies --kubeconfig /payload/kubeconfig --fail-open=false --disable-nri \
    --strict-mode=false --netfilter-bug-1766-fix=false &>/var/log/policies.log &
  # Connections wait for it, so it must not wait for the daemons.
  mkdir /sys/fs/cgroup/policies
  echo $! >/sys/fs/cgroup/policies/cgroup.procs
  until grep -q . /proc/net/netfilter/nfnetlink_queue; do
    kill -0 $!
    sleep 1
  done
}

start_kubelet() {
  # The long intervals spare the emulated CPU.
  cat >/etc/kubelet.yaml <<'EOF'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
tlsCertFile: /payload/cluster.pem
tlsPrivateKeyFile: /payload/cluster.pem
clusterDNS: [10.99.0.1]
clusterDomain: cluster.local
localStorageCapacityIsolation: false
runtimeRequestTimeout: 10m
nodeStatusUpdateFrequency: 1m
EOF
  /payload/kube-proxy --kubeconfig /payload/kubeconfig --conntrack-max-per-core 0 \
    --iptables-sync-period 1h &>/var/log/kube-proxy.log &
  /payload/kubelet --kubeconfig /payload/kubeconfig --config /etc/kubelet.yaml \
    --node-ip 10.99.0.2 --housekeeping-interval 1m &>/var/log/kubelet.log &
}

prepare_system
start_containerd
import_pause_image
for image in /payload/*.oci.tar; do
  ctr --namespace k8s.io images import "$image"
done
if [ -e /payload/kube-network-policies ]; then start_policy_controller; fi
start_kubelet
