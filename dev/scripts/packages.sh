#!/usr/bin/env bash
# Packages all crates as for crates.io, and compiles the first example of each README, as printed, the two examples
# of the main README, the embedding guide's program and test, and swarm-bin against the packages only.
# Writes to `target/packages`.
set -euo pipefail
cd "$(dirname "$0")/../.."
dir=$PWD/target/packages
rm -f target/package/*.crate
product=$(dev/scripts/crates --product | sed 's/ .*//; s/^/--package=/')
# Its warnings are about missing addresses and excluded tests.
log=$(cargo package --quiet $product --no-verify --allow-dirty 2>&1) || { echo "$log" >&2; exit 1; }
rm -rf "$dir/crates" "$dir/examples"
mkdir -p "$dir/crates" "$dir/examples"
printf '[workspace]\nmembers = ["examples/*", "crates/swarm-bin-*"]\nresolver = "3"\n\n[patch.crates-io]\n' >"$dir/Cargo.toml"
for package in target/package/*.crate; do
  tar -xzmf "$package" -C "$dir/crates" # with the time of the archive, cargo would not see changes
done
# Prints the Nth code block with this language, without the fences.
code_block() { awk -v start='```'"$1" -v n="$2" '/^```/ { inside = index($0, start) == 1 && ++count == n; next } inside' "$3"; }
# Creates a package with this name. Its dependencies are read from standard input.
new_example() {
  mkdir -p "$dir/examples/$1/src"
  { printf '[package]\nname = "%s-example"\nedition = "2024"\n\n' "$1"; cat; } >"$dir/examples/$1/Cargo.toml"
}
for crate in "$dir"/crates/*; do
  name=$(basename "$crate" | sed -E 's/-[0-9.]+$//')
  echo "$name = { path = \"crates/$(basename "$crate")\" }" >>"$dir/Cargo.toml"
  grep -q '^```toml' "$crate/README.md" || continue
  code_block toml 1 "$crate/README.md" | new_example "$name"
  code_block rust 1 "$crate/README.md" >"$dir/examples/$name/src/main.rs"
done
# Makes a package of the example of a crate. It may use all dependencies of that crate and of its tests.
copy_example() {
  local crate
  crate=$(echo "$dir/crates/$1"-[0-9]*)
  {
    printf '[dependencies]\n%s = "*"\n\n' "$1"
    # The manifest of a package has a table for each dependency. That of the tests has more features, and wins.
    awk '/^\[/ { name = "" }
      /^\[(dev-)?dependencies\./ { name = $0; sub(/dev-/, "", name); table[name] = ""; next }
      name != "" && !/^optional/ { table[name] = table[name] $0 "\n" }
      END { for (name in table) printf "%s\n%s", name, table[name] }' "$crate/Cargo.toml"
  } | new_example "$2"
  cp "$crate/examples/$2.rs" "$dir/examples/$2/src/main.rs"
}
copy_example overlay-dataplane three_hosts
copy_example swarm-node functions

# The guide promises that the stable API is enough for its functions and its three-node test.
{ code_block toml 1 swarm/swarm-node/README.md; echo 'tempfile = "3"'; } | new_example guide
{
  echo '#![allow(dead_code, unused_imports)]'
  echo 'use {std::{fs, io, path::Path, time::Duration}, swarm_node::{diagnosis::TraceRequest, store::*, *}, tokio::time::timeout};'
  awk '/^```/ { inside = $0 == "```rust"; next } inside' docs/embedding.md docs/embedding-operations.md
  code_block rust 1 docs/embedding-tests.md
} >"$dir/examples/guide/src/lib.rs"

cp Cargo.lock "$dir/Cargo.lock" # the tested versions of the dependencies
CARGO_TARGET_DIR=$PWD/target cargo check --quiet --workspace --manifest-path "$dir/Cargo.toml"
echo "packages: ok"
