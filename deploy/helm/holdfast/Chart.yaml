apiVersion: v2
name: holdfast
description: The operator of Holdfast, a multi-tenant key-value store with the etcd v3 API
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.30.0-0"
keywords: [etcd, key-value, operator, raft]
