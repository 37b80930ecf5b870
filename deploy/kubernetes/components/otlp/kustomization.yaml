# Exports traces at the compact level of detail. Every Quartet pod takes its OTEL_* variables from the ConfigMap
# `quartet-otlp`, which the overlay defines as in ../../example.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet|Deployment, labelSelector: app.kubernetes.io/part-of=quartet }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/envFrom
        value: [{ configMapRef: { name: quartet-otlp } }]
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: QUARTET_TELEMETRY__DETAIL, value: compact }
