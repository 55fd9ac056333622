apiVersion: v1
kind: List
metadata:
  resourceVersion: ""
items:
- apiVersion: kafka.strimzi.io/v1beta2
  kind: KafkaTopic
  metadata:
    finalizers:
    - strimzi.io/topic-operator
    labels:
      strimzi.io/cluster: main
    name: shop-orders
    namespace: kafka
  spec:
    topicName: shop.Orders
    partitions: 3
    replicas: 1
    config:
      retention.ms: 2.592e+09
      cleanup.policy: compact,delete
  status:
    conditions:
    - status: "True"
      type: Ready
    topicName: shop.Orders
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: shop.legacy
  labels:
    strimzi.io/cluster: main
  annotations:
    strimzi.io/managed: "false"
spec:
  partitions: 9
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: shop.billing
  labels:
    strimzi.io/cluster: main
spec:
  authentication:
    type: scram-sha-512
    password:
      valueFrom:
        secretKeyRef:
          name: billing
          key: word
  authorization:
    type: simple
    acls:
      - resource:
          type: topic
          name: shop.
          patternType: prefix
        operations: [Read, DescribeConfigs]
      - resource:
          type: group
          name: billing*
        operations: [Read]
      - type: deny
        resource:
          type: topic
          name: shop.legacy
        host: 192.0.2.1
        operations: [All]
  quotas:
    producerByteRate: 1048576
    requestPercentage: 55
---
apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaUser
metadata:
  name: auditor
  labels:
    strimzi.io/cluster: main
spec:
  authentication:
    type: tls
  authorization:
    type: simple
    acls:
      - resource:
          type: cluster
        operation: IdempotentWrite
      - resource:
          type: transactionalId
          name: "*"
        operation: Describe
---
apiVersion: v1
kind: Secret
metadata:
  name: billing
data:
  word: Zmlyc3Qtc2VjcmV0
---
apiVersion: kafka.strimzi.io/v1
kind: Kafka
metadata:
  name: main
