#!/bin/sh
# Runs the programs of jobs. Each command may be repeated.
#
#   create NAME                     prints the path of a network namespace; or a TAP device, if NAME ends with -vm
#   start NAME SETTINGS COMMAND...  writes NAME.json and runs the command: in the namespace, or on the host for a VM
#   remove NAME                     stops the program, and deletes everything but NAME.log
set -eu
name=$2
case $name in
  *-vm) enter= ;;
  *) enter="nsenter --net=$name.netns" ;;
esac

# The program inherits this descriptor and holds its lock while it runs. A PID alone would mislead us after a reboot.
exec 9>> "$name.pid"

case $1 in
  create)
    if [ -z "$enter" ]; then
      ip link show "$name" > /dev/null 2>&1 || ip tuntap add "$name" mode tap
      echo "$name"
    else
      $enter true 2> /dev/null || { touch "$name.netns"; unshare --net="$name.netns" true; }
      echo "$PWD/$name.netns"
    fi ;;
  start)
    if flock -n 9; then
      printf '%s\n' "$3" > "$name.json"
      shift 3
      command -v "$1" > /dev/null || { echo "$1: command not found" >&2; exit 1; }
      $enter "$@" >> "$name.log" 2>&1 &
      echo $! > "$name.pid"
    fi ;;
  remove)
    flock -n 9 || kill "$(cat "$name.pid")" || true
    flock -w 10 9 || kill -KILL "$(cat "$name.pid")" || true
    if [ -z "$enter" ]; then ip link delete "$name" || true; else umount --lazy "$name.netns" || true; fi
    rm -f "$name.netns" "$name.json" "$name.pid" ;;
esac
