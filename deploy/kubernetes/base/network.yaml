# Peer ports accept only pods of the same service. Client ports accept this namespace and labelled namespaces.
# The gateway has no policy and accepts all traffic.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: coordinator
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: coordinator }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: coordinator }
      ports:
        - { port: 2380 }
    - from:
        - podSelector: {}
        # Namespaces with this label, such as the one that runs Prometheus.
        - namespaceSelector:
            matchLabels: { quartet-access: "true" }
      ports:
        - { port: 2379 }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: broker
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: broker }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: broker }
      ports:
        - { port: 7071 }
    - from:
        - podSelector: {}
        # Namespaces with this label, such as the one that runs Prometheus.
        - namespaceSelector:
            matchLabels: { quartet-access: "true" }
      ports:
        - { port: 7070 }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: replica
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: replica }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: replica }
      ports:
        - { port: 6301 }
    - from:
        - podSelector: {}
        # Namespaces with this label, such as the one that runs Prometheus.
        - namespaceSelector:
            matchLabels: { quartet-access: "true" }
      ports:
        - { port: 6300 }
