apiVersion: v2
name: ottla
description: An event-streaming cluster that speaks Apache Kafka's protocol, with a schema registry, Connect and a console
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
keywords: [kafka, streaming]
