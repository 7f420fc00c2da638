# A cluster of three in a namespace of its own. `kubectl apply -k deploy/kubernetes`, after the steps in docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: leasehold
labels:
- pairs: { app.kubernetes.io/name: leasehold }
resources:
- namespace.yaml
- services.yaml
- statefulset.yaml
- disruption.yaml
- network.yaml
# A change of one of them gives it another name, and so restarts the nodes one by one.
configMapGenerator:
- name: leasehold
  files: [node.yaml, rules.yaml]
images:
- name: leasehold
  newTag: latest
