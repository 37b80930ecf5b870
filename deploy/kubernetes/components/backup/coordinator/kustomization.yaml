# The archiver of the coordinator.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [../archiver]
nameSuffix: -coordinator
labels:
  - pairs: { app.kubernetes.io/name: backup-coordinator }
    includeSelectors: true
patches:
  - target: { kind: Deployment }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: SERVICE, value: coordinator } }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: QUARTET_ENDPOINT, value: "coordinator-0.coordinator:2379,coordinator-1.coordinator:2379,coordinator-2.coordinator:2379" }
