# The nodes of strandline.yaml with TLS, logins and access rules: kubectl apply -k ops/deploy/kubernetes
# ops/docs/operate/kubernetes.md makes the secret that they need.
resources: [strandline.yaml]
patches:
  - path: secured.yaml
