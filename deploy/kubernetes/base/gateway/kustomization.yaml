# Two gateways that take their routes from routes.toml. They need no other service.
# Create the namespace and the Secret `quartet-tokens` first; see docs/reference/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [gateway.yaml]
labels:
  - pairs: { app.kubernetes.io/part-of: quartet }
configMapGenerator:
  - name: quartet-gateway
    files: [config.toml]
  - name: quartet-gateway-routes
    files: [routes.toml]
    options: { disableNameSuffixHash: true }
