# Three replica nodes with manual failover. They need no other service.
# Create the namespace and the Secret `quartet-tokens` first; see docs/reference/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [replica.yaml, network.yaml]
labels:
  - pairs: { app.kubernetes.io/part-of: quartet }
configMapGenerator:
  - name: quartet-replica
    files: [config.toml]
