#!/usr/bin/env bash
# Plants bugs, one after the other, and runs the simulator until it finds the bug. If a checker finds
# nothing, that proves something only if it would have found these bugs.
#
#   planted-bugs.sh [bug…]     plants the patches of planted/ with these names, or all of them; bugs in
#                              brokers/ are for the simulation of whole brokers, those in alerts/ for its
#                              scenario of alerts, those in routing/ for that of routes, those in tiers/ for
#                              that of tiered storage, those in shares/ for that of share groups, those in
#                              jobs/ for that of the job runtime, and those in groups/ for that of consumer
#                              groups; those in restores/ are for that of restored clusters, and those in shops/
#                              for that of pages through faults of the cluster; those in values/ are for the
#                              properties that a row is the same in every format
#
# The simulator tries SEEDS (default 300) seeds for each bug, for at most SECONDS_MAX (default 240).
# The script works on a copy of the tree with its uncommitted changes, and builds in PLANTED_TARGET_DIR
# (default target/planted). The exit status is 1 if a bug was not found.
set -euo pipefail
root=$(git -C "$(dirname "$0")" rev-parse --show-toplevel)
patches=$root/tests/simulation/planted
seeds=${SEEDS:-300}
export CARGO_TARGET_DIR=${PLANTED_TARGET_DIR:-$root/target/planted}
export CARGO_INCREMENTAL=1 CARGO_PROFILE_DEV_CODEGEN_UNITS=256

bugs=("$@")
if [ $# = 0 ]; then
  while read -r patch; do bugs+=("${patch%.patch}"); done < <(cd "$patches" && ls *.patch alerts/*.patch brokers/*.patch groups/*.patch jobs/*.patch restores/*.patch routing/*.patch shares/*.patch shops/*.patch tiers/*.patch values/*.patch)
fi

copy=$(mktemp -d)
trap 'git -C "$root" worktree remove --force "$copy/tree"; rm -rf "$copy"' EXIT
# Include uncommitted changes.
commit=$(git -C "$root" stash create)
git -C "$root" worktree add --quiet --detach "$copy/tree" "${commit:-HEAD}"
cd "$copy/tree"

missed=0
printf '%-42s %9s  %s\n' bug seeds 'what the simulator said'
for bug in "${bugs[@]}"; do
  git checkout --quiet .
  git apply "$patches/$bug.patch"
  case $bug in
    jobs/order-*) target=(-p streamgauge-engine-tests --lib) filter=spellings::any_order ;;
    jobs/run-*) target=(-p streamgauge-jobs --lib) filter=tests::runs::results_are ;;
    jobs/stages-*) target=(-p streamgauge-jobs --lib) filter=tests::stages ;;
    jobs/ahead-*) target=(-p streamgauge-jobs --lib) filter=tests::backlogs ;;
    jobs/lookup-*) target=(-p streamgauge-jobs --lib) filter=tests::lookups ;;
    jobs/in-place-*) target=(-p streamgauge-jobs --lib) filter=tests::in_place ;;
    jobs/convergence-*) target=(-p streamgauge-jobs --lib) filter=tests::convergence ;;
    jobs/wake-*) target=(-p streamgauge-jobs --lib) filter=tests::wake_ups ;;
    jobs/covers-*) target=(-p streamgauge-jobs --lib) filter=tests::lost_batches ;;
    jobs/*) target=(-p streamgauge-jobs --lib) filter=tests::trees ;;
    values/parquet-*) target=(-p streamgauge-files --lib) filter=the_same_row ;;
    values/*) target=(-p streamgauge-engine-tests --lib) filter=the_same_row ;;
    groups/*) target=(-p streamgauge-coordinators --lib) filter=consumer::simulation ;;
    alerts/*) target=(--workspace --test simulation-brokers) filter=receivers_hear ;;
    routing/*) target=(--workspace --test simulation-brokers) filter=alerts_follow ;;
    restores/*) target=(--workspace --test simulation-brokers) filter=restored_jobs ;;
    shares/*) target=(--workspace --test simulation-brokers) filter=shared_records ;;
    shops/*) target=(--workspace --test simulation-brokers) filter=counts_and_pages ;;
    tiers/*) target=(--workspace --test simulation-brokers) filter=tiered_records ;;
    brokers/*) target=(--workspace --test simulation-brokers) filter=whatever_fails ;;
    *) target=(--workspace --test simulation) filter=whatever_fails ;;
  esac
  if ! cargo test --quiet "${target[@]}" --no-run >"$copy/build" 2>&1; then
    cat "$copy/build" >&2
    exit 2
  fi
  unset SIMULATION_PAIRS
  [ "${bug#witness-}" = "$bug" ] || export SIMULATION_PAIRS=1
  code=0
  RUST_BACKTRACE=0 SIMULATION_SEEDS=$seeds JOBS_SEEDS=$seeds SPELLINGS_SEEDS=$seeds GROUPS_SEEDS=$seeds \
    timeout "${SECONDS_MAX:-240}" \
    cargo test --quiet "${target[@]}" -- --nocapture --include-ignored "$filter" \
    >"$copy/run" 2>&1 || code=$?
  # Two simulators print each seed before they run it.
  if [ $code = 101 ] && seed=$(grep -Eo '(SIMULATION|ALERTS|RESTORES|ROUTING|SHARES|SHOPS|TIERS|JOBS|GROUPS|SPELLINGS)_SEED=[0-9]*' "$copy/run" |
    if [[ $bug != groups/* && $bug != jobs/order-* ]]; then sed -n 1p; else tail -1; fi); then
    found=$((${seed#*=} + 1))
    said=$(grep -A3 -m1 'panicked at' "$copy/run" | sed -e 1d -e '/^note/d' -e '/simulation failed/d' |
      tr -s '\n ' ' ' | cut -c1-110)
  elif [ $code = 101 ] && passed=$(grep -Eo -m1 'successes: [0-9]+' "$copy/run"); then
    found=$((${passed#*: } + 1)) said=$(grep -m1 'Test failed' "$copy/run" | cut -c1-110)
  elif [ $code = 124 ]; then
    found='-' said='nothing before the time was up' missed=1
  else
    found='-' said="nothing in $seeds seeds" missed=1
  fi
  printf '%-42s %9s  %s\n' "$bug" "$found" "$said"
done
exit $missed
