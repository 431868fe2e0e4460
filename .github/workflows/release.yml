# Makes a draft release for a tag. CONTRIBUTING.md, "Release", has the steps before and after.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        # No cross-compilation: the build runs the server, to record a profile for the optimiser.
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install && rustup component add llvm-tools
      - run: deploy/package
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/package/out
          if-no-files-found: error

  # Only this job may sign and write. It runs no code of the repository or of its dependencies.
  draft:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: built
      - name: Join and verify the checksums of both architectures
        run: |
          mkdir release
          mv built/*/holdfast* release/
          cat built/*/SHA256SUMS >release/SHA256SUMS
          cd release
          sha256sum --check --strict SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: release/SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' release/*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
