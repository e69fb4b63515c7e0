#!/usr/bin/env bash
# Packages all crates as for crates.io, and compiles the first example of each README, as printed, both orchestrators and
# swarm-bin against the packages only, with the oldest supported Rust if it is installed. Writes to `target/packages`.
set -euo pipefail
cd "$(dirname "$0")/../.."
dir=$PWD/target/packages
rm -f target/package/*.crate
cargo package --quiet --workspace --exclude gossip-tools --exclude swarm-sim --no-verify --allow-dirty 2>&1 | { grep -A4 '^error' || true; }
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
code_block toml 2 "$dir"/crates/overlay-lab-*/README.md | new_example orchestrator
cp "$dir"/crates/overlay-lab-*/examples/orchestrator.rs "$dir/examples/orchestrator/src/main.rs"
{
  echo '[dependencies]'
  printf '%s = "*"\n' overlay-lab swarm-{node,state} ipnet serde_json tempfile
  echo 'tokio = { version = "1", features = ["rt-multi-thread"] }'
} | new_example functions
cp "$dir"/crates/swarm-node-*/examples/functions.rs "$dir/examples/functions/src/main.rs"
cp Cargo.lock "$dir/Cargo.lock" # the tested versions of the dependencies
cargo=dev/scripts/cargo-msrv
$cargo --version >/dev/null 2>&1 || cargo=cargo
CARGO_TARGET_DIR=$PWD/target $cargo check --quiet --workspace --manifest-path "$dir/Cargo.toml"
echo "packages: ok with $($cargo --version)"
