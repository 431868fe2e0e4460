# The two clusters of the scenarios.
image: {repository: registry.example/holdfast, tag: 0.3.0}
clusters:
  main:
    labels: {name: main}
    allowedNamespaces: &allowed {matchLabels: {tenants: allowed}}
    backup: {url: s3://backups/shared-main, credentialsSecret: s3}
    settings: {backup-interval: 2s}
  second:
    labels: {name: second}
    allowedNamespaces: *allowed
