# Three coordinators, three brokers, three replica nodes and two gateways. Apply it through an overlay like ../example.
# Create the Secret `quartet-tokens` first; see docs/reference/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [namespace.yaml, coordinator, broker, replica, gateway]
labels:
  - pairs: { app.kubernetes.io/part-of: quartet }
# These settings replace the standalone ones, and connect the services through the coordinators.
configMapGenerator:
  - name: quartet-broker
    behavior: replace
    files: [config.toml=broker.toml]
  - name: quartet-replica
    behavior: replace
    files: [config.toml=replica.toml]
  - name: quartet-gateway
    behavior: replace
    files: [config.toml=gateway.toml]
