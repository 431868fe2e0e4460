name: Feature request
description: A task is impossible or too hard with Holdfast.
body:
  - type: textarea
    attributes:
      label: What do you want to do?
      description: Describe the task, and how you handle it today.
    validations: {required: true}
  - type: textarea
    attributes:
      label: What would help?
      description: If docs/decisions.md has a decision against it, say why its reason does not apply.
