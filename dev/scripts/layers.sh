#!/usr/bin/env bash
# Fails if a crate depends on another one that the layers do not permit (ARCHITECTURE.md, "Layers"), or
# if the modules inside a crate import each other or a folder above them (dev/scripts/imports).
set -euo pipefail
cd "$(dirname "$0")/../.."

# What each crate of the product may depend on. Crates in dev/ and examples/ may depend on all others.
declare -A may=(
  [overlay-core]="" [overlay-gossip]="" [overlay-ipam]="" [overlay-lb]="" [overlay-raft]=""

  [overlay-linux]="overlay-core"
  [overlay-dataplane]="overlay-core overlay-lb overlay-linux"
  [overlay-lab]="overlay-linux"

  [swarm-io]=""
  [swarm-state]="overlay-core overlay-ipam overlay-lb"
  [swarm-api]="overlay-core overlay-ipam swarm-state"
  [swarm-diagnosis]="overlay-core overlay-gossip overlay-linux overlay-dataplane swarm-io swarm-state"
  [swarm-runtime]="overlay-linux swarm-io swarm-state swarm-api"
  [swarm-node]="overlay-core overlay-gossip overlay-raft overlay-linux overlay-dataplane swarm-io swarm-state swarm-runtime swarm-diagnosis"
  [swarm-dashboard]="swarm-io swarm-state swarm-node"
  [swarm-docker]="overlay-core overlay-linux swarm-dashboard swarm-io swarm-state swarm-api swarm-runtime swarm-node"
  [swarm-client]="swarm-state swarm-api swarm-node"
  [swarm-plugins]="swarm-state swarm-node swarm-client"
  [swarm-demo]="overlay-linux overlay-dataplane overlay-lab swarm-state swarm-api swarm-diagnosis swarm-runtime swarm-node swarm-dashboard swarm-docker swarm-client"

  [swarm-bin]="overlay-linux swarm-io swarm-runtime swarm-node swarm-dashboard swarm-docker swarm-client swarm-plugins swarm-demo"
)

dev/scripts/imports-test

crates=$(dev/scripts/crates)
declare -A folder_of
while read -r crate folder; do folder_of[$crate]=$folder; done <<<"$crates"

bad=0
complain() { echo "layers: $*"; bad=1; }

# Prints the crates of the workspace that a crate has as dependencies of these kinds.
dependencies() {
  cargo tree -p "$1" --edges "$2" --all-features --depth 1 --prefix none | tail -n +2 | while read -r name _; do
    if [ -n "${folder_of[$name]:-}" ]; then echo "$name"; fi
  done
}

while read -r crate folder; do
  dev/scripts/imports "$folder" || complain "the imports inside $crate break the rules in dev/scripts/imports"

  if [[ $folder == dev/* || $folder == examples/* ]]; then
    grep -q '^publish = false' "$folder/Cargo.toml" || complain "$folder/Cargo.toml lacks publish = false"
    continue
  fi
  if [ -z "${may[$crate]+set}" ]; then
    complain "$crate is not in the table of dev/scripts/layers.sh"
    continue
  fi

  used=$(dependencies "$crate" normal,build)
  for dependency in $used; do
    [[ " ${may[$crate]} " == *" $dependency "* ]] || complain "$crate must not depend on $dependency"
  done

  used_by_tests=$(dependencies "$crate" dev)
  for dependency in $used_by_tests; do
    [[ $crate != overlay-* || $dependency != swarm-* ]] || complain "tests and examples of $crate must not use $dependency"
  done

  # Only overlay-linux may contain unsafe code.
  root=$folder/src/lib.rs
  [ -f "$root" ] || root=$folder/src/main.rs
  [ "$crate" = overlay-linux ] || grep -q '^#!\[forbid(unsafe_code)\]' "$root" || complain "$root lacks #![forbid(unsafe_code)]"
done <<<"$crates"

# An internal crate may change in any release, so it warns its readers, and our other crates require its exact version.
internal=$(dev/scripts/crates --internal)
while read -r crate folder; do
  grep -q "^$crate = .*version = \"=" Cargo.toml || complain "Cargo.toml must pin the internal crate $crate with version = \"=...\""
  grep -qi '^description = .*internal' "$folder/Cargo.toml" || complain "the description of $crate must say that it is internal"
  grep -qi 'internal.*semver' "$folder/README.md" || complain "$folder/README.md must say that it is internal and exempt from semver"
  [ ! -e "api/$crate.txt" ] || complain "$crate is internal; remove api/$crate.txt"
done <<<"$internal"

# Users get our dependencies from the registry, so we must build with the same ones (docs/decisions/0002).
unpublished=$(git grep -nE '^\[(patch|replace)|\bgit *= *"' -- '*Cargo.toml' '*.cargo/config.toml' || true)
[ -z "$unpublished" ] || complain "depend on published crates instead of"$'\n'"$unpublished"

# The tests reuse the demo's build only if they enable no further feature in it.
features() { cargo tree --workspace --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u; }
rebuilt=$(comm -23 <(features --edges no-dev) <(features))
[ -z "$rebuilt" ] || complain "add the features that tests enable in these packages to dev/workspace-features"$'\n'"$rebuilt"

# These crates run inside other programs, so their tasks need an owner (swarm-io). The supervisor of a node is the root of that tree.
detached=$(git grep -nE 'tokio::spawn\(|spawn_blocking\(|block_in_place\(' -- swarm/swarm-{diagnosis,node,runtime}/src daemon/swarm-{docker,dashboard}/src |
  grep -v 'tokio::spawn(supervisor.run()' || true)
[ -z "$detached" ] || complain "use a TaskGroup or swarm_io::blocking instead of"$'\n'"$detached"

# A rename is durable only after an fsync of its directory. The listed files either do that, or hold state that a power cut voids.
renames=$(git grep -l 'fs::rename(' -- '*/src/*.rs' ':!dev' ':!swarm/swarm-runtime' ':!swarm/swarm-io/src/files/sync.rs' \
  ':!'swarm/swarm-node/src/worker/{incremental_file,attachments/records}.rs \
  ':!linux/overlay-dataplane/src/kernel/port_history.rs' ':!daemon/swarm-client/src/private_file.rs' ':!daemon/swarm-plugins/src/install/files.rs' || true)
[ -z "$renames" ] || complain "use swarm_io::files::sync::rename instead of fs::rename in"$'\n'"$renames"

[ "$bad" = 0 ] && echo "layers: ok"
exit "$bad"
