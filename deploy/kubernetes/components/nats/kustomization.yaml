# Serves the NATS protocol on the Service `broker-client`, to the same clients as the native API.
# Each broker advertises the name of its pod, so only clients inside the Kubernetes cluster can use the brokers that they discover.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet, name: broker }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_NATS__LISTEN, value: "0.0.0.0:4222" } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: nats, containerPort: 4222 } }
  - target: { kind: Service, name: broker-client }
    patch: |
      - { op: add, path: /spec/ports/-, value: { name: nats, port: 4222 } }
  - target: { kind: NetworkPolicy, name: broker }
    patch: |
      - { op: add, path: /spec/ingress/1/ports/-, value: { port: 4222 } }
