# Turns on all protection for a new release. It needs cert-manager, and this Secret:
#
#   kubectl create secret generic etcd-root --from-literal=password="$(openssl rand -hex 24)"
#
# Each client needs a user, a certificate from the Issuer NAME-ca, and the label NAME-client=true.
# Add encrypted backups as in docs/guide/helm.md.
auth:
  rootPasswordSecret: etcd-root
tls:
  clientCertAuth: true
  certManager:
    enabled: true
networkPolicy:
  enabled: true
