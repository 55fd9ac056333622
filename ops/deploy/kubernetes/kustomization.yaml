# The nodes of strandline.yaml with TLS, logins and access rules: kubectl apply -k ops/deploy/kubernetes
# First create the certificate as in the manual's page operate/kubernetes, and then the secret:
#   head -c 18 /dev/urandom | base64 > certs/admin.password
#   kubectl create secret generic strandline --from-file=certs/ca.pem --from-file=certs/admin.password \
#     --from-file=node.pem=certs/strandline.pem --from-file=node.key=certs/strandline.key
resources: [strandline.yaml]
patches:
  - path: secured.yaml
