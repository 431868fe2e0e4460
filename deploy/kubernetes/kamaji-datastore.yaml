# Lets Kamaji keep control planes in the tenant `umbrella` of the chart's cluster.
# docs/operations/kubernetes.md shows how to create the tenant and the Secret.
apiVersion: kamaji.clastix.io/v1alpha1
kind: DataStore
metadata:
  name: umbrella
spec:
  driver: etcd
  # Without a scheme. networkPolicy.clients must admit Kamaji and the pods of its control planes.
  endpoints:
    - holdfast.holdfast.svc.cluster.local:2379
  tlsConfig:
    # Kamaji verifies the server with this file, and signs client certificates with its first CA.
    certificateAuthority:
      certificate:
        secretReference: {namespace: kamaji-system, name: umbrella, keyPath: ca.crt}
      privateKey:
        secretReference: {namespace: kamaji-system, name: umbrella, keyPath: client-ca.key}
    # The tenant's root, as whom Kamaji creates a user and a role for each control plane.
    clientCertificate:
      certificate:
        secretReference: {namespace: kamaji-system, name: umbrella, keyPath: client.crt}
      privateKey:
        secretReference: {namespace: kamaji-system, name: umbrella, keyPath: client.key}
