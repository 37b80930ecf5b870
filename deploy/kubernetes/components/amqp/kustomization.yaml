# Serves AMQP 0-9-1 on the Service `broker-client`, to the same clients as the native API.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet, name: broker }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_AMQP__LISTEN, value: "0.0.0.0:5672" } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: amqp, containerPort: 5672 } }
  - target: { kind: Service, name: broker-client }
    patch: |
      - { op: add, path: /spec/ports/-, value: { name: amqp, port: 5672 } }
  - target: { kind: NetworkPolicy, name: broker }
    patch: |
      - { op: add, path: /spec/ingress/1/ports/-, value: { port: 5672 } }
