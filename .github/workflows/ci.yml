# Runs the checks that every change must pass. CONTRIBUTING.md describes them.
name: ci

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    # The tests download Debian 12's programs, and need root to mount disks and to create
    # namespaces. An init process reaps the children of the processes that they kill.
    container: { image: "rust:1.100-bookworm", options: --privileged --init --shm-size=1g }
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with: { go-version: "1.27", cache: false }
      - uses: actions/setup-node@v4
        with: { node-version: 26 }
      - uses: actions/setup-java@v4
        with: { distribution: temurin, java-version: 25 }
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      # tests/packaging/run.sh gets Helm and Docker Compose with micromamba.
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none, micromamba-binary-path: /usr/local/bin/micromamba }
      - name: Install the runtimes
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          apt-get update
          apt-get install -y --no-install-recommends \
            maven procps libpq5 libicu72 libldap-2.5-0 libxml2
      - run: .ci/run
