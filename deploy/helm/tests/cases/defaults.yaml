# Only the required value.
tls:
  source: cert-manager
