name: Prepare
description: Provides what `cargo xtask` needs to install all other tools.
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        generate-run-shell: false
        micromamba-binary-path: /usr/local/bin/micromamba
    # The checkout belongs to the runner's user, and the container runs as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - run: rustup toolchain install
      shell: bash
    # Debian 12 has older ones. The compiler uses Debian's C library instead of conda-forge's.
    - run: |
        micromamba create -q -y -p /opt/gcc -c conda-forge gcc=16
        printf '#!/bin/sh\nexec /opt/gcc/bin/cc --sysroot=/ "$@"\n' >/usr/local/bin/cc
        chmod +x /usr/local/bin/cc
        micromamba create -q -y -p /opt/languages -c conda-forge python=3.15 nodejs=26
        ln -s /opt/languages/bin/{node,npm,python3} /usr/local/bin
      shell: bash
