#!/usr/bin/env bash
# Runs the long suites: the targets with `test = false` in tests/Cargo.toml, and the tests of the
# packages.
#
#   long.sh            runs the core of each, which tests/core lists
#   long.sh --all      runs every test that has not yet passed on this commit, with all its cases
#   long.sh --all PART...
#                      runs only these: a suite, packaging, lost-shard, workspace, ignored,
#                      large-state, upgrade, machine, planted
#   long.sh --check    only reports the programs that are missing
#
# They need Java 25 with Maven, Python 3.14, Node 26, Go 1.27, kcat, OpenSSL 3, curl and Chromium,
# and root or `unshare -rm` for the full disks. tests/packaging and tests/machine need more.
# The first run downloads clients, Kafka, Flink, Debezium and PostgreSQL into target/e2e-cache. A
# test whose program is missing is skipped, or fails if CI is set.
#
# --all keeps a record for each commit in TEST_RECORD_DIR, by default target/records. It gives the
# suites the optimised program, unless STREAMGAUGE_BIN names another.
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
need 'Java 25' java
need Maven mvn
need 'Python 3' python3
need 'Node 26 with npm' npm
need Go go
need kcat kcat kafkacat
need 'OpenSSL 3' openssl
need curl curl
if $all; then need 'MinIO, for tiered storage in S3' minio; fi
if $all; then need 'rclone, to copy a live store' rclone; fi
need Chromium chromium chromium-browser google-chrome
if $all; then need Firefox firefox-esr firefox; fi
need "Debian's apt-get, to download Prometheus, Alertmanager and PostgreSQL" apt-get
for library in libpq.so.5 libicui18n.so.72 libldap-2.5.so.0 libxml2.so.2; do
  PATH=$PATH:/sbin ldconfig -p 2>/dev/null | grep -F "$library" >/dev/null ||
    missing+=("$library, for Debian 12's PostgreSQL")
done
unshare -m true 2>/dev/null || unshare -rm true 2>/dev/null || missing+=('root, or unshare -rm')
while read -r what; do
  missing+=("$what, for the packages")
