name: Bug report
description: Holdfast behaves differently from its documentation, or from etcd.
body:
  - type: markdown
    attributes:
      value: >
        **Do not report a vulnerability here.** SECURITY.md says how to do that privately.
        Remove passwords, tokens and private keys from everything that you paste.
  - type: textarea
    attributes:
      label: What happened, and what did you expect?
      description: If etcd behaves differently, name its version.
    validations: {required: true}
  - type: textarea
    attributes:
      label: Steps to reproduce
      description: Give commands or a short program. `holdfastctl dev-cluster` starts a cluster for them.
  - type: textarea
    attributes:
      label: Versions and settings
      description: >
        Give the output of `holdfast --version`, the client library and its version, the profile
        (`strict` or `etcd`), and the number of members.
    validations: {required: true}
  - type: textarea
    attributes:
      label: Status and logs
      description: >
        Give the output of `holdfastctl status`, and that of `holdfast --print-config` and
        `journalctl -u holdfast` on each affected member.
      render: text
