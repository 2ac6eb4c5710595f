#!/usr/bin/env bash
# Tests the packages, the Helm chart and power cuts on a whole machine: Debian in QEMU.
#
#   run.sh [ARGUMENT]...    passes the arguments to unittest, as in `-k power`
#   run.sh --check          only prints what is missing
#
# STREAMGAUGE_BIN names the program, by default target/release/streamgauge. If root or a program is
# missing, the tests are skipped, or fail if CI is set. The chart's test builds the last release,
# unless STREAMGAUGE_OLD_BIN names its program.
set -euo pipefail
repository=$(cd "$(dirname "$0")/../.." && pwd)
PATH=$PATH:/usr/sbin
policies_version=v1.2.0

missing() {
  for program in apt-get buildah curl dnsmasq dpkg-shlibdeps git go ip jq kcat micromamba mke2fs \
    mmdebstrap objcopy openssl python3 qemu-system-x86_64 systemctl; do
    command -v $program >/dev/null || echo $program
  done
  [ -c /dev/net/tun ] || echo /dev/net/tun
  [ "$(uname -m)" = x86_64 ] || echo x86-64
  [ "$(id -u)" = 0 ] || echo root
}

# Neither Debian nor conda-forge has a controller for NetworkPolicies. This one sees only the first
# packet of a connection, so it is built without optimisation.
build_policy_controller() {
  GOBIN=$1 CGO_ENABLED=0 go install -trimpath -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' \
    "sigs.k8s.io/kube-network-policies/cmd/kube-network-policies/standard@$policies_version"
  mv "$1/standard" "$1/kube-network-policies"
}

if [ "${1-}" = --check ]; then
  missing
  exit
fi
if [ -n "$(missing)" ]; then
  echo "!!! SKIPPED: no virtual machine was tested. Missing: $(missing | paste -sd,) !!!" >&2
  [ -z "${CI+set}" ]
  exit
fi

target=${CARGO_TARGET_DIR:-$repository/target}
STREAMGAUGE_BIN=$(realpath -e "${STREAMGAUGE_BIN:-$target/release/streamgauge}")
CACHE=$(realpath -m "${STREAMGAUGE_TEST_CACHE:-$repository/target/e2e-cache}")
GUEST=$("$repository/tests/machine/bootstrap.sh" "$CACHE/machine")
kubernetes=$CACHE/machine/kubernetes
policies=$CACHE/machine/kube-network-policies-$policies_version
if [[ $# = 0 || $* = *[Kk]ubernetes* ]]; then
  [ -x "$kubernetes/bin/kubelet" ] ||
    micromamba create --quiet --yes --prefix "$kubernetes" --override-channels -c conda-forge \
      kubernetes-server=1.34 kubernetes-client=1.34 etcd kubernetes-helm=4
  [ -x "$policies/kube-network-policies" ] || build_policy_controller "$policies"
fi
export PATH=$kubernetes/bin:$policies:$PATH PYTHONPATH=$CACHE/machine/python
python3 -c 'import confluent_kafka' 2>/dev/null ||
  python3 -m pip install --quiet --disable-pip-version-check --target "$PYTHONPATH" \
    --constraint "$repository/tests/clients/python/requirements.txt" confluent-kafka

WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
export STREAMGAUGE_BIN CACHE GUEST WORK PYTHONDONTWRITEBYTECODE=1
python3 -m unittest discover --verbose --start-directory "$repository/tests/machine" "$@"
