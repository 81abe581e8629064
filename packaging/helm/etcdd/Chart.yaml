apiVersion: v2
name: etcdd
description: A cluster of etcdd, a replacement for etcd
version: 0.2.0
appVersion: 3.7.5-200
kubeVersion: ">=1.26.0-0"
