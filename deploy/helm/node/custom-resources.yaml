# The fields of custom resources that the chart and deploy/kubernetes use, for deploy/helm/drill.
# These are our own minimal schemas, not the definitions of cert-manager, the Prometheus operator
# and Kamaji. The API server refuses every other field. Before you add one, look up its name and
# type in the API reference of its project.
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: certificates.cert-manager.io}
spec:
  group: cert-manager.io
  names: {kind: Certificate, plural: certificates}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [secretName, issuerRef]
            properties:
              secretName: {type: string}
              secretTemplate:
                type: object
                properties:
                  labels: {type: object, additionalProperties: {type: string}}
              duration: {type: string, pattern: '^([0-9]+[hms])+$'}
              isCA: {type: boolean}
              commonName: {type: string, maxLength: 64}
              dnsNames: {type: array, items: {type: string}}
              ipAddresses: {type: array, items: {type: string}}
              usages:
                type: array
                items:
                  type: string
                  enum: [digital signature, cert sign, crl sign, server auth, client auth]
              privateKey:
                type: object
                properties:
                  algorithm: {type: string, enum: [ECDSA]}
                  size: {type: integer}
                  encoding: {type: string, enum: [PKCS8]}
                  rotationPolicy: {type: string, enum: [Never, Always]}
              issuerRef:
                type: object
                required: [name]
                properties: {name: {type: string}, kind: {type: string}, group: {type: string}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: issuers.cert-manager.io}
spec:
  group: cert-manager.io
  names: {kind: Issuer, plural: issuers}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            oneOf: [required: [selfSigned], required: [ca]]
            properties:
              selfSigned: {type: object}
              ca: {type: object, required: [secretName], properties: {secretName: {type: string}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  names: {kind: ServiceMonitor, plural: servicemonitors}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [selector, endpoints]
            properties:
              selector:
                type: object
                properties:
                  matchLabels: {type: object, additionalProperties: {type: string}}
              endpoints:
                type: array
                items:
                  type: object
                  properties:
                    port: {type: string}
                    scheme: {type: string, enum: [http, https]}
                    path: {type: string}
                    interval: {type: string, pattern: '^(0|([0-9]+(y|w|d|h|m|s|ms))+)$'}
                    relabelings:
                      type: array
                      items:
                        type: object
                        properties:
                          action: {type: string, enum: [replace]}
                          sourceLabels: {type: array, items: {type: string}}
                          targetLabel: {type: string}
                          replacement: {type: string}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: prometheusrules.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  names: {kind: PrometheusRule, plural: prometheusrules}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [groups]
            properties:
              groups:
                type: array
                items:
                  type: object
                  required: [name, rules]
                  properties:
                    name: {type: string}
                    rules:
                      type: array
                      items:
                        type: object
                        required: [alert, expr]
                        properties:
                          alert: {type: string}
                          expr: {type: string}
                          for: {type: string, pattern: '^(0|([0-9]+(y|w|d|h|m|s|ms))+)$'}
                          labels: {type: object, additionalProperties: {type: string}}
                          annotations: {type: object, additionalProperties: {type: string}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: datastores.kamaji.clastix.io}
spec:
  group: kamaji.clastix.io
  names: {kind: DataStore, plural: datastores}
  scope: Cluster
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [driver, endpoints]
            properties:
              driver: {type: string, enum: [etcd]}
              endpoints: {type: array, minItems: 1, items: {type: string}}
              tlsConfig:
                type: object
                required: [certificateAuthority, clientCertificate]
                properties:
                  certificateAuthority: &key-pair
                    type: object
                    required: [certificate, privateKey]
                    properties:
                      certificate: &secret-entry
                        type: object
                        properties:
                          secretReference:
                            type: object
                            required: [namespace, name, keyPath]
                            properties:
                              namespace: {type: string}
                              name: {type: string}
                              keyPath: {type: string}
                      privateKey: *secret-entry
                  clientCertificate: *key-pair
