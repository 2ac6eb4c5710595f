#!/usr/bin/env bash
# Runs the tests that `cargo test --workspace` leaves out: the suites with `test = false` in
# tests/Cargo.toml, the tests of the packages, and more seeds of both simulators.
#
#   long.sh            runs them all
#   long.sh --check    only reports the programs that are missing
#
# They need Java 17 with Maven, Python 3, Node 20, Go, kcat, OpenSSL 3, curl and Chromium, and root
# or `unshare -rm` for the full disks. tests/packaging/run.sh needs more. The first run downloads
# clients, Kafka and Flink into target/e2e-cache. A test whose program is missing is skipped, or
# fails if CI is set.
set -euo pipefail
cd "$(dirname "$0")/.."

case "${1-}" in
  '' | --check) ;;
  *)
    sed -n '2,/^set /s/^# \{0,1\}//p' tests/long.sh >&2
    exit 2
    ;;
esac

missing=()
# need WHAT PROGRAM...: any one of the programs will do.
need() {
  for program in "${@:2}"; do
    if command -v "$program" >/dev/null; then return; fi
  done
  missing+=("$1")
}
need 'Java 17' java
need Maven mvn
need 'Python 3' python3
need 'Node 20 with npm' npm
need Go go
need kcat kcat kafkacat
need 'OpenSSL 3' openssl
need curl curl
need Chromium chromium chromium-browser google-chrome
need "Debian's apt-get, to download Prometheus and Alertmanager" apt-get
unshare -m true 2>/dev/null || unshare -rm true 2>/dev/null || missing+=('root, or unshare -rm')
while read -r what; do
  missing+=("$what, for the packages")
done < <(tests/packaging/run.sh --check)

report_missing() {
  if [ ${#missing[@]} = 0 ]; then return; fi
  echo 'These are missing, so the tests that need them cannot run:' >&2
  printf '  %s\n' "${missing[@]}" >&2
}
report_missing
if [ "${1-}" = --check ]; then exit $((${#missing[@]} > 0)); fi
trap report_missing EXIT

suites=()
while read -r suite; do
  suites+=(--test "$suite")
done < <(awk -F'"' '/^name = / { name = $2 } /^test = false/ { print name }' tests/Cargo.toml)

# The seeds that follow those of `cargo test`.
simulate() {
  local status=0
  SIMULATION_FIRST=64 SIMULATION_SEEDS=236 \
    nice -n 19 cargo test --workspace --test simulation whatever_fails || status=$?
  SIMULATION_FIRST=24 SIMULATION_SEEDS=36 \
    nice -n 19 cargo test --workspace --test simulation-brokers whatever_fails || status=$?
  return $status
}

cargo test --workspace --no-run "${suites[@]}" --test simulation --test simulation-brokers
# The suites wait about half of their time. The simulators are deterministic, so they can use it.
simulated=$(mktemp)
simulate >"$simulated" 2>&1 &
simulators=$!

status=0
cargo test --workspace --no-fail-fast "${suites[@]}" || status=$?
# The suites above have built the binary.
tests/packaging/run.sh "${STREAMGAUGE_BIN:-${CARGO_TARGET_DIR:-target}/debug/streamgauge}" ||
  status=$?
wait $simulators || status=$?
cat "$simulated"
rm "$simulated"
exit $status
