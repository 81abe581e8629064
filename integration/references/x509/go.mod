module etcdd/integration/references/x509

go 1.26.0
