#!/usr/bin/env bash
# Makes docs/images/demo.png: the demo's page in a browser, some seconds after a node was killed. Needs chromium and python3.
set -euo pipefail
cd "$(dirname "$0")/../.."
program=${SWARM_BIN:-target/release/swarm-bin}
dir=$(mktemp -d)
demo=$("$program" demo --keep --json)
stop() { kill "$server"; "$program" demo-stop; rm -rf "$dir"; }
trap stop EXIT
url=$(sed -E 's/.*"url":"([^"]*)".*/\1/' <<<"$demo")
# Chromium takes the picture when everything is loaded, or after --timeout. This server never answers.
python3 -c 'import socket, time; s = socket.create_server(("127.0.0.1", 8999)); time.sleep(100)' &
server=$!
cat >"$dir/page.html" <<HTML
<!doctype html>
<style>body { margin: 0 } iframe { width: 100vw; height: 360px; border: 0 }</style>
<iframe src="$url"></iframe><img src="http://127.0.0.1:8999/" style="position: absolute; visibility: hidden">
HTML
(sleep 12; "$program" demo-kill) &
options=(--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update
  --disable-sync --hide-scrollbars --user-data-dir="$dir/profile" --window-size=800,480)
[ "$(id -u)" -ne 0 ] || options+=(--no-sandbox) # chromium does not start as root otherwise
chromium "${options[@]}" --timeout=30000 --screenshot="$PWD/docs/images/demo.png" "file://$dir/page.html" 2>"$dir/log" || cat "$dir/log"
