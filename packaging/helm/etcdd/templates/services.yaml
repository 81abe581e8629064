apiVersion: v1
kind: Service
metadata:
  name: {{ include "etcdd.name" . }}
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "etcdd.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 2379 }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "etcdd.name" . }}-peers
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "etcdd.selector" . | nindent 4 }}
  {{- /* A job adds the port `founded`. From then on, empty members bootstrap no empty cluster. */}}
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
