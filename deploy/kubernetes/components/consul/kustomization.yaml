# Serves Consul's HTTP API and DNS on the Service `coordinator-client`, to the same clients as the native API.
# DNS resolves only the services in the setting `consul.dns_services`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet, name: coordinator }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_CONSUL__LISTEN, value: "0.0.0.0:8500" } }
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_CONSUL__DNS_LISTEN, value: "0.0.0.0:8600" } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: consul, containerPort: 8500 } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: dns-tcp, containerPort: 8600 } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: dns-udp, containerPort: 8600, protocol: UDP } }
  - target: { kind: Service, name: coordinator-client }
    patch: |
      - { op: add, path: /spec/ports/-, value: { name: consul, port: 8500 } }
      - { op: add, path: /spec/ports/-, value: { name: dns-tcp, port: 8600 } }
      - { op: add, path: /spec/ports/-, value: { name: dns-udp, port: 8600, protocol: UDP } }
  - target: { kind: NetworkPolicy, name: coordinator }
    patch: |
      - { op: add, path: /spec/ingress/1/ports/-, value: { port: 8500 } }
      - { op: add, path: /spec/ingress/1/ports/-, value: { port: 8600 } }
      - { op: add, path: /spec/ingress/1/ports/-, value: { port: 8600, protocol: UDP } }
