# The metrics need no token, so the port accepts only this namespace and labelled namespaces.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: backup
spec:
  podSelector:
    # The directory of each service replaces the value.
    matchLabels: { app.kubernetes.io/name: backup }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: { quartet-access: "true" }
      ports:
        - { port: 9190 }
