# The services of ../base with TLS for clients and mutual TLS between nodes. Apply it through an overlay like ../secure-example.
# Create the Secret `quartet-secrets` first; see docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [namespace.yaml, coordinator, broker, replica, gateway]
labels:
  - pairs: { app.kubernetes.io/part-of: quartet }
# These settings connect the services through the coordinators.
patches:
  - target: { kind: StatefulSet, name: broker|replica|gateway }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: QUARTET_COORDINATOR__ENDPOINTS
          value: https://coordinator-0.coordinator.quartet.svc:2379,https://coordinator-1.coordinator.quartet.svc:2379,https://coordinator-2.coordinator.quartet.svc:2379
  - target: { kind: StatefulSet, name: replica }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_REPLICATION__FAILOVER, value: lease } }
