#!/usr/bin/env bash
# Runs the long suites: the targets with `test = false` in tests/Cargo.toml, and the tests of the
# packages.
#
#   long.sh            runs the core of each, which is all but the tests in tests/outside-core
#   long.sh --all      runs every test, with all its cases and a new seed for the properties
#   long.sh --all PART...
#                      runs only these: suites, packaging, workspace, ignored, upgrade, planted
#   long.sh --check    only reports the programs that are missing
#
# They need Java 17 with Maven, Python 3, Node 20, Go, kcat, OpenSSL 3, curl and Chromium, and root
# or `unshare -rm` for the full disks. tests/packaging/run.sh needs more. The first run downloads
# clients, Kafka, Flink, Debezium and PostgreSQL into target/e2e-cache. A test whose program is
# missing is skipped, or fails if CI is set.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

all=false
case "${1-}" in
  '' | --check) ;;
  --all) all=true ;;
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
if $all; then need 'MinIO, for tiered storage in S3' minio; fi
if $all; then need 'rclone, to copy a live store' rclone; fi
need Chromium chromium chromium-browser google-chrome
need "Debian's apt-get, to download Prometheus, Alertmanager and PostgreSQL" apt-get
for library in libpq.so.5 libicui18n.so.72 libldap-2.5.so.0 libxml2.so.2; do
  PATH=$PATH:/sbin ldconfig -p 2>/dev/null | grep -F "$library" >/dev/null ||
    missing+=("$library, for Debian 12's PostgreSQL")
done
unshare -m true 2>/dev/null || unshare -rm true 2>/dev/null || missing+=('root, or unshare -rm')
while read -r what; do
  missing+=("$what, for the packages")
done < <(tests/packaging/run.sh --check)

if [ ${#missing[@]} -gt 0 ]; then
  echo 'These are missing, so the tests that need them cannot run:' >&2
  printf '  %s\n' "${missing[@]}" >&2
fi
if [ "${1-}" = --check ]; then exit $((${#missing[@]} > 0)); fi

source tests/steps.sh
# Tests run in another directory.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
program=${STREAMGAUGE_BIN:-$target/debug/streamgauge}
suites=$(awk -F'"' '/^name = / { name = $2 } /^test = false/ { print name }' tests/Cargo.toml)

all_parts="packaging ${suites//$'\n'/ } workspace ignored upgrade planted"
parts=${*:2}
for part in $parts; do
  [[ " $all_parts " = *" $part "* ]] || abort "there is no part $part; choose from: $all_parts"
done
wants() { [[ " ${parts:-$all_parts} " = *" $1 "* ]]; }

if $all; then
  export TEST_SCALE=${TEST_SCALE:-1} PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$RANDOM$RANDOM}
  export STEP_TIME_MAX=${STEP_TIME_MAX:-4h}
  echo "--- TEST_SCALE=$TEST_SCALE PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
fi

run_suite() {
  local filter options=()
  if [ "$1" = packaging ]; then
    step packaging tests/packaging/run.sh "$program"
    return
  fi
  if ! $all; then
    while read -r _ filter; do options+=(--skip "$filter"); done < <(grep "^$1 " tests/outside-core)
  fi
  # With the program named, no test calls Cargo.
  step "$1" env STREAMGAUGE_BIN="$program" cargo test --workspace --test "$1" -- "${options[@]}"
}

# Runs the suites that no other worker has taken.
work() {
  for suite in packaging $suites; do
    wants "$suite" || continue
    if mkdir "$STEPS_DIR/$suite.taken" 2>/dev/null; then
      run_suite "$suite"
    elif [ ! -d "$STEPS_DIR/$suite.taken" ]; then
      abort "cannot write to $STEPS_DIR"
    fi
  done
}

run_ignored() {
  local jars=${STREAMGAUGE_TEST_CACHE:-$target/e2e-cache}/kafka
  # The suites have fetched Kafka's log tool, if there is Java.
  if [ -d "$jars" ] || [ -n "${STEPS_DRY_RUN-}" ]; then
    step ignored env STREAMGAUGE_KAFKA_LIBS="$jars" \
      cargo test --workspace --no-fail-fast -- --ignored
  else
    skip ignored "Kafka's log tool needs Java 17 and Maven"
  fi
  step large-state cargo test --workspace --test cluster -- --ignored ten_million_keys
}

if ! step build-program cargo build --features test-util; then
  skip long-suites 'the program does not compile'
  finish
  exit
fi
step build-suites cargo build --workspace --keep-going --test '*'

# The suites wait about half of their time. A lock in src/cluster.rs allows one cluster at a time.
work &
work &
if $all; then
  # Properties and simulations need no real time, so they use that in which the suites wait.
  wants workspace && step cargo-test nice -n 10 cargo test --workspace --no-fail-fast
  wait
  wants ignored && run_ignored &
  # These two build the broker again, each in a directory of its own.
  wants upgrade && step upgrade tests/releases/earlier.sh upgrade &
  wants planted && step planted-bugs nice -n 19 tests/simulation/planted-bugs.sh \
    acknowledged-before-sync duplicates-appended brokers/markers-tried-once
fi
finish
