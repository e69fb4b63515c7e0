# serve.sh NAME: serves the secrets. Like nginx, it needs a moment on its stop signal and then exits with 0.
record() { echo "$1" >> "/srv/$name.stops"; }
name=$1

stop() {
    record signal
    if nslookup -type=a "tasks.$name." | grep -qw "$(hostname -i | cut -d ' ' -f 1)"; then record undrained; fi
    sleep 1
    record clean
    exit 0
}
trap stop USR1
trap 'record second-signal' TERM

httpd -f -h /run/secrets &
while :; do wait; done
