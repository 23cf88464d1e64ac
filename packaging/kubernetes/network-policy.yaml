# Optional: limits who can connect to the members. It needs a network plugin that enforces policies.
#
#   kubectl apply -f packaging/kubernetes/network-policy.yaml
#
# The kubelet's probes are always allowed. Outgoing connections, as to a backup bucket, stay open.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: callboard
  labels: {app.kubernetes.io/name: callboard}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: callboard}
  policyTypes: [Ingress]
  ingress:
    # The members. `callboard status` in a pod connects to the client ports of the others.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: callboard}
      ports: [{port: clients}, {port: members}]
    # Applications in this namespace. For those of other namespaces, add a namespaceSelector.
    - from:
        - podSelector:
            matchLabels: {callboard-client: "true"}
      ports: [{port: clients}]
    # Prometheus. Replace `monitoring` with its namespace.
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports: [{port: metrics}]
