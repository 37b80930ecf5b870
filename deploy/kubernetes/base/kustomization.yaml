# Three coordinators, three brokers, three replica nodes and two gateways. Apply it through an overlay like ../example.
# Create the Secret `quartet-tokens` first; see docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources:
  - namespace.yaml
  - coordinator.yaml
  - broker.yaml
  - replica.yaml
  - gateway.yaml
  - network.yaml
labels:
  - pairs: { app.kubernetes.io/part-of: quartet }
configMapGenerator:
  - name: quartet-coordinator
    files: [config.toml=coordinator.toml]
  - name: quartet-broker
    files: [config.toml=broker.toml]
  - name: quartet-replica
    files: [config.toml=replica.toml]
  - name: quartet-gateway
    files: [config.toml=gateway.toml]
