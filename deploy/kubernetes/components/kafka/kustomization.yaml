# Serves Kafka's protocol on the Service `broker-client`, to the same clients as the native API.
# Each broker advertises the name of its pod, so clients must run inside the Kubernetes cluster.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet, name: broker }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_KAFKA__LISTEN, value: "0.0.0.0:9092" } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: kafka, containerPort: 9092 } }
  - target: { kind: Service, name: broker-client }
    patch: |
      - { op: add, path: /spec/ports/-, value: { name: kafka, port: 9092 } }
  - target: { kind: NetworkPolicy, name: broker }
    patch: |
      - { op: add, path: /spec/ingress/1/ports/-, value: { port: 9092 } }
