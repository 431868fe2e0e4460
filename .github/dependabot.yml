# The clients in tests/clients are not listed: their versions are part of what is tested.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: {interval: weekly}
    commit-message: {prefix: build}
    groups:
      # These must match each other. Cargo.toml names the tests that their update needs.
      storage-engine:
        patterns: [fjall, lsm-tree, sfa]
      others:
        exclude-patterns: [fjall, lsm-tree, sfa]
        update-types: [minor, patch]

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/prepare]
    schedule: {interval: monthly}
    commit-message: {prefix: ci}
    groups:
      actions:
        patterns: ["*"]

  - package-ecosystem: gomod
    directories: [/docs/examples/go, /tests/clients/go-clients, /tests/clients/kubernetes-client]
    schedule: {interval: monthly}
    commit-message: {prefix: tests}
    groups:
      go:
        patterns: ["*"]

  - package-ecosystem: pip
    directory: /docs/examples/python
    schedule: {interval: monthly}
    commit-message: {prefix: docs}
    groups:
      python:
        patterns: ["*"]
