name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: rustup toolchain install
      # Ubuntu forbids user namespaces by default, and the tests need them.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # As on a contributor's machine: without CI, whatever needs a missing program is skipped. The Debian job skips nothing.
      - run: env -u CI ./check
  debian:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/debian
        with:
          command: .ci/run
  base-crates:
    strategy:
      fail-fast: false
      matrix:
        # On Apple Silicon, overlay-raft needs a protoc that the runners do not have.
        os: [macos-15-intel, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults:
      run:
        shell: bash
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
      - run: rustup toolchain install
      # Without CI, the tests that need Linux or serf are reported as ignored.
      - run: env -u CI cargo test --all-features -p overlay-core -p overlay-gossip -p overlay-ipam -p overlay-lb -p overlay-raft
  semver:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the API is compared with that of the last release
      - run: rustup toolchain install
      - run: cargo install cargo-semver-checks --locked
      - run: dev/scripts/semver
  # ./check omits the advisories, because they need the network.
  dependencies:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check
