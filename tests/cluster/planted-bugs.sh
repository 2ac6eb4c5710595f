#!/usr/bin/env bash
# Plants bugs in real brokers, one after the other, and runs the checked histories until one finds the
# bug. If a checker finds nothing, that proves something only if it would have found these bugs.
#
#   planted-bugs.sh [bug…]     plants the patches of tests/simulation/planted/ with these names; by
#                              default those below, which can be noticed from outside
#
# The three histories take turns, at most RUNS (default 6) times for a bug. Each has random faults for
# CLUSTER_SECONDS (default 90). The script works on a copy of the tree with its uncommitted changes.
# Brokers are built in PLANTED_TARGET_DIR (default target/planted) and kept there; BUILD_ONLY=1 only
# builds them. The exit status is 1 if a bug was not found.
set -euo pipefail
root=$(git -C "$(dirname "$0")" rev-parse --show-toplevel)
patches=$root/tests/simulation/planted
target=${PLANTED_TARGET_DIR:-$root/target/planted}
seconds=${CLUSTER_SECONDS:-90}
runs=${RUNS:-6}
histories=(
  a_history_through_kills_and_stops_is_true
  a_history_through_cut_links_is_true
  a_history_through_moves_of_replicas_is_true
)
# Bugs that need a loss of power or a lying disk cannot be noticed after kill -9; the simulator finds them.
bugs=(answered-before-commit high-watermark-past-commit serves-before-first-commit deposed-leader-answers
  follower-does-not-truncate duplicates-appended followers-forget-producers)
[ $# = 0 ] || bugs=("$@")

cd "$root"
cargo test --quiet --workspace --test cluster --no-run
copy=$(mktemp -d)
trap 'git -C "$root" worktree remove --force "$copy/tree"; rm -rf "$copy"' EXIT
# Include uncommitted changes.
commit=$(git stash create)
git worktree add --quiet --detach "$copy/tree" "${commit:-HEAD}"

missed=0
printf '%-34s %5s %8s  %s\n' bug runs seconds 'what the checker said'
for bug in "${bugs[@]}"; do
  broker=$target/streamgauge-$bug
  (
    cd "$copy/tree"
    git checkout --quiet .
    git apply "$patches/$bug.patch"
    if ! CARGO_INCREMENTAL=1 CARGO_PROFILE_DEV_CODEGEN_UNITS=256 \
      CARGO_TARGET_DIR=$target cargo build --quiet --workspace --bins >"$copy/build" 2>&1; then
      cat "$copy/build" >&2
      exit 2
    fi
    cp "$target/debug/streamgauge" "$broker"
  )
  [ -z "${BUILD_ONLY:-}" ] || continue
  begun=$SECONDS said=''
  for ((run = 1; run <= runs; run++)); do
    if ! STREAMGAUGE_BIN=$broker RUST_BACKTRACE=0 CLUSTER_SECONDS=$seconds CLUSTER_SEED=$run \
      timeout $((seconds + 600)) cargo test --quiet --workspace --test cluster -- \
      --exact "${histories[(run - 1) % ${#histories[@]}]}" --nocapture >"$copy/run" 2>&1; then
      cp "$copy/run" "$target/$bug.out"
      # The reason, and the anomalies in it.
      said=$(grep -A5 -m1 'panicked at' "$copy/run" | sed -e 1d -e '/^note/d' | tr -s '\n ' ' ' | cut -c1-150)
      said=${said:-the time was up}
      break
    fi
  done
  if [ -n "$said" ]; then
    printf '%-34s %5s %8s  %s\n' "$bug" "$run" $((SECONDS - begun)) "$said"
  else
    printf '%-34s %5s %8s  %s\n' "$bug" - $((SECONDS - begun)) 'nothing'
    missed=1
  fi
done
exit $missed
