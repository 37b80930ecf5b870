# Serves Redis's protocol on the Service `replica-client`, to the same clients as the native API.
# The Service reaches any node, so clients must use it as a Sentinel, from inside the Kubernetes cluster.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet, name: replica }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_REDIS__LISTEN, value: "0.0.0.0:6379" } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: redis, containerPort: 6379 } }
  - target: { kind: Service, name: replica-client }
    patch: |
      - { op: add, path: /spec/ports/-, value: { name: redis, port: 6379 } }
  - target: { kind: NetworkPolicy, name: replica }
    patch: |
      - { op: add, path: /spec/ingress/1/ports/-, value: { port: 6379 } }
