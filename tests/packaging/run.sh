#!/usr/bin/env bash
# Packages a binary with packaging/build.sh, and tests the results without installing them.
#
#   run.sh BINARY [ARGUMENT]...    passes the arguments to unittest, as in `-k chart`
#   run.sh --check                 only prints what is missing
#
# The tests run in network, mount and process namespaces of their own. If root or a program is
# missing, they are skipped, or fail if CI is set.
set -euo pipefail
if [ $# = 0 ]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
  exit 2
fi
repository=$(cd "$(dirname "$0")/../.." && pwd)
cache=${STREAMGAUGE_TEST_CACHE:-$repository/target/e2e-cache}/packaging
# Docker installs its Compose plugin outside the PATH.
PATH=$PATH:$cache/tools/bin:/usr/libexec/docker/cli-plugins:/usr/sbin

has() { command -v "$1" >/dev/null; }

missing() {
  for program in buildah cargo curl dpkg-shlibdeps ip jq kcat mmdebstrap objcopy openssl pgrep \
    python3 systemd-analyze umoci; do
    has $program || echo $program
  done
  for program in helm docker-compose; do
    has $program || has micromamba || echo "$program or micromamba"
  done
  unshare --net --mount true 2>/dev/null || echo root
}

if [ "$1" = --check ]; then
  missing
  exit
fi
if [ -n "$(missing)" ]; then
  echo "!!! SKIPPED: the packages were not tested. Missing: $(missing | paste -sd,) !!!" >&2
  [ -z "${CI+set}" ]
  exit
fi

if ! has helm || ! has docker-compose; then
  micromamba create --quiet --yes --prefix "$cache/tools" --override-channels -c conda-forge \
    kubernetes-helm=4 docker-compose=5
fi
# Only test_kubernetes.py needs these 650 MB.
PATH=$PATH:$cache/kubernetes/bin
if [[ $# = 1 || ${*:2} = *[Kk]ubernetes* ]] && ! has kube-apiserver; then
  micromamba create --quiet --yes --prefix "$cache/kubernetes" --override-channels -c conda-forge \
    kubernetes-server=1.34 kubernetes-client=1.34 etcd
fi
export PYTHONPATH=$cache/python PYTHONDONTWRITEBYTECODE=1
python3 -c 'import yaml' 2>/dev/null ||
  python3 -m pip install --quiet --disable-pip-version-check --target "$PYTHONPATH" PyYAML==6.0.2

WORK=$(mktemp -d)
export WORK
trap 'rm -rf "$WORK"' EXIT
"$repository/packaging/build.sh" --binary "$1" --out "$WORK/packages" --base "$cache/debian.tar"

unshare --net --mount-proc --pid --fork --kill-child \
  python3 -m unittest discover --verbose --start-directory "$repository/tests/packaging" "${@:2}"
