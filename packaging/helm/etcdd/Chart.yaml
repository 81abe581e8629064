apiVersion: v2
name: etcdd
description: A cluster of etcdd, a replacement for etcd
version: 0.1.4
appVersion: 3.7.5-4
kubeVersion: ">=1.26.0-0"
