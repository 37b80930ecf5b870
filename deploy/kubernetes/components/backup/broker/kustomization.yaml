# The archiver of the broker.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [../archiver]
nameSuffix: -broker
labels:
  - pairs: { app.kubernetes.io/name: backup-broker }
    includeSelectors: true
patches:
  - target: { kind: Deployment }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: SERVICE, value: broker } }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: QUARTET_ENDPOINT, value: "broker-0.broker:7070,broker-1.broker:7070,broker-2.broker:7070" }
