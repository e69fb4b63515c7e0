#!/usr/bin/env bash
# Packages all crates as for crates.io, and compiles the first example of each README, as printed, both orchestrators and
# swarm-bin against the packages only. Writes to `target/packages`.
set -euo pipefail
cd "$(dirname "$0")/.."
dir=$PWD/target/packages
rm -f target/package/*.crate
cargo package --quiet --workspace --exclude swarm-sim --no-verify --allow-dirty 2>&1 | { grep -A4 '^error' || true; }
rm -rf "$dir/crates" "$dir/examples"
mkdir -p "$dir/crates" "$dir/examples"
printf '[workspace]\nmembers = ["examples/*", "crates/swarm-bin-*"]\nresolver = "3"\n\n[patch.crates-io]\n' >"$dir/Cargo.toml"
for package in target/package/*.crate; do
  tar -xzmf "$package" -C "$dir/crates" # with the time of the archive, cargo would not see changes
done
for crate in "$dir"/crates/*; do
  name=$(basename "$crate" | sed -E 's/-[0-9.]+$//')
  echo "$name = { path = \"crates/$(basename "$crate")\" }" >>"$dir/Cargo.toml"
  grep -q '^```toml' "$crate/README.md" || continue
  example=$dir/examples/$name
  mkdir -p "$example/src"
  printf '[package]\nname = "%s-example"\nedition = "2024"\n\n' "$name" >"$example/Cargo.toml"
  # The first code blocks with these languages, without the fences.
  sed -n '/^```toml/,/^```$/{/^```/!p;/^```$/q}' "$crate/README.md" >>"$example/Cargo.toml"
  sed -n '/^```rust/,/^```$/{/^```/!p;/^```$/q}' "$crate/README.md" >"$example/src/main.rs"
done
example=$dir/examples/orchestrators
mkdir -p "$example/src/bin"
cp "$dir"/crates/{overlay-lab-*/examples/orchestrator.rs,swarm-node-*/examples/functions.rs} "$example/src/bin"
{
  printf '[package]\nname = "orchestrators"\nedition = "2024"\n\n[dependencies]\n'
  printf '%s = "*"\n' overlay-{core,gossip,ipam,lab,lb,linux} swarm-{node,state} ipnet serde_json tempfile tokio
} >"$example/Cargo.toml"
cp Cargo.lock "$dir/Cargo.lock" # the tested versions of the dependencies, which are compiled already
CARGO_TARGET_DIR=$PWD/target cargo check --quiet --workspace --manifest-path "$dir/Cargo.toml"
echo "packages: ok"