done < <(tests/packaging/run.sh --check)
if [ $# -gt 0 ]; then
  while read -r what; do
    missing+=("$what, for the virtual machine of --all")
  done < <(tests/machine/run.sh --check)
fi

if [ ${#missing[@]} -gt 0 ]; then
  echo 'These are missing, so the tests that need them cannot run:' >&2
  printf '  %s\n' "${missing[@]}" >&2
fi
if [ "${1-}" = --check ]; then exit $((${#missing[@]} > 0)); fi

source tests/steps.sh
source tests/record.sh
# Tests run in another directory.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
unoptimised=${STREAMGAUGE_BIN:-$target/debug/streamgauge}
optimised=${STREAMGAUGE_BIN:-$target/release/streamgauge}
mapfile -t suites < <(
  awk -F'"' '/^name = / { name = $2 } /^test = false/ { print name }' tests/Cargo.toml
)
all_parts=(packaging "${suites[@]}" lost-shard workspace ignored large-state upgrade machine planted)
# Each test executable of --all runs through resume.sh, which records its results.
cargo_test=(cargo test --workspace --config "target.'cfg(all())'.runner='tests/resume.sh'")
# Only an unoptimised program can be told to panic, so this test of `durability` runs on its own.
lost_shard=lost_shard::
lost_shard+=a_broker_whose_shard_panics_ends_with_a_code_of_its_own_and_can_be_started_again

# work COMMAND NAME...: calls the command with each name that no other worker has taken.
# Two workers share the suites, which wait about half of their time. A lock in src/cluster.rs allows
# one cluster at a time.
work() {
  local name
  for name in "${@:2}"; do
    if mkdir "$STEPS_DIR/$name.taken" 2>/dev/null; then
      "$1" "$name"
    elif [ ! -d "$STEPS_DIR/$name.taken" ]; then
      abort "cannot write to $STEPS_DIR"
    fi
  done
}

# build_program STEP OPTION...
build_program() {
  if [ -n "${STREAMGAUGE_BIN-}" ] || step "$1" cargo build "${@:2}"; then return; fi
  skip long-suites 'the program does not compile'
  return 1
}

build_suites() { step build-suites nice -n 10 cargo build --workspace --keep-going --test '*'; }

run_core() {
  build_program build-program --features test-util || return
  build_suites &
  run_core_of packaging
  wait
  work run_core_of "${suites[@]}" &
  work run_core_of "${suites[@]}"
}

run_core_of() {
  local name line names=() variables=() patterns=()
  while read -r line; do
    if [[ $line = *=* ]]; then variables+=("$line"); else names+=("$line"); fi
  done < <(
    awk -v head="[$1]" '/^\[/ { is_inside = $0 == head; next } is_inside && /^[^#]/' tests/core
  )
  if [ ${#names[@]} = 0 ]; then
    fail "$1" "tests/core lists no test of $1"
  elif [ "$1" = packaging ]; then
    # unittest takes a pattern without a wildcard as a part of a name.
    for name in "${names[@]}"; do patterns+=(-k "*$name"); done
    step packaging tests/packaging/run.sh "$unoptimised" "${patterns[@]}"
  else
    # With the program named, no test calls Cargo.
    step "$1" env STREAMGAUGE_BIN="$unoptimised" "${variables[@]}" \
      cargo test --workspace --test "$1" -- --exact "${names[@]}"
  fi
}

# run_all PART...
run_all() {
  local part
  for part in "$@"; do
    if has_passed "$part"; then carry_over "$part"; else pending+=("$part"); fi
  done
  if is_pending packaging; then build_program build-program --features test-util || return; fi
  if is_pending "${suites[@]}" large-state upgrade machine; then
    build_program build-optimised --release || return
    build_suites
  fi
  work run_part packaging "${suites[@]}" lost-shard &
  work run_part packaging "${suites[@]}" lost-shard &
  # Properties and simulations need no real time, so they use that in which the suites wait.
  run_part workspace
  wait
  {
    run_part large-state
    run_part upgrade
    run_part machine
  } &
  run_part ignored
  run_part planted
}

# is_pending PART...: succeeds if this run has yet to run any of these parts.
is_pending() {
  local part
  for part in "$@"; do
    if [[ " ${pending[*]} " = *" $part "* ]]; then return; fi
  done
  return 1
}

run_part() {
  is_pending "$1" || return 0
  local command jars=$target/kafka-log-tool on_optimised=(env STREAMGAUGE_BIN="$optimised")
  # Without the variable, the tests build the unoptimised program, which some of them expect.
  local on_unoptimised=(env -u STREAMGAUGE_BIN)
  case $1 in
    packaging) command=(tests/packaging/run.sh "$unoptimised") ;;
    durability)
      command=("${on_optimised[@]}" "${cargo_test[@]}" --test durability -- --skip "$lost_shard")
      ;;
    lost-shard)
      command=("${on_unoptimised[@]}" "${cargo_test[@]}" --test durability -- "$lost_shard")
      ;;
    workspace) command=("${on_unoptimised[@]}" nice -n 10 "${cargo_test[@]}" --no-fail-fast) ;;
    ignored)
      if ! command -v mvn >/dev/null && [ -z "${STEPS_DRY_RUN-}" ]; then
        skip ignored "Kafka's log tool needs Java 25 and Maven"
        return
      fi
      step fetch-log-tool mvn -q -B -f tests/clients/java/pom.xml \
        dependency:copy-dependencies -DoutputDirectory="$jars"
      command=(env STREAMGAUGE_KAFKA_LIBS="$jars" nice -n 10 "${cargo_test[@]}" --no-fail-fast)
      command+=(-- --ignored)
      ;;
    large-state)
      command=("${on_optimised[@]}" "${cargo_test[@]}" --test cluster -- --ignored)
      command+=(large_state::ten_million_keys_are_exact_through_twenty_kills)
      ;;
    # These three build the broker again: the last release, or with planted bugs.
    machine) command=("${on_optimised[@]}" tests/machine/run.sh) ;;
    upgrade) command=("${on_optimised[@]}" tests/releases/earlier.sh upgrade) ;;
    planted)
      command=(nice -n 19 tests/simulation/planted-bugs.sh acknowledged-before-sync)
      command+=(duplicates-appended brokers/markers-tried-once)
      ;;
    *) command=("${on_optimised[@]}" "${cargo_test[@]}" --test "$1") ;;
  esac
  step "$1" "${command[@]}"
  may_record || return 0
  case $(result_of "$1") in
    passed) echo "passed $1" >>"$RECORD_FILE" ;;
    FAILED) echo "failed $1" >>"$RECORD_FILE" ;;
  esac
}

if ! $all; then
  run_core
  finish
  exit
fi

parts=("${@:2}") pending=()
for part in "${parts[@]}"; do
  [[ " ${all_parts[*]} " = *" $part "* ]] ||
    abort "there is no part $part; choose from: ${all_parts[*]}"
done
if [ ${#parts[@]} = 0 ]; then parts=("${all_parts[@]}"); fi
records=$(realpath -m "${TEST_RECORD_DIR:-$target/records}")
open_record "$records" || abort "cannot write to $records"
export STEP_TIME_MAX=${STEP_TIME_MAX:-4h}
echo "--- TEST_SCALE=$TEST_SCALE PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
echo "--- record: ${RECORD_FILE:-none, since $unrecorded}"
run_all "${parts[@]}"
finish
status=$?
print_verdict "${all_parts[@]}"
exit $status
