# Builds the downloads for a tag, and attaches them to a draft release for the owner to publish.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  artifacts:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: |
          sudo apt-get update
          sudo apt-get install -y gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
          rustup toolchain install
          rustup target add aarch64-unknown-linux-gnu
      # The binaries are tested in a user namespace, which Ubuntu forbids by default.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: dev/scripts/dist
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes target/artifacts/*
        env:
          GH_TOKEN: ${{ github.token }}
