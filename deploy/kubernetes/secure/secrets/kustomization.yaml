# Mounts the Secret `quartet-secrets` in place of `quartet-tokens`. The mode 288, or 0440, lets the pod's fsGroup read it.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet }
    patch: |
      - { op: test, path: /spec/template/spec/containers/0/volumeMounts/2/name, value: tokens }
      - { op: replace, path: /spec/template/spec/containers/0/volumeMounts/2, value: { name: secrets, mountPath: /etc/quartet/secrets } }
      - { op: test, path: /spec/template/spec/volumes/1/name, value: tokens }
      - { op: replace, path: /spec/template/spec/volumes/1, value: { name: secrets, secret: { secretName: quartet-secrets, defaultMode: 288 } } }
  - target: { kind: Deployment }
    patch: |
      - { op: test, path: /spec/template/spec/containers/0/volumeMounts/3/name, value: tokens }
      - { op: replace, path: /spec/template/spec/containers/0/volumeMounts/3, value: { name: secrets, mountPath: /etc/quartet/secrets } }
      - { op: test, path: /spec/template/spec/volumes/3/name, value: tokens }
      - { op: replace, path: /spec/template/spec/volumes/3, value: { name: secrets, secret: { secretName: quartet-secrets, defaultMode: 288 } } }
  - target: { kind: StatefulSet|Deployment }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/livenessProbe/httpGet/scheme, value: HTTPS }
      - { op: add, path: /spec/template/spec/containers/0/readinessProbe/httpGet/scheme, value: HTTPS }
