# Adapts the runtimes of a new machine to its read-only control groups, and creates /var/lib/busybox.tar, an archive with
# the image `busybox` that all engines can load.
set -eu

# The OCI runtime of all engines. crun 1.8 refuses newer versions of the specification, although it needs nothing of them.
# `kill --all` finds processes by their control group; without the option, they end with the container's first one.
rm -f /usr/local/bin/runc
cat > /usr/local/bin/runc <<'END'
#!/bin/sh
for argument; do
    if [ "$previous" = --bundle ]; then sed -i 's/"ociVersion":"[^"]*"/"ociVersion":"1.0.2"/' "$argument/config.json"; fi
    previous=$argument
    shift
    if [ "$argument" != --all ]; then set -- "$@" "$argument"; fi
done
exec /usr/bin/crun --cgroup-manager=disabled "$@"
END
chmod +x /usr/local/bin/runc

# For `busybox httpd -h /var/lib/www`, on the machine and in the image.
mkdir -p /var/lib/www/cgi-bin
cat > /var/lib/www/cgi-bin/index.cgi <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s answers %s\n' "$NAME" "$REMOTE_ADDR"
END
chmod +x /var/lib/www/cgi-bin/index.cgi

mkdir -p /run/image/files/bin /run/image/files/etc /run/image/files/tmp
cd /run/image
cp -r --parents /var/lib/www files
cp /usr/bin/busybox files/bin/
chroot files /bin/busybox --install -s /bin
tar -c -f layer.tar -C files .
cat > config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"]}}
END
echo '[{"Config": "config.json", "RepoTags": ["docker.io/library/busybox:latest"], "Layers": ["layer.tar"]}]' > manifest.json
tar -c -f /var/lib/busybox.tar manifest.json config.json layer.tar

command -v podman > /dev/null || exit 0

# Podman from conda-forge has its configuration in /usr/local. Give it the paths of a distribution's package.
mkdir -p /etc/containers /usr/local/etc
rm -rf /usr/local/etc/containers /usr/local/share/containers/containers.conf
ln -s /etc/containers /usr/local/etc/containers

echo '{"default": [{"type": "insecureAcceptAnything"}]}' > /etc/containers/policy.json
cat > /etc/containers/storage.conf <<'END'
[storage]
driver = "vfs"
graphroot = "/var/lib/containers/storage"
runroot = "/run/containers/storage"
END
cat > /etc/containers/containers.conf <<'END'
[containers]
cgroups = "disabled"
default_ulimits = []

[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
helper_binaries_dir = ["/usr/local/lib/podman", "/usr/local/bin"]
runtime = "crun"

[engine.runtimes]
crun = ["/usr/local/bin/runc"]
END
podman load --quiet --input /var/lib/busybox.tar
