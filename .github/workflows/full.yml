name: Full
on:
  schedule:
    - cron: "17 3 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        part: [booted, engines, fast_path, kernels, targets, upgrade, variants, scenarios, seeds]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade starts from the last release
      - uses: ./.github/actions/debian
        with:
          command: .ci/full ${{ matrix.part }}
