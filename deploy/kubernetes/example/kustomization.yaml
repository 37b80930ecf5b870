# Example overlay. Copy it and set the images, the storage class and the number of gateways.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
resources: [../base]
images:
  - { name: quartet-coordinator, newName: registry.example.com/quartet-coordinator, newTag: latest }
  - { name: quartet-broker, newName: registry.example.com/quartet-broker, newTag: latest }
  - { name: quartet-replica, newName: registry.example.com/quartet-replica, newTag: latest }
  - { name: quartet-gateway, newName: registry.example.com/quartet-gateway, newTag: latest }
replicas:
  - { name: gateway, count: 3 }
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: fast
