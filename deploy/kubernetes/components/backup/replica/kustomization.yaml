# The archiver of the replica.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [../archiver]
nameSuffix: -replica
labels:
  - pairs: { app.kubernetes.io/name: backup-replica }
    includeSelectors: true
patches:
  - target: { kind: Deployment }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: SERVICE, value: replica } }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: QUARTET_ENDPOINT, value: "replica-0.replica:6300,replica-1.replica:6300,replica-2.replica:6300" }
