# The objects that the archivers of all services share. The directories beside this one name the service and its nodes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [archiver.yaml, network.yaml]
labels:
  - pairs: { app.kubernetes.io/part-of: quartet }
