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
