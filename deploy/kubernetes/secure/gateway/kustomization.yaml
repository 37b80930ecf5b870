# The gateway service alone, with tokens and TLS.
# Create the namespace and the Secret `quartet-secrets` first; see docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [../../base/gateway, pods.yaml]
components: [../secrets]
configMapGenerator:
  - name: quartet-gateway
    behavior: replace
    files: [config.toml]
# A certificate cannot list the changing addresses of pods, and only the pods of a StatefulSet have DNS names.
patches:
  - target: { kind: Deployment, name: gateway }
    options: { allowKindChange: true }
    patch: |
      - { op: replace, path: /kind, value: StatefulSet }
      - { op: add, path: /spec/serviceName, value: gateways }
      - { op: add, path: /spec/podManagementPolicy, value: Parallel }
      - { op: test, path: /spec/template/spec/containers/0/env/3/name, value: QUARTET_ADVERTISE }
      - { op: replace, path: /spec/template/spec/containers/0/env/3/value, value: "$(QUARTET_NODE).gateways.quartet.svc:8080" }
