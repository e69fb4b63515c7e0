#!/usr/bin/env bash
# Fails if a crate depends on another one that the layers do not permit (ARCHITECTURE.md, "Layers").
set -euo pipefail
cd "$(dirname "$0")/../.."
declare -A may=(
  [overlay-core]="" [overlay-gossip]="" [overlay-ipam]="" [overlay-raft]=""
  [overlay-lb]="overlay-gossip" # only for the conversions of its feature `gossip`
  [overlay-linux]="overlay-core"
  [overlay-lab]="overlay-linux"
  [swarm-state]="overlay-core overlay-ipam"
  [swarm-runtime]="overlay-linux"
  [swarm-node]="overlay-core overlay-gossip overlay-ipam overlay-lb overlay-raft overlay-linux swarm-runtime swarm-state"
  [swarm-docker]="swarm-node swarm-state overlay-ipam overlay-core"
  [gossip-tools]="*"
  [swarm-sim]="*"
  [swarm-client]=""
  [swarm-demo]="swarm-client swarm-node overlay-lab overlay-linux"
  [swarm-bench]="swarm-bin swarm-client swarm-demo overlay-core overlay-lab overlay-linux"
  [swarm-bin]="swarm-client swarm-demo swarm-docker swarm-node"
)
bad=0
for manifest in {.,linux,swarm,dev}/*/Cargo.toml; do
  crate=$(basename "$(dirname "$manifest")")
  [ -n "${may[$crate]+set}" ] || { echo "layers: $crate is not in the table of dev/scripts/layers.sh"; bad=1; continue; }
  [ "${may[$crate]}" = "*" ] && continue
  for dep in $(sed -n '/^\[dependencies\]/,/^\[/p' "$manifest" | grep -oE '^(overlay|swarm)-[a-z]+' || true); do
    case " ${may[$crate]} " in
      *" $dep "*) ;;
      *) echo "layers: $crate must not depend on $dep"; bad=1 ;;
    esac
  done
done
# Only overlay-linux may contain unsafe code.
for lib in "${!may[@]}"; do
  [ "$lib" != overlay-linux ] || continue
  root=$lib/src/lib.rs; [ -f "$root" ] || root=$lib/src/main.rs
  grep -q '^#!\[forbid(unsafe_code)\]' "$root" || { echo "layers: $root lacks #![forbid(unsafe_code)]"; bad=1; }
done
[ "$bad" = 0 ] && echo "layers: ok"
exit "$bad"
