# At most one of the three nodes may be down.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: leasehold
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/component: node }
