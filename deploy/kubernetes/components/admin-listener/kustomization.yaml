# Moves the gateway's API, dashboard, metrics and probes to the port `admin`. Expose only the port `http` to the public.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: Deployment|StatefulSet, name: gateway }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/env/-, value: { name: QUARTET_ADMIN_LISTEN, value: "0.0.0.0:8081" } }
      - { op: add, path: /spec/template/spec/containers/0/ports/-, value: { name: admin, containerPort: 8081 } }
      - { op: replace, path: /spec/template/spec/containers/0/livenessProbe/httpGet/port, value: admin }
      - { op: replace, path: /spec/template/spec/containers/0/readinessProbe/httpGet/port, value: admin }
  - target: { kind: Service, name: gateway }
    patch: |
      - { op: add, path: /spec/ports/-, value: { name: admin, port: 8081 } }
