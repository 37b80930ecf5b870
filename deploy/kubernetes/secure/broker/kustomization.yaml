# The broker service alone, with tokens and TLS.
# Create the namespace and the Secret `quartet-secrets` first; see docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [../../base/broker]
components: [../secrets]
configMapGenerator:
  - name: quartet-broker
    behavior: replace
    files: [config.toml]
