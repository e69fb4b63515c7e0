name: Run in Debian
description: Runs a command as root in a privileged Debian 12 container with Rust and micromamba
inputs:
  command:
    description: The command, relative to the repository
    required: true
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
        init-shell: none
    # The container shares the runner's kernel, and tests as an ordinary user need user namespaces.
    - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
    # The volumes are for the overlay mounts of tests and engines, which cannot live on the container's own overlay.
    - run: >
        docker run --rm --init --privileged --cgroupns host
        --volume /tmp --volume /var/tmp --volume /root/.cache --volume /lib/modules:/lib/modules:ro
        --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro"
        --volume "$PWD:/repository" --workdir /repository
        rust:bookworm
        bash -ec "git config --global --add safe.directory '*'; rustup toolchain install; $COMMAND"
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
