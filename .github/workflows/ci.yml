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
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: cargo-${{ hashFiles('rust-toolchain.toml', 'Cargo.lock') }}
      - uses: mamba-org/setup-micromamba@v2
      # Ubuntu forbids it by default; tests as an ordinary user need it.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # Root, because most tests create network namespaces. -E and PATH keep the runner's rustup and cargo.
      - run: sudo -E env "PATH=$PATH" "HOME=$HOME" .ci/run
      # The cache step cannot read files of root.
      - run: sudo chown -R "$USER" target ~/.cargo
        if: always()
  features:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: dev/scripts/features
  # Compares the public API with the last release.
  semver:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: |
          last=$(git describe --tags --abbrev=0 --match 'v*') || exit 0
          cargo install cargo-semver-checks --locked
          cargo semver-checks --baseline-rev "$last"
  # ./check omits the advisories, because they need the network.
  dependencies:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check
