name: Fuzz
on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
      # A cache entry cannot be overwritten, so each run saves its corpus under a new key and restores the latest one.
      - uses: actions/cache@v6
        with:
          path: target/fuzz/*/corpus
          key: fuzz-corpus-${{ github.run_id }}
          restore-keys: fuzz-corpus-
      - run: rustup toolchain install nightly --profile minimal
      - run: cargo install cargo-fuzz --locked
      - run: dev/scripts/fuzz
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: fuzz-failures
          path: |
            target/fuzz/*/log
            target/fuzz/*/crash-*
            target/fuzz/*/oom-*
            target/fuzz/*/timeout-*
