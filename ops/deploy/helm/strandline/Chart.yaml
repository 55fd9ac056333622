apiVersion: v2
name: strandline
description: A replicated event-streaming broker for Kafka, gRPC and HTTP clients
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.27.0-0"
keywords: [kafka, streaming, broker]
