# A quorum is two of the three members, so nodes are drained one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: callboard
  labels: {app.kubernetes.io/name: callboard}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: callboard}
