name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: cargo xtask advisories

  # Each suite gets its own job.
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - id: list
        shell: bash
        run: |
          names=$(cargo xtask list | jq -Rnc '[inputs | scan("^[^ ]+")]')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  suites:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The tests install Debian packages, create namespaces, and mount overlays in /tmp.
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /tmp
    env:
      SUITE: ${{ matrix.suite }}
      # These two save disk space.
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The suites `upgrade` and `kubernetes` build the commit of the previous release.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: cargo xtask suite "$SUITE"

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      COMPOSE_FILE: deploy/compose.yaml
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build -t holdfast:local .
      - run: docker compose up --wait
      - run: docker compose run --rm holdfastctl endpoint health
      - run: docker compose logs
        if: failure()
