#!/usr/bin/env bash
# Makes docs/images/demo.png: the web page of a demo with a node that has lost its power, and a blocked link.
# Needs chromium, curl, and target/debug/swarm-bin or SWARM_BIN.
set -euo pipefail
cd "$(dirname "$0")/../.."
program=${SWARM_BIN:-target/debug/swarm-bin}

dir=$(mktemp -d)
trap 'TMPDIR=$dir "$program" demo-stop; rm -rf "$dir"' EXIT
demo=$(TMPDIR=$dir "$program" demo --keep --nodes 6 --engine none --requests 2 --timeout 180 --json)
url=$(sed -E 's/.*"web_url":"([^"]*)".*/\1/' <<<"$demo")

swarm() { "$program" -H "unix://$(echo "$dir"/swarm-demo.*)/master/docker.sock" "$@" >/dev/null; }
api() { curl -fsS --oauth2-bearer "${url#*token=}" "${@:2}" "${url%\?*}api/$1"; }

swarm network create frontend
swarm network create backend
swarm service create --name web --replicas 7 --network frontend --publish 8081:8080 hello
swarm service create --name api --replicas 6 --network frontend --network backend hello
swarm service create --name cache --replicas 4 --network backend hello
swarm service create --name db --network backend hello

api demo --json '{"action":"power_off","node":"node04"}' >/dev/null
api demo --json '{"action":"block","nodes":["node01","node02"]}' >/dev/null
for _ in $(seq 60); do
  [[ $(api diagnosis) == *4789* && $(api overview) != *'"starting"'* ]] && break
  sleep 1
done

options=(--headless --disable-gpu --no-first-run --disable-background-networking --disable-component-update --disable-sync
  --hide-scrollbars --user-data-dir="$dir/profile" --window-size=1360,940 --virtual-time-budget=2500 --force-prefers-reduced-motion)
[ "$(id -u)" -ne 0 ] || options+=(--no-sandbox) # chromium does not start as root otherwise
chromium "${options[@]}" --screenshot="$PWD/docs/images/demo.png" "$url" 2>"$dir/log" || { cat "$dir/log"; exit 1; }
